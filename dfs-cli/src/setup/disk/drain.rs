//! `dfs disk drain` and `undrain`: the minion moves a disk's replicas to its other disks.

use super::local::{Local, decline, say};
use crate::{failure::Failure, minion::Obstacles, text::shell_word};
use dfs_host::{
    progress::{Progress, Unit},
    report::disk_drain_note,
};
use dfs_proto::{minion::Liveness, service::DiskChange};
use std::{io::Write, path::Path, time::Duration};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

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
        sleep(POLL_INTERVAL).await;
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
