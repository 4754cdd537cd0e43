//! Runs `dfs backup`, and repeats it: dated files, their expiry, and a systemd timer.

use super::write::once;
use crate::{
    admin::{Admin, ask},
    args,
    failure::{Failure, machine},
    keyring,
    launch::{Daemon, has_units},
    mounts, place,
    text::print,
};
use dfs_host::{
    clock::{Clock, SystemClock},
    folder,
    report::{moment, span},
    settings::paths,
};
use nix::unistd::geteuid;
use std::{
    ffi::OsString,
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

/// The path of the two units, without their endings.
const UNITS: &str = "/etc/systemd/system/dfs-backup";

/// The longest time from a boot to a backup, and from a failed one to the next attempt.
const RETRY: Duration = Duration::from_secs(900);

fn timer() -> Option<Daemon> {
    (geteuid().is_root() && paths::root().is_none() && has_units())
        .then(|| Daemon::Unit("dfs-backup.timer".to_owned()))
}

/// Runs `dfs backup`.
pub(crate) async fn run(args: &args::Backup, out: &mut dyn Write) -> Result<(), Failure> {
    let Some(path) = &args.file else {
        return unschedule(&args.master, out).await;
    };
    let path = std::path::absolute(path).map_err(machine("name the file"))?;
    place::refuse_bare(&path, args.mounted_at.as_deref())?;
    let Some(every) = args.every else {
        return once(&args.master, path, out).await;
    };
    let absent = || {
        Failure::Declined(
            "a timer needs root and systemd; add --no-timer, and run this command from cron"
                .to_owned(),
        )
    };
    let timer = (!args.no_timer)
        .then(|| timer().ok_or_else(absent))
        .transpose()?;
    place::refuse_mounted(&path)?;
    let admin = Admin::of(&args.master).await?;
    admin.require_machines()?;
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
    let Some(timer) = timer else {
        return Ok(());
    };
    write_units(args, path, every).map_err(machine(format!("write {UNITS}.timer")))?;
    timer.start().await?;
    print(
        out,
        format!(
            "dfs-backup.timer repeats this every {}, and retains {}",
            span(every.as_secs() * 1000),
            args.keep
        ),
    )
}

/// Removes the oldest files that are named like the `latest`, which stays even after a step of the clock.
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
    let all = fs::read_dir(latest.with_file_name("."))?
        .flatten()
        .map(|entry| entry.path());
    let mut earlier: Vec<_> = all
        .filter(|path| is_dated(path) && path != latest)
        .collect();
    earlier.sort();
    earlier
        .iter()
        .rev()
        .skip(keep - 1)
        .try_for_each(fs::remove_file)
}

/// Quotes a word for `ExecStart`.
fn unit_word(word: &OsString) -> String {
    let escaped = word.as_encoded_bytes().escape_ascii().to_string();
    format!("\"{}\"", escaped.replace('%', "%%").replace('$', "$$"))
}

fn write_units(args: &args::Backup, folder: PathBuf, every: Duration) -> io::Result<()> {
    let (seconds, retry) = (every.as_secs().max(1), every.min(RETRY).as_secs().max(1));
    let mut words: Vec<OsString> = Vec::new();
    if let Some(mount) = mounts::mount_of(&folder.canonicalize()?, &mounts::all()?) {
        words.extend(["--mounted-at".into(), mount.point.clone().into()]);
    }
    words.push(folder.into());
    words.extend(
        args.master
            .master
            .iter()
            .map(|master| format!("--master={master}").into()),
    );
    if let Some(identity) = keyring::keyring().folder() {
        words.extend(["--identity".into(), std::path::absolute(identity)?.into()]);
    }
    let (words, keep) = (
        Vec::from_iter(words.iter().map(unit_word)).join(" "),
        args.keep,
    );
    let head = "# Written by `dfs backup --every`.\n[Unit]\nDescription=dfs metadata backup\nStartLimitIntervalSec=0\n";
    let program = unit_word(&std::env::current_exe()?.into());
    let command = format!("{program} backup --no-timer --every {seconds}s --keep {keep} {words}");
    fs::write(
        format!("{UNITS}.service"),
        format!(
            "{head}[Service]\nType=oneshot\nUser=root\nExecStart={command}\nRestart=on-failure\nRestartSec={retry}\n"
        ),
    )?;
    fs::write(
        format!("{UNITS}.timer"),
        format!(
            "{head}[Timer]\nOnActiveSec={retry}\nOnUnitActiveSec={seconds}\nAccuracySec=1\n[Install]\nWantedBy=timers.target\n"
        ),
    )
}

async fn unschedule(master: &args::Master, out: &mut dyn Write) -> Result<(), Failure> {
    let units = ["service", "timer"].map(|kind| PathBuf::from(format!("{UNITS}.{kind}")));
    if let Some(timer) = timer().filter(|_| units[1].exists()) {
        timer.stop().await?;
        Daemon::Unit("dfs-backup.service".to_owned()).stop().await?;
        units
            .iter()
            .try_for_each(fs::remove_file)
            .map_err(machine(format!("remove {UNITS}.timer")))?;
    }
    let admin = Admin::of(master).await?;
    admin.require_machines()?;
    ask!(admin, "the schedule", expect_backup(None)).await?;
    print(
        out,
        "no backups are expected; a timer on another machine still runs",
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_path_stays_one_word_of_a_unit() {
        assert_eq!(
            super::unit_word(&"/a b\"\n%h$x".into()),
            r#""/a b\"\n%%h$$x""#
        );
    }
}
