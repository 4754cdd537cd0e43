//! Waits that order a request after the changes which the client has acknowledged but not applied.

use super::Master;
use crate::{
    error::Error,
    link::{session::Session, waits::Wait},
    outbox::Backlog,
};
use dfs_proto::{error::FsError, id::InodeId, name::Name};
use std::{sync::atomic::Ordering, time::Duration};

/// The query behind a read of pages.
pub(super) const VIEW: &str = "a view of a file";
/// The queries behind paths and `ls -l`. Their callers add the changes of a stalled backlog.
const OF_PATHS: [&str; 7] = [
    "attributes",
    "a parent",
    "an access-control list",
    "a lookup",
    "an extended attribute",
    "extended attributes",
    "the target of a link",
];

impl Master {
    /// Makes all unsent changes late ones, and voids the caches.
    pub(crate) fn interrupt(&self, session: &Session) {
        self.interrupt_with(session, || {});
    }

    pub(super) fn interrupt_with(&self, session: &Session, then: impl FnOnce()) {
        session
            .window
            .interrupt((&self.backlog, session.id), |last| {
                self.lease.forget_all();
                self.lease.abandon(last);
                then();
            });
    }

    /// Notes the refusal of a request that was sent after the fence of this round.
    pub(super) fn note_refusal(&self, session: &Session, round: u64, refusal: &FsError) {
        if *refusal == FsError::Lapsed && round == self.backlog.round() {
            tracing::info!(
                "the leases have lapsed; unsent changes will be checked against newer work"
            );
            self.interrupt(session);
        }
    }

    /// Waits until a request that met a lapse can be repeated.
    pub(super) async fn outwait_lapse(&self, session: &Session, round: u64) -> Result<(), Error> {
        self.note_refusal(session, round, &FsError::Lapsed);
        self.wait_for_backlog(self.backlog.until(|backlog| backlog.fenced() > round))
            .await
    }

    /// Like [`Master::follow_backlog`] for a query. The collection of dirty pages waits for reads.
    pub(super) async fn follow_for(&self, what: &str, inodes: &[InodeId]) -> Result<(), Error> {
        // It also waits for a successor's cache holder, which needs the root to attach.
        let is_attaching = (inodes == [InodeId::ROOT] || inodes == [self.top.lock().0])
            && self
                .attached
                .get()
                .is_some_and(|token| !token.is_cancelled());
        match is_attaching
            || what == VIEW && !inodes.iter().any(|inode| self.backlog.affects(*inode))
        {
            true => Ok(()),
            false => match inodes {
                [inode] if OF_PATHS.contains(&what) => self.follow_unless_shown(*inode, None).await,
                _ => self.follow_backlog(inodes).await,
            },
        }
    }

    /// Waits until the master has applied the deferred changes so far, or only those up to the last
    /// one of inode `about`.
    pub(crate) async fn drain(
        &self,
        session: &Session,
        about: Option<InodeId>,
    ) -> Result<(), Error> {
        match session.window.unapplied(about) {
            Some(number) => self.drain_until(session, number).await,
            None => Ok(()),
        }
    }

    /// Waits until the master has applied deferred change `number`.
    pub(crate) async fn drain_until(&self, session: &Session, number: u64) -> Result<(), Error> {
        let (what, after) = ("earlier changes", self.settings.operation_timeout);
        let _row = self.waits.write(Wait::Master { what, why: None });
        let applied = session
            .ended
            .run_until_cancelled(session.window.applied(number));
        match tokio::time::timeout(after, applied).await {
            Ok(applied) => applied
                .filter(|()| !session.ended.is_cancelled())
                .ok_or(Error::SessionLost),
            Err(_) => Err(self.timed_out(what, after, "the master or the minions do not answer")),
        }
    }

    /// Like [`Master::drain`], for the current session. Its end moves the changes to the backlog.
    pub(crate) async fn drain_current(&self) -> Result<(), Error> {
        let Some(session) = self.live_session() else {
            return Ok(());
        };
        match self.drain(&session, None).await {
            Err(Error::SessionLost) => Ok(()),
            drained => drained,
        }
    }

    /// Like [`Master::drain_current`], for the changes that no redo block has.
    pub(crate) async fn drain_volatile(&self) -> Result<(), Error> {
        let Some(session) = self.live_session() else {
            return Ok(());
        };
        let Some(number) = session.window.lock().queue.volatile() else {
            return Ok(());
        };
        match self.drain_until(&session, number).await {
            Err(Error::SessionLost) => Ok(()),
            drained => drained,
        }
    }

    /// Waits until the backlog no longer delays a request about these inodes. Fails if the master refuses
    /// their changes.
    pub(crate) async fn follow_backlog(&self, inodes: &[InodeId]) -> Result<(), Error> {
        let is_concerned = |backlog: &Backlog| inodes.iter().any(|inode| backlog.affects(*inode));
        tokio::select! {
            biased;
            followed = self.wait_for_backlog(self.backlog.until_clear_for(inodes)) => followed,
            error = self.backlog.until_refused(is_concerned) => Err(error),
        }
    }

    /// Like [`Master::follow_backlog`], unless it [shows](Backlog::shows) the inode or its entry `name`.
    pub(crate) async fn follow_unless_shown(
        &self,
        inode: InodeId,
        name: Option<&Name>,
    ) -> Result<(), Error> {
        let inodes = [inode];
        let is_hidden = |backlog: &Backlog| {
            !backlog.is_interrupted() && backlog.affects(inode) && !backlog.shows(inode, name)
        };
        tokio::select! {
            biased;
            followed = self.wait_for_backlog(self.backlog.until_clear_for(&inodes)) => followed,
            () = self.backlog.until(|backlog| backlog.shows(inode, name)) => Ok(()),
            error = self.backlog.until_refused(is_hidden) => Err(error),
        }
    }

    /// Waits until the backlog is empty.
    pub(crate) async fn await_backlog(&self) -> Result<(), Error> {
        self.wait_for_backlog(self.backlog.until(|backlog| !backlog.is_pending()))
            .await
    }

    pub(super) async fn wait_for_backlog(
        &self,
        done: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        if !self.backlog.is_pending() {
            return Ok(());
        }
        let (what, after) = (
            "the delivery of earlier changes",
            self.settings.operation_timeout,
        );
        let _row = self.waits.write(Wait::Master { what, why: None });
        let cleared = tokio::time::timeout(after, done).await;
        cleared.map_err(|_| self.timed_out(what, after, "see `dfs status`"))
    }

    /// Whether a change that is deferred now can be expected to arrive within milliseconds.
    pub(crate) fn expects_delivery(&self, session: &Session, now: Duration) -> bool {
        // Renewals on time always leave more than a third of the lease.
        let is_renewed = self.lease.left(now) > self.lease_term(session) / 4;
        is_renewed
            && session.has_outbox.load(Ordering::Relaxed)
            && self.is_linked.load(Ordering::Relaxed)
            && !self.backlog.is_pending()
    }
}
