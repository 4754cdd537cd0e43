//! `dfs machine can-stop`, `away` and `back`.

use crate::admin::SCAN_TIMEOUT;
use crate::{
    admin::{Admin, ask},
    args,
    failure::Failure,
    minion::{OUTAGE_MAX, through_outage},
    place,
    setup::{own_name, speak_for_minion},
    text::{print, printable},
};
use dfs_host::report::span;
use dfs_proto::error::FsError;
use dfs_proto::service::{Leave, Presence};
use serde_json::json;
use std::{io::Write, time::Duration};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a link, the machine's name, and the reasons against stopping it that waiting has not removed.
async fn judge(
    args: &args::MachineNamed,
    waits: bool,
) -> Result<(Admin, String, Vec<String>), Failure> {
    let (masters, mut said) = (place::masters(&args.master)?, String::new());
    let typed = args.machine.clone().unwrap_or_else(own_name);
    let ask = async || {
        let admin = Admin::reach(masters.clone(), args.master.timeout).await?;
        let machine = admin.machine(&typed).await?;
        // A machine that is down takes nothing further with it.
        let found = match machine.presence {
            Presence::Down => Default::default(),
            _ => admin.hindrances(&machine.name).await?,
        };
        Ok((admin, machine.name, found))
    };
    loop {
        let (admin, name, found) = match waits {
            true => through_outage(OUTAGE_MAX, ask).await?,
            false => ask().await?,
        };
        let reasons = Vec::from_iter(found.service.into_iter().chain(found.copies));
        if reasons.is_empty() || found.is_lasting || !waits {
            return Ok((admin, name, reasons));
        }
        let kinds = reasons.concat().replace(char::is_numeric, "");
        if std::mem::replace(&mut said, kinds) != said {
            eprintln!("dfs: waiting: {}", printable(reasons.join("; ").as_bytes()));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn verdict(name: &str, reasons: &[String]) -> String {
    let sentence = match reasons {
        [] => format!("{name} can be stopped now"),
        _ => format!("{name} cannot be stopped now: {}", reasons.join("; ")),
    };
    printable(sentence.as_bytes())
}

pub(super) async fn can_stop(args: &args::CanStop, out: &mut dyn Write) -> Result<(), Failure> {
    speak_for_minion();
    let (_, name, reasons) = judge(&args.one, args.wait).await?;
    if args.json {
        print(
            out,
            json!({ "machine": name, "can_stop": reasons.is_empty(), "reasons": reasons }),
        )?;
    }
    match (reasons.is_empty(), args.json) {
        (true, true) => Ok(()),
        (true, false) => print(out, verdict(&name, &reasons)),
        (false, _) => Err(Failure::Needed(verdict(&name, &reasons))),
    }
}

async fn announce(args: &args::MachineNamed, leave: Leave) -> Result<String, Failure> {
    let admin = Admin::of(&args.master).await?;
    let name = admin
        .machine(&args.machine.clone().unwrap_or_else(own_name))
        .await?
        .name;
    let shown = printable(name.as_bytes());
    ask!(admin, &shown, leave(name, leave)).await?;
    Ok(shown)
}

pub(super) async fn away(args: &args::Away, out: &mut dyn Write) -> Result<(), Failure> {
    speak_for_minion();
    let name = match (args.at_shutdown, args.force) {
        (true, _) => announce(&args.one, Leave::Now(args.time)).await?,
        (_, true) => announce(&args.one, Leave::Planned(args.time)).await?,
        _ => loop {
            let (admin, name, reasons) = judge(&args.one, args.wait).await?;
            if !reasons.is_empty() {
                return Err(Failure::Needed(format!(
                    "{}\nTo announce it anyway, use --force.",
                    verdict(&name, &reasons)
                )));
            }
            let shown = printable(name.as_bytes());
            match ask!(
                admin,
                &shown,
                leave(name, Leave::IfSafe(args.time)),
                SCAN_TIMEOUT
            )
            .await
            {
                // Another machine was faster.
                Err(Failure::Refused {
                    source: FsError::Unavailable(_),
                    ..
                }) => sleep(POLL_INTERVAL).await,
                done => break done.map(|()| shown)?,
            }
        },
    };
    print(
        out,
        format!(
            "{name} is away until it has stopped and returned, for at most {}",
            span(args.time.as_secs() * 1000)
        ),
    )
}

pub(super) async fn back(args: &args::MachineNamed, out: &mut dyn Write) -> Result<(), Failure> {
    speak_for_minion();
    print(
        out,
        format!(
            "{} is no longer away",
            announce(args, Leave::Cancelled).await?
        ),
    )
}
