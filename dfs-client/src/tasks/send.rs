//! The outbox's only sender: replicates the content of entries, syncs it where needed (D3), and then
//! has the master apply them.

use crate::{
    error::Error,
    file::{core::Core, table::Table},
    link::Session,
    outbox::Entry,
    write::{Owner, RIDE_BYTES, Sent},
};
use bytes::Bytes;
use dfs_host::task;
use dfs_proto::{
    block::Copies,
    change::{Change, CommitBytes},
    error::FsError,
    id::{BlockId, InodeId},
    session::late::Step,
};
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// The pause after a failure to open a session or to reach the minions.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The largest file that enters the read cache. Git and compilers soon read what was just unpacked.
const CACHED_BYTES_MAX: usize = 256 << 10;
/// Maximum sends of the content, while the master keeps refusing its blocks.
const SENDS_MAX: u32 = 16;

/// The location of each file's content.
pub(super) type Stored = Vec<(InodeId, Sent)>;

/// Returns the reply to `request`, which gets the complete steps and the synced blocks. Cancel-safe.
pub(super) async fn send<T, Answer: Future<Output = Result<T, Error>>>(
    (core, table): (&Core, &Table),
    session: &Arc<Session>,
    entries: &[Entry],
    request: impl Fn(Vec<Step>, Vec<(BlockId, u32)>) -> Answer,
) -> Result<(T, Stored), Error> {
    let replacing = entries.iter().filter(|entry| entry.needs_sync);
    let replacing: Vec<InodeId> = replacing.map(|entry| entry.step.subject).collect();
    let earlier = replacing.iter().filter_map(|inode| table.get(*inode));
    let mut earlier: Vec<(BlockId, u32)> = earlier.flat_map(|file| file.unsynced()).collect();
    let mut sends = 0;
    loop {
        let (steps, stored) = store(core, session, entries).await?;
        let fresh = stored.iter().filter(|(inode, _)| replacing.contains(inode));
        let fresh = fresh
            .flat_map(|(_, sent)| &sent.extents)
            .map(|extent| (extent.block, extent.block_end()));
        let synced = sync(core, earlier.iter().copied().chain(fresh).collect()).await?;
        sends += 1;
        match request(steps, synced.clone()).await {
            Err(Error::Refused(
                FsError::BlockSealed { block, .. } | FsError::NotYourBlock(block),
            )) if sends < SENDS_MAX => core.blocks.seal_soon(block),
            // The file table no longer has the file.
            Err(Error::Refused(FsError::SyncFirst(ends)))
                if sends < SENDS_MAX && !ends.iter().all(|end| earlier.contains(end)) =>
            {
                earlier.extend(ends)
            }
            reply => {
                let reply = reply?;
                stored
                    .iter()
                    .for_each(|(_, sent)| core.blocks.committed(&sent.extents, &[]));
                core.blocks.committed(&[], &synced);
                return Ok((reply, stored));
            }
        }
    }
}

/// Syncs blocks up to these ends, and returns the synced lengths that the master lacks.
async fn sync(core: &Core, mut ends: Vec<(BlockId, u32)>) -> Result<Vec<(BlockId, u32)>, Error> {
    if ends.is_empty() {
        return Ok(ends);
    }
    ends.sort_unstable_by(|one, other| other.cmp(one));
    ends.dedup_by_key(|(block, _)| *block);
    let blocks = core.blocks.clone();
    // A cancelled seal would suspend the session's lease.
    let synced = task::spawn_on(&core.runtime, async move {
        blocks.sync(ends.iter().copied()).await?;
        Ok(blocks.news(ends.iter().map(|(block, _)| *block)))
    });
    synced.await.unwrap_or(Err(Error::ShutDown))
}

