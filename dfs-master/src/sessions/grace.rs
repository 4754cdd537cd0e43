//! The grace period after a master restart, while inherited sessions may still use old leases.
//!
//! A new leader does not know the earlier leases. Each inherited session *confirms* once it has
//! committed its writes and invalidated its cache. A silent session's leases expire after one lease
//! term. Until then changes wait, and so do reads of files that such a session may have written.
//! Those are its open files, which the tables record, because a write lease ends at close at the
//! latest.
//!
//! Such a session lapses if another one writes to its file first. A session without an outbox is
//! marked as *overtaken* on that file instead. Both are logged ahead of the newer write.

use super::{leases::NO_SESSION, state::Sessions, table::PendingSessions};
use dfs_meta::{
    command::Act,
    tables::{
        damage::Damage,
        key::{Key, all},
        rows::OpenRow,
        txn::{Direction, Rows, View as TablesView},
    },
};
use dfs_proto::{
    change::FileCommit,
    error::FsError,
    id::{InodeId, SessionId},
};
use std::{ops::ControlFlow, time::Duration};
use tokio::{sync::watch, time::timeout};

/// The interval between checks of session liveness.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of marks in one log entry.
const MARKS_MAX: usize = 1024;

/// A snapshot of the inherited sessions that have not confirmed.
pub(crate) struct Unconfirmed {
    /// The sessions; empty once all have confirmed or their leases have expired.
    sessions: Vec<SessionId>,
    /// The counts at the time of the snapshot, including the caller's session.
    count: PendingSessions,
    /// The current counts.
    waits: watch::Receiver<PendingSessions>,
    /// The time until the old leases expire.
    left: Duration,
}

