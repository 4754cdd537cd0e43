//! `dfs backup`: streams the master's metadata into a file, which gets its name once it is whole.
//!
//! A systemd timer can repeat that, with dated files that expire.

use crate::{
    args,
    shared::{
        admin::{Admin, ask, ask_patiently},
        failure::{Failure, machine},
        launch::Timer,
        listing, mounts, place,
        text::print,
    },
};
use dfs_host::{
    clock::{Clock, SystemClock},
    folder,
    progress::{Progress, Unit},
    report::{moment, span},
    settings::show_bytes,
};
use dfs_proto::{
    checksum::SelfSummed,
    log::{SnapshotPart, StreamSpot},
};
use std::{
    ffi::OsString,
    fs::{self, File},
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

/// The bytes between two syncs. One sync of a whole backup would stall a master's log on the same disk.
const SYNC_BYTES: u64 = 32 << 20;

/// The longest silence of the master, whose answers may queue behind a part on a slow link.
const PART_TIMEOUT: Duration = Duration::from_secs(90);

/// Writes one backup to a new file, whose path is absolute.
pub(crate) async fn once(
    master: &args::Master,
    file: PathBuf,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    if file.exists() {
        return Err(Failure::Exists(file));
    }
    let admin = Admin::of(master).await?;
    let part = part_of(&file);
    let written = write(&admin, &part).await;
    let named = match written {
        Ok(written) => rename_durably(&part, &file).map(|()| written),
        Err(failure) => Err(failure),
    };
    if named.is_err() {
        // Do not leave a partial file behind.
        let _ = fs::remove_file(&part);
    }
    let last = named?;
    // A backup inside dfs may be lost with the masters, so it must not displace the earlier one.
    if place::refuse_mounted(&file).is_ok() {
        // The file is valid without this. The master then retains the blocks of the earlier backup for longer.
        let _ = ask!(admin, "the backup", confirm_backup(last.at.stream)).await;
    }
    let (index, bytes) = (last.index, last.at.offset + last.bytes.0.len() as u64);
    let said = format!(
        "{}: metadata backup as of entry {index} of the master's log, {}",
        file.display(),
        show_bytes(bytes)
    );
    writeln!(out, "{said}").map_err(machine("print"))
}

fn part_of(file: &Path) -> PathBuf {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".part");
    file.with_file_name(name)
}

/// Writes all parts. Returns the last one.
async fn write(admin: &Admin, to: &Path) -> Result<SnapshotPart, Failure> {
    let mut file = folder::create_file(to).map_err(machine(format!("write {}", to.display())))?;
    let mut sum = SelfSummed::default();
    let mut at: Option<StreamSpot> = None;
    // The master streams the snapshot, so its size is unknown until the end.
    let progress = Progress::begin("receiving the backup", Unit::Bytes, None);
    loop {
        let reply = ask_patiently!(admin, "the backup", backup(at), PART_TIMEOUT).await?;
        let part = reply.part;
        let bytes = &part.bytes.0;
        file.write_all(bytes)
            .map_err(machine(format!("write {}", to.display())))?;
        sum.take(bytes);
        let next = part.at.offset + bytes.len() as u64;
        progress.at(next);
        if next / SYNC_BYTES > part.at.offset / SYNC_BYTES {
            file.sync_data()
                .map_err(machine(format!("write {}", to.display())))?;
        }
        if part.last {
            let damaged = "checksum mismatch in the received backup; try again";
            if !sum.is_whole() {
                return Err(machine("back up")(io::Error::other(damaged)));
            }
            file.sync_all()
                .map_err(machine(format!("write {}", to.display())))?;
            return Ok(part);
        }
        at = Some(StreamSpot {
            offset: next,
            ..part.at
        });
    }
}

fn rename_durably(part: &Path, file: &Path) -> Result<(), Failure> {
    fs::rename(part, file).map_err(machine("name the file"))?;
    let folder = file.parent().unwrap_or(Path::new("/"));
    let synced = File::open(folder).and_then(|folder| folder.sync_all());
    synced.map_err(machine("write the folder of the file"))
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
