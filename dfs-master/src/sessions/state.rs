//! The leader's state about sessions: their events, leases and wait queues.

use super::{
    claim_queues::ClaimQueues,
    leases::{Leases, ReadLease},
    lock_queues::WaitQueues,
    remotes::Remotes,
    table::SessionTable,
    watchers::Watchers,
};
use crate::leader_base::{Leadership, derefs_to_leadership};
use dfs_meta::{
    command::Act,
    reader::Reader,
    tables::{
        key::{Key, all},
        rows::{AbandonedRow, InodeRow, OpenRow},
        txn::{Direction, Rows},
    },
};
use dfs_proto::{
    error::FsError,
    id::{BlockId, InodeId, SessionId},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
    ops::ControlFlow,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::{Notify, RwLock, broadcast, watch};

/// The reports of running programs that a question can miss while it waits. Each answers one question of one holder.
const REPORTS_MAX: usize = 4096;

/// The latest reports of sessions about their flushes.
#[derive(Debug, Default)]
pub(crate) struct FlushReports {
    /// When each session reported a stalled drain.
    pub(super) stalled: HashMap<SessionId, Duration>,
    /// When each inherited session reported progress with its commits.
    pub(super) inherited: HashMap<SessionId, Duration>,
}

/// The leader's state about redo blocks.
#[derive(Debug, Default)]
pub(crate) struct Spans {
    /// The paused sessions. `None` stands for all.
    pub(super) pauses: Mutex<Vec<(Option<SessionId>, Weak<()>)>>,
    /// Held shared from the admission of a `Begin` until its outcome.
    pub(super) beginning: RwLock<()>,
    /// The sessions whose replay is wanted, and since when.
    pub(super) wanted: Mutex<BTreeMap<SessionId, Duration>>,
    /// Signals a new entry in `wanted`.
    pub(crate) asked: Notify,
}

/// The live sessions, with everything that they hold or wait for.
pub struct Sessions {
    pub(crate) leadership: Arc<Leadership>,
    /// The sessions.
    pub table: Mutex<SessionTable>,
    /// The sessions' leases.
    pub leases: Mutex<Leases>,
    /// The subscriptions of mounts with watchers.
    pub(crate) watchers: Mutex<Watchers>,
    /// The distances that sessions have reported.
    pub(crate) remotes: Mutex<Remotes>,
    /// Locked after `table`.
    pub(super) flushes: Mutex<FlushReports>,
    /// The recalls that applied commits have not waited for: file, session and event. Locked before `table`.
    pub(super) unawaited: Mutex<Vec<(InodeId, SessionId, u64)>>,
    /// The files that sessions report as running programs.
    pub(super) running: broadcast::Sender<InodeId>,
    /// Notified when a change sends recalls, or ends and releases its hold on leases.
    pub change_progress: Notify,
    /// Notified when a session gives up write leases ahead of its acknowledgements.
    pub(super) shared_ahead: Notify,
    /// The last deferred change of each session's batch that is on its way into the log.
    pub(crate) proposed_batches: watch::Sender<HashMap<SessionId, u64>>,
    /// Wait queues for write leases, and for reads of files with competing writers.
    pub claim_queues: ClaimQueues,
    /// Wait queues for file locks. Locked before the tables, never after.
    pub wait_queues: Mutex<WaitQueues>,
    /// Each quota or policy change in progress holds a clone. No directory gets a write lease
    /// meanwhile.
    pub rule_changes: Arc<()>,
    /// Held while a session's dormancy is logged, so that the log and the table agree on the order.
    pub dormancy: tokio::sync::Mutex<()>,
    pub(crate) spans: Spans,
}

derefs_to_leadership!(Sessions);

impl Sessions {
    /// Reads the rows that [`Sessions::inherit`] will need.
    pub(crate) fn load(reader: &Reader) -> Result<(), FsError> {
        for (session, row) in reader.sessions(SessionId(0), usize::MAX)? {
            if !row.ended {
                reader.load_inodes(deferring(reader, session)?)?;
            }
        }
        Ok(())
    }

    /// Inherits the live sessions of earlier epochs from the tables.
    pub(crate) fn inherit(leadership: &Arc<Leadership>) -> Result<Sessions, FsError> {
        let (reader, epoch, now) = (&leadership.reader, leadership.ids.epoch(), leadership.now());
        let mut table = SessionTable::of(epoch, leadership.timing());
        let mut leases = Leases::of(epoch);
        let followed_at = leadership.host.group.followed_at.lock().take();
        let rows = reader.sessions(SessionId(0), usize::MAX)?;
        for (session, row) in rows.iter().filter(|(_, row)| !row.ended) {
            table.keep(*session, now);
            if row.has_short_leases {
                table.shorten_leases(*session);
                table.backdate(*session, now.saturating_sub(followed_at.unwrap_or(now)));
            }
            if dfs_meta::namespace::outbox::is_lapsed(&reader.view_tables(), *session)? {
                table.note_lapse(*session);
            }
            if row.dormant {
                table.suspend(*session, now);
            }
            if row.ids.is_some() {
                restore_write_leases(reader, &mut leases, *session, now)?;
            }
        }
        Ok(Sessions {
            leadership: Arc::clone(leadership),
            table: Mutex::new(table),
            leases: Mutex::new(leases),
            watchers: Mutex::default(),
            remotes: Mutex::default(),
            flushes: Mutex::default(),
            unawaited: Mutex::default(),
            running: broadcast::Sender::new(REPORTS_MAX),
            change_progress: Notify::new(),
            shared_ahead: Notify::new(),
            proposed_batches: watch::Sender::default(),
            claim_queues: ClaimQueues::default(),
            wait_queues: Mutex::default(),
            rule_changes: Arc::default(),
            dormancy: tokio::sync::Mutex::default(),
            spans: Spans::default(),
        })
    }

    /// Grants a session read leases on these inodes, if possible. File data is covered too if the
    /// session passes `heard`, the last event that it has processed.
    pub fn grant_read_leases(
        &self,
        session: SessionId,
        inodes: impl IntoIterator<Item = InodeId>,
        heard: Option<u64>,
    ) -> ReadLease {
        let now = self.now();
        self.leases.lock().grant(session, inodes, heard, now)
    }

    /// Ends a session that has expired or can no longer be served. Its recalls wait until the end
    /// is applied, because the next leader would otherwise accept its deferred changes (M7).
    pub async fn end_session(&self, session: SessionId) -> Result<(), FsError> {
        self.table.lock().begin_end(session);
        let _replayed = match self.replayed_soon(session).await {
            // The session stays refused, and a later tick ends it. A former leader has no ticks, and its
            // requests must stop waiting for the session.
            Err(stuck) if !self.term.ended.is_cancelled() => return Err(stuck),
            replayed => replayed,
        };
        let ended = self.act(Act::EndSession { session }).await.map(drop);
        self.table.lock().end(session);
        self.wait_queues.lock().end(session);
        ended
    }

    /// Ends the dormancy of a session that has renewed.
    pub async fn resume_session(&self, session: SessionId) -> Result<(), FsError> {
        let is_suspended = || self.table.lock().is_suspended(session);
        if !is_suspended() {
            return Ok(());
        }
        let _in_order = self.dormancy.lock().await;
        if is_suspended() {
            self.act(Act::Dormant(session, false)).await?;
            self.table.lock().resume(session);
            tracing::info!(%session, "dormant session resumed");
        }
        Ok(())
    }

    /// Ends the write leases of a session's earlier process, unless they protect its unsent changes.
    pub(crate) fn note_reset(&self, session: SessionId) -> Result<(), FsError> {
        if dfs_meta::snapshots::late_pins::has(&self.reader.view_tables(), session)? {
            return Ok(());
        }
        let open = self.reader.opens(session, InodeId(0), usize::MAX)?;
        self.leases.lock().closed(session, &open);
        Ok(())
    }

    /// Whether an earlier process of this session wrote the block.
    pub(crate) fn has_abandoned(
        &self,
        session: SessionId,
        block: BlockId,
    ) -> Result<bool, FsError> {
        let last = self.reader.view_tables().row::<AbandonedRow>(session)?;
        Ok(last.is_some_and(|last| block <= last.0))
    }

    /// Whether a session caches nothing from earlier epochs.
    pub fn has_confirmed(&self, session: SessionId) -> bool {
        self.table.lock().is_confirmed(session) != Some(false)
    }
}

/// Restores the write leases under which a session may still hold deferred changes. Other sessions
/// then recall them as usual, and a silent holder lapses (W2).
fn restore_write_leases(
    reader: &Reader,
    leases: &mut Leases,
    session: SessionId,
    now: Duration,
) -> Result<(), FsError> {
    let view = reader.view_tables();
    for inode in deferring(reader, session)? {
        // Another session's open has recalled the lease. That session may have to commit first.
        if view
            .row::<InodeRow>(inode)?
            .is_some_and(|row| row.opens == 1)
        {
            leases.claim_new(session, inode, now);
        }
    }
    Ok(())
}

/// The open inodes whose changes a session may defer.
fn deferring(reader: &Reader, session: SessionId) -> Result<Vec<InodeId>, FsError> {
    let (view, mut deferring) = (reader.view_tables(), Vec::new());
    view.each(
        all::opens(session).prefix(),
        Direction::Up,
        |key, row: OpenRow| {
            if let (Key::Open { inode, .. }, true) = (key, row.deferring) {
                deferring.push(inode);
            }
            ControlFlow::Continue(())
        },
    )?;
    Ok(deferring)
}