impl Unconfirmed {
    /// Whether any of the sessions may have written to one of these inodes.
    pub(super) fn may_have_written(
        &self,
        view: &TablesView,
        inodes: impl IntoIterator<Item = InodeId>,
    ) -> Result<bool, Damage> {
        if self.sessions.is_empty() {
            return Ok(false);
        }
        for inode in inodes {
            for session in &self.sessions {
                if view.has::<OpenRow>((*session, inode))? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The sessions.
    pub(crate) fn sessions(&self) -> &[SessionId] {
        &self.sessions
    }

    /// Excludes a session, which already knows its own writes.
    pub(super) fn beside(mut self, session: SessionId) -> Unconfirmed {
        self.sessions.retain(|one| *one != session);
        self
    }

    /// Retains only the sessions that may still use their caches.
    fn caching(mut self, sessions: &Sessions) -> Unconfirmed {
        let expiry = sessions.since + sessions.timing().shortened().lease_expiry();
        match expiry
            .checked_sub(sessions.now())
            .filter(|left| !left.is_zero())
        {
            Some(left) => self.left = self.left.min(left),
            None if self.sessions.is_empty() => {}
            None => {
                let table = sessions.table.lock();
                self.sessions.retain(|one| !table.has_short_leases(*one));
            }
        }
        self
    }

    /// Retains only the sessions that have not committed. A reply may safely wait for their
    /// commits, whereas an invalidation may itself wait for a reply.
    pub(super) fn uncommitted(mut self, sessions: &Sessions) -> Unconfirmed {
        let session_table = sessions.table.lock();
        self.sessions
            .retain(|one| session_table.is_uncommitted(*one));
        drop(session_table);
        self
    }

    /// Waits until a count changes or the old leases expire.
    pub(crate) async fn changes(mut self) {
        let now = *self.waits.borrow_and_update();
        if now == self.count {
            let _ = timeout(self.left, self.waits.changed()).await;
        }
    }
}

impl Sessions {
    /// Waits until no inherited session may have uncommitted writes to this file.
    pub(crate) async fn wait_for_inherited_writes(&self, inode: InodeId) -> Result<(), FsError> {
        loop {
            let unconfirmed = self.unflushed();
            if !self.may_have_inherited_writes(&unconfirmed, [inode])? {
                return Ok(());
            }
            unconfirmed.changes().await;
        }
    }

    /// Prepares a write by `session` to a file that inherited sessions may hold open.
    ///
    /// Live sessions commit their writes first, even if their old leases have expired. Silent
    /// sessions lapse or are marked instead: their later commit would overwrite newer data.
    pub(crate) async fn overtake(&self, session: SessionId, inode: InodeId) -> Result<(), FsError> {
        if !self.table.lock().is_uncommitted(session) {
            // The session's next writes are the newest, so its own mark is obsolete.
            self.log_overtaken([(session, inode)], false).await?;
        }
        let since = self.now();
        loop {
            let mut waits = self.table.lock().yet();
            if waits.borrow_and_update().commit == 0 {
                return Ok(());
            }
            let others = self.may_commit(session, inode)?;
            let reported = self.flushes.lock().inherited.values().max().copied();
            let until = since.max(reported.unwrap_or(since)) + self.timing().commit_awaited();
            if self.now() >= until || !self.any_lives(&others) {
                let mut opens = Vec::new();
                for other in others {
                    if !self.lapse(other).await? {
                        // The mark in memory takes effect while the log entry is in flight.
                        self.table.lock().overtake(other, inode);
                        opens.push((other, inode));
                    }
                }
                return self.log_overtaken(opens, true).await;
            }
            let _ = timeout(POLL_INTERVAL, waits.changed()).await;
        }
    }

    /// Sets or clears the durable mark of open files. Logs nothing if the rows already agree.
    async fn log_overtaken(
        &self,
        opens: impl IntoIterator<Item = (SessionId, InodeId)>,
        mark: bool,
    ) -> Result<(), FsError> {
        let mut changed = Vec::new();
        for open in opens {
            if self.is_marked(open)? != mark {
                changed.push(open);
            }
        }
        for part in changed.chunks(MARKS_MAX) {
            self.act(Act::Overtaken(part.to_vec(), mark)).await?;
        }
        Ok(())
    }

    fn is_marked(&self, open: (SessionId, InodeId)) -> Result<bool, Damage> {
        let row = self.reader.view_tables().row::<OpenRow>(open)?;
        Ok(row.is_some_and(|row| row.overtaken))
    }

    /// Clears the marks of a session that has reconnected and buffers no older writes.
    pub(crate) async fn clear_overtaken(&self, session: SessionId) -> Result<(), FsError> {
        let mut marked = Vec::new();
        let opens = all::opens(session).prefix();
        self.reader
            .view_tables()
            .each(opens, Direction::Up, |key, row: OpenRow| {
                if let (Key::Open { inode, .. }, true) = (key, row.overtaken) {
                    marked.push((session, inode));
                }
                ControlFlow::Continue(())
            })?;
        self.log_overtaken(marked, false).await
    }

    /// The other inherited sessions that hold the file open and have not committed.
    fn may_commit(&self, session: SessionId, inode: InodeId) -> Result<Vec<SessionId>, FsError> {
        let late = self.table.lock().are_uncommitted();
        let view = self.reader.view_tables();
        let mut others = Vec::new();
        for other in late.into_iter().filter(|other| *other != session) {
            if view.has::<OpenRow>((other, inode))? {
                others.push(other);
            }
        }
        Ok(others)
    }

    fn any_lives(&self, sessions: &[SessionId]) -> bool {
        let (now, session_table) = (self.now(), self.table.lock());
        let silences = sessions
            .iter()
            .filter_map(|one| session_table.silence(*one, now));
        silences
            .min()
            .is_some_and(|silence| silence < self.timing().lease)
    }

    /// Fences a session that commits to a file on which it was overtaken.
    pub(crate) async fn fence_if_overtaken(
        &self,
        session: SessionId,
        files: &[FileCommit],
    ) -> Result<(), FsError> {
        if !self.table.lock().is_uncommitted(session) {
            return Ok(());
        }
        let mut late = false;
        for file in files {
            late |= self.table.lock().is_overtaken(session, file.inode);
            late |= self.is_marked((session, file.inode))?;
        }
        if late {
            tracing::info!(%session, "session's late commit would overwrite newer writes: fenced");
            self.end_session(session).await?;
            return Err(FsError::SessionEnded(session));
        }
        Ok(())
    }

    /// Whether any of the sessions may have written to one of these inodes, by the current tables.
    pub(crate) fn may_have_inherited_writes(
        &self,
        unconfirmed: &Unconfirmed,
        inodes: impl IntoIterator<Item = InodeId>,
    ) -> Result<bool, FsError> {
        if unconfirmed.sessions.is_empty() {
            return Ok(false);
        }
        Ok(unconfirmed.may_have_written(&self.reader.view_tables(), inodes)?)
    }

    /// Returns the inherited sessions that have not confirmed yet.
    pub(crate) fn unconfirmed(&self) -> Unconfirmed {
        let session_table = self.table.lock();
        let waits = session_table.yet();
        let count = *waits.borrow();
        let left = (self.since + self.timing().lease_expiry()).saturating_sub(self.now());
        let mut sessions = match left.is_zero() || count.confirm == 0 {
            true => Vec::new(),
            false => session_table.are_unconfirmed(),
        };
        // The leases of a dormant session expired under the earlier leader.
        sessions.retain(|session| !session_table.is_suspended(*session));
        sessions.retain(|session| session_table.waited(*session) < left);
        let waited = sessions
            .iter()
            .map(|session| session_table.waited(*session))
            .max();
        let left = left - waited.unwrap_or_default();
        Unconfirmed {
            count,
            sessions,
            waits,
            left,
        }
    }

    /// Like [`Sessions::unconfirmed`]. After the grace period, returns the sessions whose commits still
    /// make progress, because a slow link must not hide their writes, and those that await a replay (R3).
    pub(crate) fn unflushed(&self) -> Unconfirmed {
        let mut unconfirmed = self.unconfirmed();
        if unconfirmed.count.commit > 0 {
            let uncommitted = self.table.lock().are_uncommitted();
            for session in uncommitted {
                if !unconfirmed.sessions.contains(&session)
                    && self.lacks_replay(session) != Ok(false)
                {
                    unconfirmed.sessions.push(session);
                    unconfirmed.left = super::redo::POLL_INTERVAL;
                }
            }
            let (now, table, reports) = (self.now(), self.table.lock(), self.flushes.lock());
            for (session, at) in &reports.inherited {
                if now < *at + self.timing().lease
                    && table.is_uncommitted(*session)
                    && !unconfirmed.sessions.contains(session)
                {
                    unconfirmed.sessions.push(*session);
                    unconfirmed.left = POLL_INTERVAL;
                }
            }
        }
        unconfirmed
    }

    /// Waits until no session uses an earlier leader's leases.
    pub(super) async fn everyone_is_confirmed(&self) {
        self.all_are_confirmed_beside(NO_SESSION).await;
    }

    /// Waits until no other session uses an earlier leader's leases. This session knows its own
    /// changes, and may need the reply before it can invalidate.
    pub(super) async fn all_are_confirmed_beside(&self, session: SessionId) {
        loop {
            let unconfirmed = self.unconfirmed().beside(session).caching(self);
            if unconfirmed.sessions.is_empty() {
                return;
            }
            unconfirmed.changes().await;
        }
    }
}
