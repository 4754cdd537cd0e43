//! Orders a request after the changes that the client has acknowledged but not applied, or beside a stalled
//! backlog (W3).
//!
//! A change follows the entries of the backlog that it concerns. Only a removal goes first if they are
//! stalled, because they may need its space.

use super::Master;
use crate::{
    error::Error,
    link::{session::Session, waits::Wait},
    outbox::{Backlog, modified_by},
};
use dfs_proto::{
    attr::{Attr, FileKind},
    change::Change,
    error::FsError,
    id::InodeId,
    name::Name,
    service::MasterClient,
};
use futures::future::BoxFuture;
use std::{sync::atomic::Ordering, time::Duration};
use tokio::{sync::MutexGuard, time::timeout};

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
        match timeout(after, applied).await {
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

    async fn wait_for_backlog(&self, done: impl Future<Output = ()>) -> Result<(), Error> {
        if !self.backlog.is_pending() {
            return Ok(());
        }
        let (what, after) = (
            "the delivery of earlier changes",
            self.settings.operation_timeout,
        );
        let _row = self.waits.write(Wait::Master { what, why: None });
        let cleared = timeout(after, done).await;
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

/// Holds up the delivery during a removal. Has the inodes as they were before it.
type Passage<'a> = (MutexGuard<'a, ()>, Vec<Attr>);

impl Master {
    /// The attributes of an inode, without unapplied changes.
    pub(crate) async fn applied_attr(&self, inode: InodeId) -> Result<Attr, Error> {
        let getattr = |client: MasterClient, context, session| async move {
            client.getattr(context, session, inode).await
        };
        Ok(self.ask("attributes", None, getattr).await?.answer)
    }

    /// The inode under a name, without unapplied changes.
    pub(crate) async fn applied_entry(
        &self,
        parent: InodeId,
        name: &Name,
    ) -> Result<Option<Attr>, Error> {
        let lookup = |client: MasterClient, context, session| async move {
            client.lookup(context, session, parent, name.clone()).await
        };
        Ok(self.ask("a lookup", None, lookup).await?.answer)
    }

    /// Waits until a change may be sent. The future is boxed, because its queries may open a session.
    pub(super) fn follow_with<'a>(
        &'a self,
        change: &'a Change,
    ) -> BoxFuture<'a, Result<Option<Passage<'a>>, Error>> {
        Box::pin(async move {
            if let Change::Unlink { parent, name }
            | Change::Rmdir { parent, name }
            | Change::Remove { parent, name, .. } = change
            {
                return self.pass(*parent, name).await;
            }
            self.follow_backlog(&modified_by(change)).await?;
            for attr in self.moved_by(change).await? {
                self.wait_for_backlog(self.backlog.until(|backlog| !backlog.is_interrupted()))
                    .await?;
                self.follow_backlog(&[attr.inode]).await?;
                if attr.kind == FileKind::Directory && self.backlog.may_lie_below(attr.inode) {
                    self.follow_backlog(&Vec::from_iter(self.backlog.blocked()))
                        .await?;
                }
            }
            Ok(None)
        })
    }

    /// The inodes whose place or rights a change alters, if there is a backlog.
    async fn moved_by(&self, change: &Change) -> Result<Vec<Attr>, Error> {
        let mut moved = Vec::new();
        match change {
            _ if !self.backlog.is_pending() => {}
            Change::Rename { .. } => {
                for (parent, name) in change.names() {
                    moved.extend(self.applied_entry(parent, name).await?);
                }
            }
            Change::SetAttr { set, .. } if set.mode.is_none() && set.uid.or(set.gid).is_none() => {}
            Change::SetAttr { inode, .. }
            | Change::SetXattr { inode, .. }
            | Change::RemoveXattr { inode, .. } => moved.push(self.applied_attr(*inode).await?),
            _ => {}
        }
        Ok(moved)
    }

    async fn pass(&self, parent: InodeId, name: &Name) -> Result<Option<Passage<'_>>, Error> {
        self.follow_unless_shown(parent, Some(name)).await?;
        if !self.backlog.is_pending() {
            return Ok(None);
        }
        let Some(target) = self.applied_entry(parent, name).await? else {
            return Ok(None);
        };
        self.follow_unless_shown(target.inode, None).await?;
        // The entries may need the directory, or give the file another name.
        if target.kind == FileKind::Directory || self.backlog.moves(target.inode) {
            self.follow_backlog(&[target.inode]).await?;
        }
        if !self.backlog.affects(parent) && !self.backlog.affects(target.inode) {
            return Ok(None);
        }
        let after = self.settings.operation_timeout;
        let Ok(sending) = timeout(after, self.backlog.sending.lock()).await else {
            return Err(self.timed_out("a removal", after, "late changes are on their way"));
        };
        let mut before = vec![self.applied_attr(parent).await?];
        before.extend(self.applied_entry(parent, name).await?);
        Ok(Some((sending, before)))
    }
}
