//! Finds the data that would leave the cluster with some minions. Every removal asks here first.
//!
//! A lost or damaged replica counts as a copy, because its disk may return or its other pieces be intact.

use super::state::Repair;
use crate::{leader_base::paths, minions::Member, paged};
use dfs_host::report::{last_copies_lines, printable};
use dfs_meta::{cold::Form, reader::ReplicaHealth, snapshots::space::path_of};
use dfs_proto::{
    error::FsError,
    id::{BlockId, InodeId, MinionId},
    minion::Liveness,
    service::LastCopies,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Maximum files named.
const FILES_MAX: usize = 20;
/// Maximum entries that are searched for a name while the applier waits.
pub(crate) const NAMES_MAX: usize = 32_768;

/// A minion reports the losses of a failed disk within a few heartbeats.
const LOSSES_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The live minions whose losses are in the tables, each with whether it has a failed disk. Also
/// returns whether those are all live ones.
fn settled(repair: &Repair) -> (BTreeMap<MinionId, bool>, bool) {
    let roster = repair.minions.roster.lock();
    let live = roster
        .iter()
        .filter(|(_, one)| one.liveness == Liveness::Alive);
    let (owing, settled): (Vec<_>, Vec<_>) =
        live.partition(|(_, one)| one.owes_losses || one.report_wanted);
    let has_failed = |(minion, one): (MinionId, &Member)| {
        (minion, one.disks.iter().any(|disk| disk.failed.is_some()))
    };
    (
        settled.into_iter().map(has_failed).collect(),
        owing.is_empty(),
    )
}

/// Whether these minions have a replica or shard, and those that `stay` cannot restore the block.
fn depends_on(
    repair: &Repair,
    form: &Form,
    minions: &[MinionId],
    stay: &BTreeMap<MinionId, bool>,
) -> bool {
    let is_held = form.files().any(|(_, of, _)| minions.contains(&of));
    // Only its seal reveals that an open block was on a disk that is missing since the start.
    let is_doubtful = |minion| {
        form.row
            .replicas
            .contains(&(minion, ReplicaHealth::Writing))
    };
    let remains = |file, minion| {
        stay.get(&minion)
            .is_some_and(|has_failed| !(*has_failed && is_doubtful(minion)))
            && !repair.replicas.is_damaged(file, minion)
    };
    let found = repair
        .replicas
        .findings
        .lock()
        .results
        .get(&form.block)
        .cloned();
    is_held && form.copies(remains) == 0 && !found.is_some_and(|found| found.is_spent())
}

/// The data that only these minions have. Unless they `leave`, only the data that they cannot pass on.
pub(crate) async fn find(
    repair: &Repair,
    minions: &[MinionId],
    leave: bool,
) -> Result<LastCopies, FsError> {
    let beside = async |mut stay: BTreeMap<MinionId, bool>| {
        stay.retain(|minion, _| !(leave && minions.contains(minion)));
        scan(repair, minions, &stay).await
    };
    let (stay, is_complete) = settled(repair);
    let found = beside(stay).await?;
    if is_complete || found.blocks == 0 {
        return Ok(found);
    }
    let deadline = Instant::now() + LOSSES_WAIT;
    while !settled(repair).1 && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    beside(settled(repair).0).await
}

async fn scan(
    repair: &Repair,
    minions: &[MinionId],
    stay: &BTreeMap<MinionId, bool>,
) -> Result<LastCopies, FsError> {
    let (mut after, mut blocks, mut files) = (BlockId(0), 0, BTreeSet::new());
    loop {
        let page = repair.forms_after(after).await?;
        let Some(last) = page.last() else { break };
        after = last.block;
        for one in &page {
            if depends_on(repair, one, minions, stay) && repair.is_used(one.block).await? {
                blocks += 1;
                if files.len() <= FILES_MAX {
                    files.extend(repair.reader.users(one.block, FILES_MAX + 1)?);
                }
            }
        }
        tokio::task::yield_now().await;
    }
    Ok(LastCopies {
        blocks,
        has_more: files.len() > FILES_MAX,
        files: names(repair, files.into_iter().take(FILES_MAX).collect()).await?,
    })
}

/// The longest search for the names in a refusal. It gives the other files by their inodes.
const SEARCH_MAX: Duration = Duration::from_secs(60);

async fn names(repair: &Repair, files: Vec<InodeId>) -> Result<Vec<String>, FsError> {
    let stored = BTreeMap::from_iter(paths::of_within(repair, files.clone(), SEARCH_MAX).await?);
    let mut names = Vec::new();
    for inode in files {
        // The scan misses new and removed files.
        let path = match stored.get(&inode) {
            Some(path) => Some(path.clone()),
            None => {
                paged::query(&repair.reader, move |reader| {
                    Ok(path_of(&reader.view_tables(), inode, NAMES_MAX)?)
                })
                .await?
            }
        };
        let name = path.map_or(format!("inode {inode}"), |path| printable(&path));
        let row = repair.reader.getattr(inode);
        names.push(match row.is_ok_and(|found| found.answer.links > 0) {
            true => name,
            false => format!("{name} (removed)"),
        });
    }
    names.sort();
    Ok(names)
}

/// Fails with the names of the files if these minions have a last copy.
pub(crate) async fn refuse_loss(repair: &Repair, minions: &[MinionId]) -> Result<(), FsError> {
    let last = find(repair, minions, true).await?;
    match last.blocks {
        0 => Ok(()),
        _ => Err(FsError::Invalid(format!(
            "nothing was removed: it has {}\nStart the silent minions, return their failed disks, \
             and drain this one. To give that data up instead, use --lose-blocks",
            last_copies_lines(&last)
        ))),
    }
}