/// Appends the content of all entries, each under its own policy, and returns their steps with the extents.
async fn store(
    core: &Core,
    session: &Arc<Session>,
    entries: &[Entry],
) -> Result<(Vec<Step>, Stored), Error> {
    let mut steps: Vec<Step> = entries.iter().map(|entry| entry.step.clone()).collect();
    let (mut owners, mut stored) = (Vec::<Owner>::new(), Vec::new());
    for entry in entries
        .iter()
        .rev()
        .filter(|entry| !entry.segments.is_empty())
    {
        let (inode, policy) = (entry.step.subject, entry.policy);
        if owners.iter().all(|owner| owner.policy != policy) {
            owners.push(Owner { inode, policy });
        }
    }
    // Otherwise each refused attempt would store the other content again.
    let starved = core.blocks.starved();
    owners.sort_by_key(|owner| !starved.contains(&owner.policy));
    for owner in owners {
        stored.extend(store_for(core, (session, owner), entries, &mut steps).await?);
    }
    Ok((steps, stored))
}

/// Appends the content under the policy of `owner` together, and adds its extents to the steps.
async fn store_for(
    core: &Core,
    (session, owner): (&Arc<Session>, Owner),
    entries: &[Entry],
    steps: &mut [Step],
) -> Result<Stored, Error> {
    let is_owned = |entry: &Entry| !entry.segments.is_empty() && entry.policy == owner.policy;
    let segments: Vec<_> = entries
        .iter()
        .filter(|entry| is_owned(entry))
        .flat_map(|entry| {
            entry
                .segments
                .iter()
                .map(|(at, bytes)| (entry.step.subject, *at, bytes.clone()))
        })
        .collect();
    let bytes: usize = segments.iter().map(|(.., bytes)| bytes.len()).sum();
    let rides = bytes as u64 <= RIDE_BYTES && entries.iter().any(|entry| entry.needs_sync);
    let mut all = append(core, session, (owner, rides), &segments).await;
    if let Err(Error::Refused(FsError::TooFewMinions { .. })) = all
        && let Some(policy) = next_policy(core, entries, owner.policy).await
    {
        all = append(core, session, (Owner { policy, ..owner }, rides), &segments).await;
    }
    let (mut all, mut stored) = (all?, Vec::new());
    for (entry, step) in entries
        .iter()
        .zip(steps)
        .filter(|(entry, _)| is_owned(entry))
    {
        let sent = all.split_to(
            entry
                .segments
                .iter()
                .map(|(_, bytes)| bytes.len() as u64)
                .sum(),
        );
        if let [(0, bytes)] = &entry.segments[..]
            && bytes.len() <= CACHED_BYTES_MAX
        {
            core.fetcher.keep(bytes, &sent.extents);
        }
        if let Change::Commit { files, .. } = &mut step.deferred.change
            && let [file] = &mut files[..]
            && let CommitBytes::Extents { extents, .. } = &mut file.bytes
        {
            extents.clone_from(&sent.extents);
        }
        stored.push((step.subject, sent));
    }
    Ok(stored)
}

/// The policy that has replaced the `old` one of the entries, if none of their files retains that.
async fn next_policy(
    core: &Core,
    entries: &[Entry],
    old: Option<Copies>,
) -> Option<Option<Copies>> {
    let mut next = None;
    for entry in entries {
        if entry.segments.is_empty() || entry.policy != old {
            continue;
        }
        // A new inode inherits the policy of its directory.
        let inode = entries
            .iter()
            .rfold(entry.step.subject, |inode, made| match made.name() {
                Some((parent, _)) if made.step.deferred.inode == Some(inode) => parent,
                _ => inode,
            });
        let policy = core.master.applied_attr(inode).await.ok()?.policy;
        next = Some((policy != old).then_some(policy)?);
    }
    next
}

/// Appends `segments`, and retries after a timeout. Cancel-safe.
async fn append(
    core: &Core,
    session: &Arc<Session>,
    (owner, sync): (Owner, bool),
    segments: &[(InodeId, u64, Bytes)],
) -> Result<Sent, Error> {
    loop {
        let (blocks, session, segments) = (core.blocks.clone(), session.clone(), segments.to_vec());
        // A cancelled allocation would suspend the session's lease.
        let sent = task::spawn_on(&core.runtime, async move {
            let share = blocks.shared(owner.policy);
            blocks.send(&share, &session, owner, segments, sync).await
        });
        match sent.await.unwrap_or(Err(Error::ShutDown)) {
            Err(error @ Error::TimedOut { .. }) => {
                tracing::warn!("closed files cannot be flushed; retrying: {error}");
            }
            sent => return sent,
        }
        sleep(RETRY_INTERVAL).await;
    }
}
