//! `dfs mounts`: lists this machine's dfs mounts and their pending requests.

pub(super) mod all;
use crate::{
    args,
    shared::{
        failure::{Failure, machine},
        mounts::{
            Mount,
            ask::{State, age, ask},
        },
        text::{count, printable},
    },
};
use dfs_proto::mount::{Lineage, MountReport};
use serde_json::{Value, json};
use std::{fmt::Write as _, io::Write, os::unix::ffi::OsStrExt};

/// Runs `dfs mounts`.
pub(crate) async fn run(args: &args::Mounts, out: &mut dyn Write) -> Result<(), Failure> {
    let mounts =
        crate::shared::mounts::all().map_err(machine("read the mounts of this machine"))?;
    let ours = mounts.into_iter().filter(|mount| mount.master.is_some());
    let asked = ours.map(|mount| async move {
        let state = ask(&mount).await;
        (mount, state)
    });
    let asked = futures::future::join_all(asked).await;
    let text = match args.json {
        true => {
            let all = asked.iter().map(|(mount, state)| value(mount, state));
            format!("{:#}\n", Value::Array(all.collect()))
        }
        false if asked.is_empty() => "no dfs is mounted on this machine\n".to_owned(),
        false => asked
            .iter()
            .map(|(mount, state)| render(mount, state))
            .collect(),
    };
    let saved = if args.json {
        String::new()
    } else {
        crate::shared::mounts::ask::saved_text()
    };
    write!(out, "{text}{saved}").map_err(machine("print"))
}

/// Renders a mount as text.
fn render(mount: &Mount, state: &State) -> String {
    let at = printable(mount.point.as_os_str().as_bytes());
    let master = printable(mount.master.as_deref().unwrap_or_default().as_bytes());
    let subdir = mount
        .subdir()
        .map(|path| printable(path.as_os_str().as_bytes()));
    let subdir = subdir.map(|path| format!(":{path}")).unwrap_or_default();
    let mut text = format!("{at}  from {master}{subdir}, ");
    match state {
        State::Serves(report) => {
            let total = report.requests_total;
            let waits = if total == 1 { "waits" } else { "wait" };
            let all = match total {
                0 => "nothing waits".to_owned(),
                _ => format!("{} {waits}", count(total, "request")),
            };
            line(&mut text, format_args!("pid {}: {all}", report.pid));
            serving(&mut text, report);
        }
        State::Frozen { pid, waiting } => line(
            &mut text,
            format_args!(
                "pid {pid}: its process is stopped{}; `kill -CONT {pid}` resumes it, \
                 `dfs umount --force {at}` kills it",
                queue(*waiting)
            ),
        ),
        State::Silent { pid, waiting, why } => line(
            &mut text,
            format_args!(
                "pid {pid}: its process sends no report ({why}){}",
                queue(*waiting)
            ),
        ),
        State::Dead => line(
            &mut text,
            format_args!("dead: no process serves it; `dfs umount {at}` detaches it"),
        ),
    }
    text
}

fn line(text: &mut String, words: std::fmt::Arguments<'_>) {
    writeln!(text, "{words}").expect("writes to a String succeed");
}

fn queue(waiting: Option<u64>) -> String {
    match waiting {
        None | Some(0) => String::new(),
        Some(waiting) => format!(", {} in the kernel", count(waiting, "request")),
    }
}

