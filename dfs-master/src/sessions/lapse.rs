//! Takes the leases of a silent session without ending it (W8).
//!
//! The lapse is logged before another session passes those leases. The session retains its open
//! files, and sends its unsent changes as late ones. It loses only the locks of contested files.

use super::state::Sessions;
use dfs_meta::{
    command::{Act, LateChange},
    namespace::outbox,
    tables::{
        rows::{LockedRow, OpenRow, OutboxRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    session::Event,
};
use std::time::Duration;
use tokio::time::timeout;

impl Sessions {
    /// Refuses a lapsed session, whose client must first learn that its caches are void.
    pub(crate) fn check_lapse(&self, session: SessionId) -> Result<(), FsError> {
        let may_have_lapsed = self.table.lock().may_have_lapsed(session);
        match may_have_lapsed && outbox::is_lapsed(&self.reader.view_tables(), session)? {
            true => Err(FsError::Lapsed),
            false => Ok(()),
        }
    }

    /// Returns false for a session without an outbox, which cannot lapse.
    pub(super) async fn lapse(&self, session: SessionId) -> Result<bool, FsError> {
        let _replayed = self.replayed(session).await?;
        let row = self.reader.view_tables().row::<OutboxRow>(session)?;
        let Some(row) = row.filter(|row| row.ended.is_none()) else {
            return Ok(false);
        };
        self.table.lock().note_lapse(session);
        if !row.is_lapsed {
            tracing::info!(%session, "session did not answer a recall: its leases lapse");
            self.act(Act::Late(session, LateChange::Lapse)).await?;
        }
        self.table.lock().note_voided(session);
        Ok(true)
    }

    /// Lapses a silent session and takes its locks on a file. Returns false if its client could not
    /// learn of that, so that the session must end.
    pub(super) async fn take_locks(
        &self,
        session: SessionId,
        file: InodeId,
    ) -> Result<bool, FsError> {
        if !self
            .reader
            .view_tables()
            .has::<LockedRow>((session, file))?
        {
            return Ok(true);
        }
        if !outbox::can_lose_locks(&self.reader.view_tables(), session)? {
            return Ok(false);
        }
        let _replayed = self.replayed(session).await?;
        tracing::info!(%session, %file, "a silent session loses its locks on a contested file");
        self.table.lock().note_lapse(session);
        self.act(Act::Late(session, LateChange::TakeLocks(file)))
            .await?;
        self.wait_queues.lock().wake(file);
        let mut table = self.table.lock();
        table.note_voided(session);
        // The event ends the poll of a client that has just returned.
        table.send_event(session, Event::LockContended(file));
        Ok(true)
    }

    /// Whether a session is alive. Returns once it has processed an event about `volume`, or has been silent for
    /// the time of a takeover. A renewal alone is no proof, because the end of a pending poll counts as one.
    pub(crate) async fn answers(&self, session: SessionId, volume: InodeId) -> bool {
        let event = Event::LockContended(volume);
        let Some(number) = self.table.lock().send_event(session, event) else {
            return false;
        };
        let (timing, asked) = (self.timing(), self.now());
        loop {
            let (silence, heard) = {
                let table = self.table.lock();
                (
                    table.silence(session, self.now()),
                    table.watch_heard(session),
                )
            };
            let (Some(silence), Some(mut heard)) = (silence, heard) else {
                return false;
            };
            // A session that renews for so long is busy with an earlier recall.
            if *heard.borrow_and_update() >= number
                || self.now() > asked + timing.lease + timing.takeover()
            {
                return true;
            }
            match timing.takeover().saturating_sub(silence) {
                Duration::ZERO => return false,
                left => drop(timeout(left, heard.changed()).await),
            }
        }
    }

    /// Whether the log has an open of one of these files.
    pub(super) fn holds_any(&self, session: SessionId, files: &[InodeId]) -> bool {
        let view = self.reader.view_tables();
        (files.iter()).any(|file| view.has::<OpenRow>((session, *file)).unwrap_or(true))
    }

    /// Waits for the other holders of these files that still answer `ForgetAll`, as for any recall. Many
    /// mapped pages take longer than a lease term, and a lapse would set them aside.
    pub(super) async fn await_inherited_holders(&self, session: SessionId, files: &[InodeId]) {
        let absent = self.table.lock().absent();
        for other in absent {
            let number = self.table.lock().forgets_at(other);
            if other != session && self.holds_any(other, files) {
                self.wait_until_heard(other, number).await;
            }
        }
    }

    /// Lapses those of the `absent` sessions that hold one of these files open, before its content
    /// changes. Their kernels may have dirty pages of a mapping, which no write lease covers.
    pub(super) async fn lapse_holders(&self, absent: &[SessionId], files: &[InodeId]) {
        for &session in absent {
            if self.holds_any(session, files) && self.lapse(session).await.is_err() {
                self.fence(session).await;
            }
        }
    }

    /// Ends a session that has not answered a recall.
    pub(super) async fn fence(&self, session: SessionId) {
        tracing::info!(%session, "session did not answer a write lease recall: fenced");
        if let Err(error) = self.end_session(session).await {
            tracing::warn!(%session, "session could not be fenced: {error}");
            // The caller tries again, and must not spin beside a stuck replay.
            drop(self.replayed(session).await);
        }
    }
}
