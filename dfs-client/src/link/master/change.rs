//! Sends changes and batches to the master, in program order and exactly once.
//!
//! A change reuses its ticket on every retry, so it applies once (N2). A change whose session ended
//! is never sent in another session. A synchronous change follows all deferred ones (W3).

use super::Master;
use crate::{
    error::Error,
    link::{lease::Reply, session::Session, window::modified_by},
};
use dfs_proto::{
    attr::Attr,
    change::{Change, Changed, Logged},
    error::FsError,
    id::InodeId,
    service::MasterClient,
    session::{
        acquire::{Acquired, Acquisition},
        batch::Deferred,
    },
    wire::{ACQUIRE_REVISION, Revised},
};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Maximum delay with which an abandoned change may still apply.
const LATE_CHANGE_MAX: Duration = Duration::from_secs(120);

/// Suspends the lease when a change times out or is cancelled. The change may still apply, and the
/// master sends its author no recall. The client's next session gets one.
struct Unanswered<'a>(&'a Master, &'a Session);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        let Unanswered(master, session) = self;
        if !session.ended.is_cancelled() {
            master
                .lease
                .suspend(master.clock.monotonic() + LATE_CHANGE_MAX);
        }
    }
}

/// Whether a change helps release a lease that other clients may be waiting for.
fn releases_lease(change: &Change) -> bool {
    use Change::{Allocate, Close, Commit, Locks};
    matches!(
        change,
        Allocate { .. } | Close { .. } | Commit { .. } | Locks { .. }
    )
}

/// Whether a change must follow the deferred ones. A batch itself may need changes of blocks.
fn is_ordered(change: &Change) -> bool {
    match change {
        Change::Allocate { .. } | Change::Seal { .. } => false,
        Change::Commit { files, durable, .. } => *durable || !files.is_empty(),
        _ => true,
    }
}

/// Whether a change of names or attributes must follow those in the backlog.
fn changes_names(change: &Change) -> bool {
    matches!(
        change,
        Change::Make { .. }
            | Change::Link { .. }
            | Change::LinkUnnamed { .. }
            | Change::Unlink { .. }
            | Change::Rmdir { .. }
            | Change::Remove { .. }
            | Change::Rename { .. }
            | Change::SetAttr { .. }
            | Change::SetXattr { .. }
            | Change::RemoveXattr { .. }
    )
}

/// Whether an fsync of the inodes in a change's reply must cover it.
fn modifies(change: &Change) -> bool {
    use Change::{CloneRange, Commit, Fallocate, Open};
    changes_names(change)
        || matches!(
            change,
            Commit { .. } | Fallocate { .. } | CloneRange { .. } | Open { truncate: true, .. }
        )
}

impl Master {
    /// Makes a change in `session`, once.
    pub(crate) async fn change(
        &self,
        session: &Session,
        change: Change,
    ) -> Result<Reply<Changed>, Error> {
        let exclusion = session.window.exclude(&change);
        if is_ordered(&change) {
            self.drain(session, None).await?;
        }
        if self.backlog.is_pending() && changes_names(&change) {
            self.follow_backlog(&modified_by(&change)).await?;
        }
        let (stamp, after) = (self.lease.stamp(), self.settings.operation_timeout);
        let Ok(taken) = timeout(after, session.tickets.take(releases_lease(&change))).await else {
            return Err(self.timed_out("a slot for another change", after, "too many unanswered"));
        };
        let send = |Revised { client, revision }: Revised<MasterClient>, context| {
            let (ticket, change) = (taken.ticket(), change.for_revision(revision));
            async move { client.change(context, ticket, change).await }
        };
        let unanswered = Unanswered(self, session);
        let answer = self.until_answered("a change", Some(session), send).await;
        if !matches!(answer, Err(Error::TimedOut { .. })) {
            std::mem::forget(unanswered);
        }
        let reply = self.outcome(session, answer, stamp)?;
        if modifies(&change) {
            let (index, now) = (reply.source.index, self.clock.monotonic());
            self.lost.note_applied(index, reply.answer.attrs(), now);
        }
        exclusion.end(&reply.answer, reply.source.index);
        Ok(reply)
    }

    /// Applies the deferred changes up to number `last`. They are acknowledged, so this retries until the session ends.
    pub(crate) async fn batch(
        &self,
        session: &Session,
        (changes, last): (Vec<Deferred>, u64),
    ) -> Result<Reply<Vec<Attr>>, Error> {
        let stamp = self.lease.stamp();
        let taken = session.tickets.take(true).await;
        let sequence = taken.ticket().sequence;
        let _in_flight = self
            .journal
            .write(&crate::record::Record::Batch { sequence, last });
        let send = |Revised { client, revision }: Revised<MasterClient>, context| {
            let revised = changes.iter().map(|deferred| Deferred {
                change: deferred.change.for_revision(revision),
                ..*deferred
            });
            let (ticket, changes) = (taken.ticket(), revised.collect());
            async move { client.batch(context, ticket, changes).await }
        };
        loop {
            match self.until_answered("a batch", Some(session), &send).await {
                Err(error @ Error::TimedOut { .. }) => {
                    tracing::warn!("deferred changes cannot be sent; retrying: {error}");
                }
                answer => {
                    let reply = self.outcome(session, answer, stamp)?;
                    let (index, now) = (reply.source.index, self.clock.monotonic());
                    self.lost.note_applied(index, &reply.answer, now);
                    session.window.lock().queue.drop_records(last);
                    return Ok(reply);
                }
            }
        }
    }

    /// Requests an acquisition. Only the reply names the opened inodes, so this retries until the
    /// session ends.
    pub(crate) async fn acquire(
        &self,
        session: &Session,
        request: &Acquisition,
    ) -> Result<Reply<Vec<Acquired>>, Error> {
        let stamp = self.lease.stamp();
        let taken = session.tickets.take(false).await;
        let send = |Revised { client, revision }: Revised<MasterClient>, context| {
            let (ticket, request) = (taken.ticket(), request.clone());
            async move {
                match revision {
                    ACQUIRE_REVISION.. => client.acquire(context, ticket, request).await,
                    _ => Ok(Err(FsError::NotPermitted)),
                }
            }
        };
        loop {
            match self.until_answered("leases", Some(session), &send).await {
                Err(Error::TimedOut { .. }) => {}
                answer => return self.outcome(session, answer, stamp),
            }
        }
    }

    /// Makes the acknowledged changes durable, after the backlog's changes of `inodes`.
    pub(crate) async fn sync_names(&self, inodes: &[InodeId]) -> Result<(), Error> {
        let until = Instant::now() + self.settings.operation_timeout;
        loop {
            self.drain_current().await?;
            self.follow_backlog(inodes).await?;
            let session = self.session().await?;
            match self.change(&session, Change::Sync).await {
                // The end of a session records its losses, and may have filled the backlog.
                Err(Error::SessionLost) if Instant::now() < until => {}
                synced => return synced.map(|reply| self.note_log_synced(reply.source.index)),
            }
        }
    }

    fn outcome<T>(
        &self,
        session: &Session,
        answer: Result<Logged<T>, Error>,
        stamp: u64,
    ) -> Result<Reply<T>, Error> {
        match answer {
            Ok(answer) => Ok(self.reply(answer, stamp)),
            Err(Error::Refused(FsError::SessionEnded(_) | FsError::AnswerDropped(_))) => {
                self.end(session);
                Err(Error::SessionLost)
            }
            Err(error) => Err(error),
        }
    }
}
