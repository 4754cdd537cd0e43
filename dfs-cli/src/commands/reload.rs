//! `dfs reload`: asks the supervisors of this machine's mounts to replace their programs.

use crate::{
    args,
    shared::{
        failure::{Failure, machine},
        mounts::{
            Mount, State,
            ask::{ask, sockets},
            chosen,
        },
        text::{count, printable},
    },
};
use dfs_proto::mount::{Reloaded, reload_names};
use serde_json::json;
use std::{io::Write, os::unix::ffi::OsStrExt, time::Duration};
use tokio::{io::AsyncReadExt, net::UnixStream, time::timeout};

/// Longer than all waits of a supervisor with default settings.
const ANSWER_MAX: Duration = Duration::from_secs(300);
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// Runs `dfs reload`.
pub(crate) async fn run(args: &args::Reload, out: &mut dyn Write) -> Result<(), Failure> {
    let mounts = chosen(args.dir.as_deref())?;
    let outcomes = futures::future::join_all(mounts.iter().map(reload)).await;
    let (mut text, mut values, mut refusals) = (String::new(), Vec::new(), Vec::new());
    for (mount, outcome) in mounts.iter().zip(outcomes) {
        let at = printable(mount.point.as_os_str().as_bytes());
        values.push(json!({"point": mount.point.to_string_lossy(), "reloaded": outcome.as_ref().ok(), "error": outcome.as_ref().err()}));
        match outcome {
            Ok(Reloaded {
                from,
                to,
                paused_seconds,
                open_files,
                locks,
            }) => {
                let versions = printable(format!("{from} to {to}").as_bytes());
                text += &format!(
                    "{at}: {versions}, paused for {paused_seconds:.2} s, {}, {}\n",
                    count(open_files, "open file"),
                    count(locks, "lock")
                );
            }
            Err(why) => refusals.push(format!(
                "{at} is not reloaded: {}",
                printable(why.replace('\n', " ").as_bytes())
            )),
        }
    }
    if args.json {
        text = format!("{:#}\n", json!(values));
    } else if mounts.is_empty() {
        text += "no dfs is mounted on this machine\n";
    }
    write!(out, "{text}").map_err(machine("print"))?;
    match refusals.is_empty() {
        true => Ok(()),
        false => Err(Failure::Declined(refusals.join("\ndfs: "))),
    }
}

async fn reload(mount: &Mount) -> Result<Reloaded, String> {
    for name in sockets(&reload_names(&mount.device)) {
        // Any process can bind any abstract socket name.
        if let Ok(stream) = UnixStream::connect(format!("\0{name}")).await
            && stream
                .peer_cred()
                .is_ok_and(|peer| peer.uid() == 0 || Some(peer.uid()) == mount.user)
        {
            let mut bytes = Vec::new();
            // An incomplete answer fails below.
            let _ = timeout(
                ANSWER_MAX,
                stream.take(ANSWER_BYTES_MAX).read_to_end(&mut bytes),
            )
            .await;
            return serde_json::from_slice(&bytes)
                .or(Err("its supervisor gave no answer; see `dfs mounts`"))?;
        }
    }
    Err(match ask(mount).await {
        State::Serves(report) if report.lineage.supervisor.is_none() => {
            "its release has no handover; unmount it and mount it again once"
        }
        _ => "it is not serving; see `dfs mounts`",
    }
    .to_owned())
}
