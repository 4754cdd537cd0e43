//! `dfs disk drain`, `undrain` and `remove`: the minion moves a disk's replicas to its other disks, and
//! releases it once no data depends on it.

use super::local::{Local, Sight, decline, say};
use crate::shared::{
    admin::{SCAN_TIMEOUT, ask},
    failure::Failure,
    mounts::umount::users_of,
    relief::Obstacles,
    setup::{
        disks::{self, Disk},
        own_name,
    },
    text::shell_word,
};
use dfs_host::{
    progress::{Progress, Unit},
    report::{disk_drain_note, last_copies_lines},
};
use dfs_proto::{
    error::FsError,
    minion::{DrainObstacle, Liveness},
    service::{DiskChange, Leave, MinionStatus},
};
use std::{
    io::Write,
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// The absence for a removal. It ends earlier, with the minion's report.
const REMOVAL_MAX: Duration = Duration::from_secs(600);

/// A mount of this machine closes a borrowed block file within this time.
const LOAN_WAIT: Duration = Duration::from_secs(10);

/// A minion reports a vanished disk within this time, unless its own namespace still has the mount.
const NOTICE_WAIT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Whether a tree has a file, or a folder that cannot be listed. A broken disk must stay removable.
fn may_have_files(folder: &Path) -> bool {
    let is_file = |path: &PathBuf| !path.is_dir() || may_have_files(path);
    !disks::entries(folder).is_ok_and(|all| !all.iter().any(is_file))
}

/// Refuses a disk with blocks that exist nowhere else and cannot be read, unless they may be lost.
async fn check_unreadable(sight: &Sight, dir: &Path, lose_blocks: bool) -> Result<(), Failure> {
    let own = Vec::from_iter(sight.minion.iter().map(|one| one.minion));
    if lose_blocks {
        return sight.admin.announce_loss(&own, false).await;
    }
    match sight.admin.last_copies(&own, false).await? {
        None => Ok(()),
        Some(last) => Err(Failure::Needed(format!(
            "{} stays: it may have {}\nIf the disk works again, mount it and add it. To give that data up \
             instead, run `sudo dfs disk remove {0} --lose-blocks`",
            shell_word(dir),
            last_copies_lines(&last)
        ))),
    }
}

/// Marks the machine as away if others have its blocks, so that no second machine gets that answer.
async fn reserve(sight: &Sight, dir: &Path, name: &str) -> Result<(), Failure> {
    let (shown, leave) = (shell_word(dir), Leave::IfCopied(REMOVAL_MAX));
    match ask!(
        sight.admin,
        &shown,
        leave(name.to_owned(), leave),
        SCAN_TIMEOUT
    )
    .await
    {
        Err(Failure::Refused {
            source: FsError::Invalid(why),
            ..
        }) => Err(Failure::Needed(format!(
            "{shown} stays, because this machine is needed: {why}\n\
             `sudo dfs disk drain {shown} --wait` moves its blocks to this machine's other disks"
        ))),
        other => other,
    }
}

/// Whether a live minion counts on a disk that is no longer at its path.
fn is_hidden(sight: &Sight, dir: &Path) -> bool {
    let is_alive = |one: &MinionStatus| one.liveness == Liveness::Alive;
    sight.minion.as_ref().is_some_and(is_alive)
        && sight.disk.as_ref().is_some_and(|it| it.failed.is_none())
        && Disk::at(dir).is_none()
}

/// Asks the leader, and leaves the minion time to notice a vanished disk.
async fn look_settled(local: &Local<'_>, dir: &Path) -> Result<Sight, Failure> {
    let deadline = Instant::now() + NOTICE_WAIT;
    loop {
        let sight = local.look(dir).await?;
        if !is_hidden(&sight, dir) || Instant::now() >= deadline {
            return Ok(sight);
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn remove(
    local: &mut Local<'_>,
    dir: &Path,
    lose_blocks: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    local.require(dir)?;
    let mut folders = local.part.data.clone();
    folders.retain(|known| known != dir);
    if folders.iter().all(|folder| Disk::at(folder).is_none()) {
        return decline(format!(
            "{} is the last disk: first run `sudo dfs disk add DIR`, or retire the machine",
            shell_word(dir)
        ));
    }
    let sight = look_settled(local, dir).await?;
    let own = sight.admin.machine(&own_name()).await?;
    let has_failed = sight
        .disk
        .as_ref()
        .is_some_and(|disk| disk.failed.is_some());
    let has_blocks = !has_failed && may_have_files(&dir.join("blocks")) || is_hidden(&sight, dir);
    if has_failed || Disk::at(dir).is_none() {
        check_unreadable(&sight, dir, lose_blocks).await?;
    }
    // Only unreadable blocks resist a drain.
    let drain = sight.minion.as_ref().zip(sight.disk.as_ref());
    let drain = drain.and_then(|(minion, disk)| sight.condition.drain(minion.minion, &disk.path));
    let is_given_up =
        lose_blocks && drain.is_some_and(|one| one.obstacle == Some(DrainObstacle::Unreadable));
    if has_blocks && is_given_up {
        check_unreadable(&sight, dir, true).await?;
    } else if has_blocks {
        reserve(&sight, dir, &own.name).await?;
    }
    // A bound socket holds its file system.
    let socket = dir.join("socket").metadata();
    let has_socket = local.part.data[0] == dir && socket.is_ok_and(|it| it.file_type().is_socket());
    let is_released = !has_socket && local.request(&sight, dir, DiskChange::Remove).await?;
    let earlier = local.save(folders)?;
    if !is_released {
        local.restart(earlier).await?;
    }
    let admin = local.await_report(dir, false).await?.admin;
    if has_blocks && is_released && own.away_ms.is_none() {
        ask!(admin, "the absence", leave(own.name, Leave::Cancelled)).await?;
    }
    let deadline = Instant::now() + LOAN_WAIT;
    while !users_of(&dir.join("blocks")).is_empty() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    say(
        out,
        dir,
        match has_blocks || has_failed {
            true => {
                "is out of use, and other machines now restore its copies. Do not erase it before `dfs status` is healthy"
            }
            false => "is out of use, and can be unmounted",
        },
    )
}

const DRAIN_POLL: Duration = Duration::from_secs(1);

/// Polls after which the master should know of a drain.
const POLLS_MAX: u32 = 30;

async fn set(local: &Local<'_>, dir: &Path, drains: bool) -> Result<(), Failure> {
    local.require(dir)?;
    let sight = local.look(dir).await?;
    if let (true, [_], Some(minion)) = (drains, &local.part.data[..], &sight.minion) {
        return decline(format!(
            "{} is this machine's only disk. Add its successor first, or move its blocks to other \
             machines with `sudo dfs minion drain {} --wait` on a master's machine",
            shell_word(dir),
            minion.minion
        ));
    }
    match local
        .request(&sight, dir, DiskChange::Drain(drains))
        .await?
    {
        true => Ok(()),
        false => decline("this machine's minion must run, and it and the leader need this build"),
    }
}

pub(super) async fn undrain(
    local: &Local<'_>,
    dir: &Path,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    set(local, dir, false).await?;
    say(out, dir, "takes new blocks again")
}

pub(super) async fn drain(
    local: &Local<'_>,
    dir: &Path,
    waits: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    set(local, dir, true).await?;
    if !waits {
        return say(
            out,
            dir,
            "gets no more blocks; `dfs disk list` shows when it is drained",
        );
    }
    let (mut progress, mut obstacles, mut missed) = (None, Obstacles::default(), 0);
    let stopped = |why: &str| Failure::Needed(format!("{} is not drained: {why}", shell_word(dir)));
    loop {
        sleep(DRAIN_POLL).await;
        let sight = local.look_again(dir).await?;
        let (condition, Some(minion), Some(disk)) = (sight.condition, sight.minion, sight.disk)
        else {
            return Err(stopped("it was removed"));
        };
        if let Some(why) = &disk.failed {
            return Err(stopped(&format!("it is out of service: {why}")));
        }
        let is_alive = minion.liveness == Liveness::Alive;
        let Some(drain) = condition
            .drain(minion.minion, &disk.path)
            .filter(|_| is_alive)
        else {
            missed += 1;
            match missed < POLLS_MAX {
                true => continue,
                false => return Err(stopped("the drain was cancelled, or the minion is silent")),
            }
        };
        if disk.blocks == 0 {
            drop(progress);
            return say(out, dir, "is empty, and can be removed");
        }
        missed = 0;
        obstacles.observe(
            drain
                .obstacle
                .map(|why| disk_drain_note(&minion, &disk.path, why)),
        );
        let begin = || Progress::begin("replicas moved", Unit::Items, Some(disk.blocks));
        progress.get_or_insert_with(begin).left(disk.blocks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_disk_may_have_blocks() {
        let disk = tempfile::tempdir().unwrap();
        let blocks = disk.path().join("blocks");
        assert!(!may_have_files(&blocks));
        // Even root cannot list a link to itself.
        std::os::unix::fs::symlink(&blocks, &blocks).unwrap();
        assert!(may_have_files(&blocks));
    }
}
