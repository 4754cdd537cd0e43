//! Finds the machines that lock, hold open or execute a file.
//!
//! Unlike a lock request, an inquiry takes no lock or lease from a silent session.
//!
//! A write to a running program kills it, and each kernel protects only its own processes. The master records no
//! execution, because that would slow down every `exec`. It asks the file's holders when a writer appears.

use super::{state::Sessions, table::Heard};
use crate::paged;
use dfs_meta::{
    quota::{account, query},
    reader::Reader,
    tables::{
        rows::{InodeRow, QuotaRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    service::{Holders, LockWait},
    session::{Event, LockKind},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::{sync::broadcast::error::TryRecvError, time::timeout};

/// The wait for delegated locks. After it, the reply is marked as unconfirmed.
const SHARE_WAIT: Duration = Duration::from_secs(5);
/// The open inodes that one view of the tables examines.
const STEP_INODES: usize = 1024;

/// The most files in a list of waits, and the most waiters or holders of each.
const LISTED_MAX: usize = 20;

/// The files with the oldest waiting requests, without their paths.
pub(crate) async fn waits(sessions: &Sessions) -> Result<Vec<(InodeId, LockWait)>, FsError> {
    let mut queues: Vec<(InodeId, u64, Vec<_>)> = Vec::new();
    for one in sessions.wait_queues.lock().all() {
        let (waiter, has_room) = ((one.owner.session, one.wish.pid), queues.len() < LISTED_MAX);
        match queues.iter_mut().find(|(inode, ..)| *inode == one.inode) {
            Some((_, count, first)) => {
                *count += 1;
                first.extend((first.len() < LISTED_MAX).then_some(waiter));
            }
            None => queues.extend(has_room.then(|| (one.inode, 1, vec![waiter]))),
        }
    }
    if queues.is_empty() {
        return Ok(Vec::new());
    }
    let describe = move |reader: &Reader| {
        let rows = BTreeMap::from_iter(reader.sessions(SessionId(0), usize::MAX)?);
        let named = |(session, pid)| Some((rows.get(&session)?.host.clone(), pid));
        let described = queues.into_iter().map(|(inode, count, first)| {
            let locks = reader.locks(inode)?;
            let holders =
                BTreeSet::from_iter(locks.iter().map(|lock| (lock.owner.session, lock.pid)));
            let wait = LockWait {
                count,
                waiters: first.into_iter().filter_map(named).collect(),
                holders: holders
                    .into_iter()
                    .filter_map(named)
                    .take(LISTED_MAX)
                    .collect(),
                ..LockWait::default()
            };
            Ok((inode, wait))
        });
        described.collect()
    };
    paged::aside(&sessions.reader, describe).await?
}

/// Returns the holders of an inode, or only the flags.
pub(crate) async fn holders(
    sessions: &Sessions,
    inode: InodeId,
    is_detailed: bool,
) -> Result<Holders, FsError> {
    let is_locked = move |reader: &Reader| Ok(!reader.locks(inode)?.is_empty());
    let mut found = Holders::default();
    if paged::query(&sessions.reader, is_locked).await? {
        for (_, writer, _, event) in sessions.ask_to_share(SessionId(0), &[inode]) {
            let heard = sessions.table.lock().heard(writer, event, sessions.now());
            found.is_unconfirmed = match heard {
                Heard::Yes => false,
                Heard::Silent => true,
                Heard::NotYet(mut last, _) => {
                    let shared = last.wait_for(|last| *last >= event);
                    timeout(SHARE_WAIT, shared).await.is_err()
                }
            };
        }
        found.is_locked = paged::query(&sessions.reader, is_locked).await?;
    }
    if !is_detailed {
        return Ok(found);
    }
    found.waiting = sessions
        .wait_queues
        .lock()
        .between(inode, None, None)
        .count() as u64;
    paged::aside(&sessions.reader, move |reader| {
        detailed(reader, inode, found)
    })
    .await?
}

fn detailed(reader: &Reader, inode: InodeId, mut found: Holders) -> Result<Holders, FsError> {
    let quotas = query::of(&reader.view_tables(), inode)?;
    let full = quotas.iter().find(|(_, row)| is_full(row));
    let quota = full.or(quotas.first().filter(|(own, _)| *own == inode));
    let (locks, mut counted) = (reader.locks(inode)?, BTreeSet::new());
    let sessions = reader.sessions(SessionId(0), usize::MAX)?;
    for (session, row) in sessions.iter().filter(|(_, row)| !row.ended) {
        for lock in locks.iter().filter(|lock| lock.owner.session == *session) {
            let key = (lock.kind == LockKind::Exclusive, row.host.clone());
            let processes = found.locks.entry(key).or_default();
            processes.extend((lock.pid != 0).then_some(lock.pid));
        }
        if reader.holds(*session, inode)? {
            found.open.insert(row.host.clone());
        }
        let Some((quota, _)) = quota else { continue };
        for (file, bytes) in removed(reader, *session, *quota)? {
            if counted.insert((&row.host, file)) {
                let sum = found.removed.entry(row.host.clone()).or_default();
                *sum = (sum.0 + 1, sum.1.saturating_add(bytes));
            }
        }
    }
    Ok(found)
}

fn is_full(
    QuotaRow {
        limits, counted, ..
    }: &QuotaRow,
) -> bool {
    limits.bytes.is_some_and(|limit| counted.bytes >= limit)
        || limits.inodes.is_some_and(|limit| counted.inodes >= limit)
}

/// The removed files of a quota that a session holds open, with their bytes.
fn removed(
    reader: &Reader,
    session: SessionId,
    quota: InodeId,
) -> Result<Vec<(InodeId, u64)>, FsError> {
    let (mut files, mut next) = (Vec::new(), Some(InodeId(0)));
    while let Some(after) = next {
        let page = reader.opens(session, after, STEP_INODES)?;
        next = page.last().copied();
        let view = reader.view_tables();
        for file in page {
            if let Some(row) = view.row::<InodeRow>(file)?
                && row.links == 0
                && account::is_within(&view, row.quota, quota)?
            {
                files.push((file, row.stored));
            }
        }
    }
    Ok(files)
}

impl Sessions {
    /// Whether a session other than `asker` executes `file`. A silent session counts as idle.
    pub(crate) async fn is_running(&self, asker: SessionId, file: InodeId) -> bool {
        let mut reports = self.running.subscribe();
        // An open that is not logged yet has a lease (L4).
        let readers = self.leases.lock().holders(file);
        let mut holders = self.table.lock().all();
        holders.retain(|one| {
            *one != asker && (readers.contains(one) || self.holds_any(*one, &[file]))
        });
        let ask = |one| {
            Some((
                one,
                self.table
                    .lock()
                    .send_event(one, Event::LockContended(file))?,
            ))
        };
        for (holder, number) in Vec::from_iter(holders.into_iter().filter_map(ask)) {
            self.wait_until_heard(holder, number).await;
        }
        loop {
            match reports.try_recv() {
                Ok(running) if running == file => return true,
                Ok(_) | Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => return false,
            }
        }
    }

    /// Passes a holder's report to the questions in progress.
    pub(crate) fn note_running(&self, file: InodeId) {
        _ = self.running.send(file);
    }
}
