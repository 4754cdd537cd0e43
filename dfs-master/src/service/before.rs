//! Under a new leader: what sessions from before may still keep, and have written.
//!
//! An earlier leader's leases are not known. A session from before says when it has forgotten what
//! it kept and committed what it wrote; who does not say so may not use what it keeps any more when a
//! lease has lasted without a renewal. Until then nothing changes, and nobody is told what such a
//! session may have written: that is in files that it holds open, because a write lease ends with the
//! close at the latest. What is open is in the tables.
//!
//! A file is *overtaken* when another session writes to it before such a session has committed. The
//! mark is logged ahead of the newer write, so it survives every restart that the write survives.

use crate::{
    engine::{command::Act, leader::Leader},
    lease::{LEASE_TERM, NOBODY, Yet},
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

/// Clocks of two machines may differ by so much in the time that a lease lasts.
const SLACK: Duration = Duration::from_millis(500);

/// How long who lives may take to commit what it had written: clients give it up earlier.
const COMMIT_MAX: Duration = Duration::from_secs(30);

/// Until it is looked again who lives.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Maximum number of marks in one log entry.
const MARKS_MAX: usize = 1024;

/// Sessions from before that have yet to say what they have forgotten and committed.
pub(super) struct Before {
    /// In the moment that this is of; none if all have, or none can use a lease any more.
    sessions: Vec<SessionId>,
    /// How many they were, who asks among them.
    count: Yet,
    /// How many.
    waits: watch::Receiver<Yet>,
    /// For so long they may use what they keep.
    left: Duration,
}

impl Before {
    /// Whether one of them may have written to one of these.
    pub(super) fn may_have_written(
        &self,
        view: &TablesView<'_>,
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

    /// Which.
    pub(super) fn sessions(&self) -> &[SessionId] {
        &self.sessions
    }

    /// Who are left beside this one, which knows what it wrote itself.
    pub(super) fn beside(mut self, session: SessionId) -> Before {
        self.sessions.retain(|one| *one != session);
        self
    }

    /// Who are left of them that have not even committed what they wrote: for whom others may wait to be
    /// answered, because forgetting can wait for an answer.
    pub(super) fn uncommitted(mut self, leader: &Leader) -> Before {
        let session_table = leader.session_table.lock();
        self.sessions.retain(|one| session_table.is_uncommitted(*one));
        drop(session_table);
        self
    }

    /// Waits until there is one less, or none that matters.
    pub(super) async fn changes(mut self) {
        let now = *self.waits.borrow_and_update();
        if now == self.count {
            let _ = timeout(self.left, self.waits.changed()).await;
        }
    }
}

impl Leader {
    /// Waits until no session from before may have written to this file.
    pub(super) async fn wait_until_shared_since_before(
        &self,
        inode: InodeId,
    ) -> Result<(), FsError> {
        loop {
            let before = self.before();
            if !self.was_written_before(&before, [inode])? {
                return Ok(());
            }
            before.changes().await;
        }
    }

    /// Others are about to write to a file. Sessions from before that have it open, and live, commit what they
    /// have written to it first, however long ago a lease of an earlier leader ended; who is silent is not
    /// waited for, and must not commit it later: it would go over what is newer.
    pub(super) async fn overtake(&self, session: SessionId, inode: InodeId) -> Result<(), FsError> {
        if !self.session_table.lock().is_uncommitted(session) {
            // The session's next writes are the newest, so its own mark is obsolete.
            self.log_overtaken([(session, inode)], false).await?;
        }
        let until = self.now() + COMMIT_MAX;
        loop {
            let mut waits = self.session_table.lock().yet();
            if waits.borrow_and_update().commit == 0 {
                return Ok(());
            }
            let others = self.may_commit(session, inode)?;
            if self.now() >= until || !self.any_lives(&others) {
                // The mark in memory takes effect while the log entry is in flight.
                for other in &others {
                    self.session_table.lock().overtake(*other, inode);
                }
                let opens = others.into_iter().map(|other| (other, inode));
                return self.log_overtaken(opens, true).await;
            }
            let _ = timeout(LOOK_AGAIN, waits.changed()).await;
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
    pub(super) async fn clear_overtaken(&self, session: SessionId) -> Result<(), FsError> {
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

    /// Sessions from before that have a file open, and have yet to commit what they wrote.
    fn may_commit(&self, session: SessionId, inode: InodeId) -> Result<Vec<SessionId>, FsError> {
        let late = self.session_table.lock().are_uncommitted();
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
        let (now, session_table) = (self.now(), self.session_table.lock());
        let silences = sessions.iter().filter_map(|one| session_table.silence(*one, now));
        silences.min().is_some_and(|silence| silence < LEASE_TERM)
    }

    /// Ends a session that commits what others have overtaken.
    pub(super) async fn fence_if_overtaken(
        &self,
        session: SessionId,
        files: &[FileCommit],
    ) -> Result<(), FsError> {
        if !self.session_table.lock().is_uncommitted(session) {
            return Ok(());
        }
        let mut late = false;
        for file in files {
            late |= self.session_table.lock().is_overtaken(session, file.inode);
            late |= self.is_marked((session, file.inode))?;
        }
        if late {
            tracing::info!(%session, "session commits what others have written to since it was silent: fenced");
            self.end_session(session).await?;
            return Err(FsError::SessionEnded(session));
        }
        Ok(())
    }

    /// Whether one of them may have written to one of these, as of now.
    pub(super) fn was_written_before(
        &self,
        before: &Before,
        inodes: impl IntoIterator<Item = InodeId>,
    ) -> Result<bool, FsError> {
        if before.sessions.is_empty() {
            return Ok(false);
        }
        Ok(before.may_have_written(&self.reader.view_tables(), inodes)?)
    }

    /// Who is left of them now.
    pub(super) fn before(&self) -> Before {
        let session_table = self.session_table.lock();
        let waits = session_table.yet();
        let count = *waits.borrow();
        let left = (self.since + LEASE_TERM + SLACK).saturating_sub(self.now());
        let sessions = match left.is_zero() || count.confirm == 0 {
            true => Vec::new(),
            false => session_table.are_unconfirmed(),
        };
        Before {
            count,
            sessions,
            waits,
            left,
        }
    }

    /// Waits until nobody uses what an earlier leader leased.
    pub(super) async fn everyone_is_confirmed(&self) {
        self.all_are_confirmed_beside(NOBODY).await;
    }

    /// Waits until nobody but this session does. What it keeps itself it knows to be changed by it, and it
    /// may have to be answered in order to forget.
    pub(super) async fn all_are_confirmed_beside(&self, session: SessionId) {
        loop {
            let before = self.before().beside(session);
            if before.sessions.is_empty() {
                return;
            }
            before.changes().await;
        }
    }
}