fn serving(text: &mut String, report: &MountReport) {
    let Lineage {
        handovers,
        crashes,
        lost_files,
        ref lost_inodes,
        ..
    } = report.lineage;
    if handovers + crashes > 0 {
        let version = printable(report.version.as_bytes());
        line(
            text,
            format_args!("  runs {version}; reloads: {handovers}, crashes: {crashes}"),
        );
    }
    if let Some(cache) = &report.disk_cache {
        let state = match &cache.failure {
            Some(why) => format!("is bypassed: {why}"),
            None => format!(
                "holds up to {}",
                dfs_host::settings::show_bytes(cache.bytes_max)
            ),
        };
        let words = printable(format!("the disk cache {} {state}", cache.folder).as_bytes());
        line(text, format_args!("  {words}"));
    }
    if lost_files > 0 {
        line(
            text,
            format_args!(
                "  {} lost unflushed writes; `find -inum` names the inodes {lost_inodes:?}",
                count(lost_files, "file")
            ),
        );
    }
    for request in &report.requests {
        let inode = request.inode.map(|inode| format!(" of inode {inode}"));
        let what = printable(request.what.as_bytes());
        let inode = inode.unwrap_or_default();
        line(text, format_args!("  {what}{inode}, for {}", age(request)));
    }
    let listed = report.requests.len() as u64;
    if report.requests_total > listed {
        line(
            text,
            format_args!("  and {} more", report.requests_total - listed),
        );
    }
    for (i, wait) in report.waits.iter().enumerate() {
        if i == 0 {
            line(text, format_args!("  it waits for"));
        }
        let what = printable(wait.what.as_bytes());
        line(text, format_args!("    {what}, for {}", age(wait)));
    }
}

/// Renders a mount as JSON. Keys are never renamed.
fn value(mount: &Mount, state: &State) -> Value {
    let mut value = json!({
        "point": mount.point.to_string_lossy(),
        "root": mount.top().to_string_lossy(),
        "device": mount.device,
        "master": mount.master,
        "state": match state {
            State::Serves(_) => "serves",
            State::Frozen { .. } => "frozen",
            State::Silent { .. } => "silent",
            State::Dead => "dead",
        },
    });
    let more = match state {
        State::Serves(report) => json!({
            "pid": report.pid,
            "version": report.version,
            "metrics": report.metrics,
            "requests_total": report.requests_total,
            "requests": report.requests,
            "waits": report.waits,
            "lineage": report.lineage,
            "disk_cache": report.disk_cache,
        }),
        State::Frozen { pid, waiting } | State::Silent { pid, waiting, .. } => {
            json!({ "pid": pid, "kernel_waiting": waiting })
        }
        State::Dead => json!({}),
    };
    if let (Value::Object(value), Value::Object(more)) = (&mut value, more) {
        value.extend(more);
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::mount::Pending;
    use std::path::PathBuf;

    fn mount() -> Mount {
        Mount {
            point: PathBuf::from("/mnt/dfs"),
            device: "0:41".to_owned(),
            root: PathBuf::from("/"),
            user: Some(0),
            fstype: "fuse.dfs".to_owned(),
            is_read_only: false,
            source: String::new(),
            options: String::new(),
            master: Some("a:7400".to_owned()),
        }
    }

    fn busy() -> State {
        let pending = |what: &str, inode, seconds| Pending {
            what: what.to_owned(),
            inode,
            seconds,
        };
        State::Serves(MountReport {
            lineage: Lineage::default(),
            disk_cache: None,
            pid: 17,
            version: "1".to_owned(),
            metrics: None,
            requests: vec![pending("write", Some(9), 12.34)],
            requests_total: 3,
            waits: vec![pending("the master: a change (refused)", None, 0.25)],
        })
    }

    #[test]
    fn pending_requests_are_listed_with_their_age() {
        let right = "\
/mnt/dfs  from a:7400, pid 17: 3 requests wait
  write of inode 9, for 12.3 s
  and 2 more
  it waits for
    the master: a change (refused), for 250 ms
";
        assert_eq!(render(&mount(), &busy()), right);
    }

    #[test]
    fn frozen_and_dead_mounts_are_shown_with_a_remedy() {
        let frozen = State::Frozen {
            pid: 5,
            waiting: Some(2),
        };
        let frozen = render(&mount(), &frozen);
        assert!(
            frozen.contains("stopped, 2 requests in the kernel"),
            "{frozen}"
        );
        assert!(frozen.contains("kill -CONT 5"), "{frozen}");
        let dead = render(&mount(), &State::Dead);
        assert!(dead.contains("`dfs umount /mnt/dfs`"), "{dead}");
    }

    #[test]
    fn json_lists_pending_requests() {
        let value = value(&mount(), &busy());
        assert_eq!(value["state"], "serves");
        assert_eq!(value["requests"][0]["inode"], 9);
        assert_eq!(value["requests_total"], 3);
    }
}
