//! Runs `dfs backup`, and repeats it: dated files, their expiry, and a systemd timer.

use super::write::once;
use crate::{
    admin::{Admin, ask},
    args,
    failure::{Failure, machine},
    launch::Timer,
    listing, mounts, place,
    text::print,
};
use dfs_host::{
    clock::{Clock, SystemClock},
    folder,
    report::{moment, span},
};
use std::{
    ffi::OsString,
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

const TIMER: Timer = Timer {
    name: "dfs-backup",
    description: "dfs metadata backup",
};

/// The longest time from a boot to a backup, and from a failed one to the next attempt.
const RETRY: Duration = Duration::from_secs(900);

/// Runs `dfs backup`.
pub(crate) async fn run(args: &args::Backup, out: &mut dyn Write) -> Result<(), Failure> {
    let Some(path) = &args.file else {
        return unschedule(&args.master, out).await;
    };
    if path == "-" {
        return Err(Failure::Usage(
            "a backup cannot go to standard output; name a file, or write ./-",
        ));
    }
    let path = std::path::absolute(path).map_err(machine("name the file"))?;
    place::refuse_bare(&path, args.mounted_at.as_deref())?;
    let Some(every) = args.every else {
        return once(&args.master, path, out).await;
    };
    if !args.no_timer {
        Timer::require("this command")?;
    }
    place::refuse_mounted(&path)?;
    let admin = Admin::of(&args.master).await?;
    let prefix = format!("dfs-{}-", admin.status().await?.filesystem);
    let time = moment(SystemClock.wall())
        .replace(['-', ':'], "")
        .replace(' ', "-");
    let file = path.join(format!("{prefix}{time}"));
    folder::create(&path).map_err(machine(format!("create {}", path.display())))?;
    if !file.exists() {
        once(&args.master, file.clone(), out).await?;
    }
    ask!(admin, "the schedule", expect_backup(Some(every))).await?;
    expire(&file, &prefix, args.keep.get())
        .map_err(machine(format!("remove old backups in {}", path.display())))?;
    if args.no_timer {
        return Ok(());
    }
    schedule(args, path, every).await?;
    print(
        out,
        format!(
            "dfs-backup.timer repeats this every {}, and retains {}",
            span(every.as_secs() * 1000),
            args.keep
        ),
    )
}

/// Removes the oldest files that are named like the `latest`. Those from the future stay, and displace none.
fn expire(latest: &Path, prefix: &str, keep: usize) -> io::Result<()> {
    let is_dated = |path: &PathBuf| {
        let time = path
            .file_name()
            .and_then(|name| name.to_str()?.strip_prefix(prefix));
        time.is_some_and(|time| {
            time.bytes()
                .all(|byte| byte.is_ascii_digit() || byte == b'-')
        })
    };
    let mut earlier = listing::try_entries(&latest.with_file_name("."))?;
    earlier.retain(|path| is_dated(path) && path.as_path() < latest);
    earlier
        .iter()
        .rev()
        .skip(keep - 1)
        .try_for_each(fs::remove_file)
}

async fn schedule(args: &args::Backup, folder: PathBuf, every: Duration) -> Result<(), Failure> {
    let (seconds, retry) = (every.as_secs().max(1), every.min(RETRY).as_secs().max(1));
    let options = format!("backup --no-timer --every {seconds}s --keep {}", args.keep);
    let mut words = Vec::from_iter(options.split(' ').map(OsString::from));
    let found = folder
        .canonicalize()
        .and_then(|real| Ok((real, mounts::all()?)));
    let (real, all) = found.map_err(machine("find the folder's disk"))?;
    if let Some(mount) = mounts::mount_of(&real, &all) {
        words.extend(["--mounted-at".into(), mount.point.clone().into()]);
    }
    words.push(folder.into());
    let service = format!("Restart=on-failure\nRestartSec={retry}\n");
    TIMER
        .install((words, &args.master), &service, (every.min(RETRY), every))
        .await
}

async fn unschedule(master: &args::Master, out: &mut dyn Write) -> Result<(), Failure> {
    TIMER.remove().await?;
    let admin = Admin::of(master).await?;
    ask!(admin, "the schedule", expect_backup(None)).await?;
    print(
        out,
        "no backups are expected; a timer on another machine still runs",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_from_the_future_displaces_no_other() {
        let folder = tempfile::tempdir().unwrap();
        let files = ["x-2025", "x-2026", "x-2027", "x-2099"].map(|name| folder.path().join(name));
        for file in &files {
            fs::write(file, "").unwrap();
        }
        expire(&files[2], "x-", 2).unwrap();
        assert_eq!(files.map(|file| file.exists()), [false, true, true, true]);
    }
}
