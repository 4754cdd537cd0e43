//! Sends one batch: replicates its content, syncs the files that replace others, then has the master
//! apply it. A crash thus leaves the old or the new file (D3).

use crate::{
    core::Core,
    error::Error,
    link::{Entry, Reply, Session},
    table::Table,
    write::{Owner, Sent},
};
use bytes::Bytes;
use dfs_proto::{
    attr::Attr,
    change::{Change, CommitBytes, FileCommit},
    error::FsError,
    id::{BlockId, InodeId},
    session::batch::Deferred,
};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// The pause after a failure to open a session or to reach the minions.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The largest file that enters the read cache. Git and compilers soon read what was just unpacked.
const CACHED_BYTES_MAX: usize = 256 << 10;

/// Maximum sends of a batch's content, while the master keeps refusing its blocks.
const SENDS_MAX: u32 = 16;

/// How long a batch tries to store its content before it may be set aside. This covers a failover
/// to other minions, and disks that are full for a moment.
const STORE_WAIT: Duration = Duration::from_secs(5);

/// The location of each file's content.
pub(super) type Stored = Vec<(InodeId, Sent)>;

/// Returns the master's reply, and the location of the content.
pub(super) async fn send(
    core: &Core,
    table: &Table,
    session: &Arc<Session>,
    (batch, last): (&[Entry], u64),
) -> Result<(Reply<Vec<Attr>>, Stored), Error> {
    let replacing = batch.iter().filter(|entry| entry.needs_sync);
    let replacing: Vec<InodeId> = replacing.map(|entry| entry.subject.inode).collect();
    let earlier = replacing.iter().filter_map(|inode| table.get(*inode));
    let mut earlier: Vec<(BlockId, u32)> = earlier.flat_map(|file| file.unsynced()).collect();
    let mut sends = 0;
    loop {
        let mut changes: Vec<Deferred> = batch.iter().map(|entry| entry.deferred.clone()).collect();
        let stored = store(core, session, batch, &mut changes).await?;
        let fresh = stored.iter().filter(|(inode, _)| replacing.contains(inode));
        let fresh = fresh
            .flat_map(|(_, sent)| &sent.extents)
            .map(|extent| (extent.block, extent.block_end()));
        let synced = sync(
            core,
            session,
            earlier.iter().copied().chain(fresh).collect(),
        )
        .await?;
        if !synced.is_empty() {
            let change = Change::Commit {
                files: Vec::new(),
                synced: synced.clone(),
                durable: false,
            };
            changes.insert(
                0,
                Deferred {
                    time: core.master.now(),
                    inode: None,
                    change,
                },
            );
        }
        sends += 1;
        match core.master.batch(session, (changes, last)).await {
            Err(Error::Refused(
                FsError::BlockSealed { block, .. } | FsError::NotYourBlock(block),
            )) if sends < SENDS_MAX => {
                core.blocks.seal_soon(block);
            }
            // The file table no longer has the file.
            Err(Error::Refused(FsError::SyncFirst(ends)))
                if sends < SENDS_MAX && !ends.iter().all(|end| earlier.contains(end)) =>
            {
                earlier.extend(ends);
            }
            reply => {
                let reply = reply?;
                core.blocks.committed(&[], &synced);
                return Ok((reply, stored));
            }
        }
    }
}

/// Syncs blocks up to these ends, and returns the synced lengths that the master lacks.
async fn sync(
    core: &Core,
    session: &Session,
    mut ends: Vec<(BlockId, u32)>,
) -> Result<Vec<(BlockId, u32)>, Error> {
    if ends.is_empty() {
        return Ok(ends);
    }
    ends.sort_unstable_by(|one, other| other.cmp(one));
    ends.dedup_by_key(|(block, _)| *block);
    let blocks = core.blocks.clone();
    // A cancelled seal would suspend the session's lease.
    let synced = core.runtime.spawn(async move {
        blocks.sync(ends.iter().copied()).await?;
        Ok(blocks.news(ends.iter().map(|(block, _)| *block)))
    });
    unless_overdue(session, async {
        synced.await.unwrap_or(Err(Error::ShutDown))
    })
    .await
}

/// Waits for the minions, but not while other clients wait too long for the batch.
async fn unless_overdue<T>(
    session: &Session,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let overdue = async {
        sleep(STORE_WAIT).await;
        session.window.overdue.notified().await;
    };
    tokio::select! {
        biased;
        done = work => done,
        () = overdue => Err(Error::TimedOut {
            waited_for: "minions for closed files, while other clients wait".to_owned(),
            after: session.timing.lease,
        }),
    }
}

/// Appends the content of all files together, and puts the extents into their commits.
async fn store(
    core: &Core,
    session: &Arc<Session>,
    batch: &[Entry],
    changes: &mut [Deferred],
) -> Result<Stored, Error> {
    let (mut commits, mut segments, mut owner) = (Vec::<&mut FileCommit>::new(), Vec::new(), None);
    for (entry, deferred) in batch.iter().zip(changes) {
        if let (Some((bytes, policy)), Change::Commit { files, .. }) =
            (&entry.content, &mut deferred.change)
            && let Some(commit) = files.first_mut()
        {
            owner = Some(Owner {
                inode: commit.inode,
                policy: *policy,
            });
            segments.push((commit.inode, 0, bytes.clone()));
            commits.push(commit);
        }
    }
    let Some(owner) = owner else {
        return Ok(Vec::new());
    };
    let mut all = unless_overdue(session, append(core, session, owner, &segments)).await?;
    let files = commits
        .into_iter()
        .zip(segments)
        .map(|(commit, (inode, _, bytes))| {
            let sent = all.split_to(bytes.len() as u64);
            if bytes.len() <= CACHED_BYTES_MAX {
                core.fetcher.keep(&bytes, &sent.extents);
            }
            if let CommitBytes::Extents { extents, .. } = &mut commit.bytes {
                extents.clone_from(&sent.extents);
            }
            (inode, sent)
        });
    Ok(files.collect())
}

/// Appends `segments`, and retries for as long as minions are missing. Cancel-safe.
async fn append(
    core: &Core,
    session: &Arc<Session>,
    owner: Owner,
    segments: &[(InodeId, u64, Bytes)],
) -> Result<Sent, Error> {
    let since = Instant::now();
    loop {
        let (blocks, session, segments) = (core.blocks.clone(), session.clone(), segments.to_vec());
        // A cancelled allocation would suspend the session's lease.
        let sent = core.runtime.spawn(async move {
            let share = blocks.shared(owner.policy);
            blocks.send(&share, &session, owner, segments, false).await
        });
        match sent.await.unwrap_or(Err(Error::ShutDown)) {
            Err(error @ Error::TimedOut { .. }) => {
                tracing::warn!("closed files cannot be flushed; retrying: {error}");
            }
            Err(Error::Refused(FsError::NoSpace(_) | FsError::ReadOnly(_)))
                if since.elapsed() < STORE_WAIT => {}
            sent => return sent,
        }
        sleep(RETRY_INTERVAL).await;
    }
}
