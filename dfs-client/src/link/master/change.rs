//! Sends changes and batches to the master, in program order and exactly once.
//!
//! A change reuses its ticket on every retry, so it applies once (N2). A change whose session ended
//! is never sent in another session. A synchronous change follows all deferred ones (W3).

use super::{Master, MasterLink};
use crate::{
    call::Call,
    error::Error,
    link::{lease::Reply, session::Session},
};
use dfs_proto::{
    attr::Attr,
    change::{Change, Changed, Logged, Ticket},
    error::FsError,
    id::InodeId,
    service::Taken,
    session::{
        acquire::{Acquired, Acquisition},
        batch::Deferred,
        late::{Late, OutboxChange, SetAside},
        redo::Redo,
    },
    view::View,
};
use futures::future::Either;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tarpc::{client::RpcError, context::Context};
use tokio::time::{Instant, timeout};

/// Maximum delay with which an abandoned change may still apply.
const LATE_CHANGE_MAX: Duration = Duration::from_secs(120);

/// See [`dfs_proto::service::Taken`].
type Opened = Option<Result<Box<Reply<View>>, FsError>>;

/// The further request that comes with a change.
#[derive(Clone, Copy, Debug)]
enum Extra {
    Nothing,
    /// A rename may open this file.
    Open(InodeId),
    /// A create asks to defer the changes of its file, and travels beside the batch before it.
    Deferral,
}

/// The reply to a change, the file that it has opened, and whether it allows deferred changes.
type Answered = (Reply<Changed>, Opened, bool);

/// A timed-out or cancelled change may still apply, and the master never recalls its author's cache.
/// This guard therefore suspends the lease, except in two cases:
///
/// - The session has ended. The master does recall the cache of the client's next session.
/// - A later round has begun. That round fences the request.
struct Unanswered<'a>(&'a Master, &'a Session, u64);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        let Unanswered(master, session, round) = self;
        if !session.ended.is_cancelled() && master.backlog.round() == *round {
            master
                .lease
                .suspend(master.clock.monotonic() + LATE_CHANGE_MAX);
        }
    }
}

/// Whether a change helps release a lease that other clients may be waiting for.
fn releases_lease(change: &Change) -> bool {
    use Change::{Allocate, Close, Commit, Locks, Outbox};
    matches!(
        change,
        Allocate { .. } | Close { .. } | Commit { .. } | Locks { .. } | Outbox(_)
    )
}

/// Whether a change must follow the deferred ones. A batch itself may need changes of blocks.
fn is_ordered(change: &Change) -> bool {
    match change {
        Change::Allocate { .. } | Change::Seal { .. } | Change::Outbox(_) => false,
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

/// Sends a change by the call that fits its further request. `passed` is the last
/// deferred change whose reply a create has not awaited.
async fn send_once(
    (link, context): (MasterLink, Context),
    ticket: Ticket,
    change: &Change,
    (extra, passed): (Extra, Option<u64>),
) -> Result<Result<(Logged<Changed>, Taken, bool), FsError>, RpcError> {
    let change = change.clone();
    Ok(match extra {
        _ if link.is_previous && change.renames_unnamed().is_some() => Err(FsError::Invalid(
            "the master runs the previous release; upgrade it first".to_owned(),
        )),
        Extra::Open(file) => {
            let renamed = link.rename_and_open(context, ticket, change, file).await?;
            renamed.map(|(changed, opened)| (changed, opened, false))
        }
        Extra::Deferral => {
            let made = link
                .create(context, ticket, change, passed.unwrap_or(0))
                .await?;
            made.map(|(changed, may_defer)| (changed, None, may_defer))
        }
        Extra::Nothing => {
            let changed = link.change(context, ticket, change).await?;
            changed.map(|changed| (changed, None, false))
        }
    })
}

impl Master {
    /// Makes a change in `session`, once. A commit of files needs [`Master::change_in`].
    pub(crate) async fn change(
        &self,
        session: &Session,
        change: Change,
    ) -> Result<Reply<Changed>, Error> {
        Ok(self.change_with(session, &change, Extra::Nothing).await?.0)
    }

    /// Like [`Master::change`]. A rename may also open `file`.
    pub(crate) async fn change_and_open(
        &self,
        session: &Session,
        change: Change,
        file: Option<InodeId>,
    ) -> Result<(Reply<Changed>, Opened), Error> {
        let extra = file.map_or(Extra::Nothing, Extra::Open);
        let (reply, opened, _) = self.change_with(session, &change, extra).await?;
        Ok((reply, opened))
    }

    /// Like [`Master::change`] for a new open file. Also returns whether its changes may be deferred.
    pub(crate) async fn create(
        &self,
        session: &Session,
        change: Change,
    ) -> Result<(Reply<Changed>, bool), Error> {
        match self.change_with(session, &change, Extra::Deferral).await {
            // The batch before it was late or refused.
            Err(Error::Refused(FsError::Invalid(_))) => {
                Ok((Box::pin(self.change(session, change)).await?, false))
            }
            made => made.map(|(reply, _, may_defer)| (reply, may_defer)),
        }
    }

    async fn change_with(
        &self,
        session: &Session,
        change: &Change,
        extra: Extra,
    ) -> Result<Answered, Error> {
        loop {
            let round = self.backlog.fenced();
            let send = || self.send_change((session, round), change, extra, releases_lease(change));
            // A close may be waiting for the release.
            let sent = match releases_lease(change) {
                true => Either::Left(send()),
                false => Either::Right(self.after_removals(send)),
            };
            match sent.await {
                Err(Error::Refused(FsError::Lapsed)) => self.outwait_lapse(session, round).await?,
                outcome => return outcome,
            }
            if let Some(file) = self.backlog.unlocked_under(round, change) {
                return Err(Error::HandleLost(file));
            }
        }
    }

    /// Makes a change that relies on the state of a round. Fails with `Lapsed` in a later one.
    pub(crate) async fn change_in(
        &self,
        round: (&Session, u64),
        change: &Change,
    ) -> Result<Reply<Changed>, Error> {
        Ok(self
            .send_change(round, change, Extra::Nothing, releases_lease(change))
            .await?
            .0)
    }

    /// Makes a change that the answer to a recall waits for. Fails with `Lapsed` instead of waiting for a round.
    pub(crate) async fn change_for_recall(
        &self,
        session: &Session,
        change: &Change,
    ) -> Result<Reply<Changed>, Error> {
        let round = (session, self.backlog.fenced());
        Ok(self
            .send_change(round, change, Extra::Nothing, true)
            .await?
            .0)
    }

    async fn send_change(
        &self,
        (session, round): (&Session, u64),
        change: &Change,
        extra: Extra,
        is_awaited: bool,
    ) -> Result<Answered, Error> {
        let exclusion = session.window.exclude(change);
        let passed = match (extra, change) {
            (Extra::Deferral, Change::Make { parent, .. }) => session.window.passable(*parent),
            _ => None,
        };
        if let Some(number) = passed {
            self.until_sent(session, number).await?;
        } else if is_ordered(change) {
            self.drain_for(session, change).await?;
        }
        if let Change::MakeUnnamed { parent, .. } = change {
            // It changes no name, but the backlog may still have to create its directory.
            self.follow_backlog(&[*parent]).await?;
        }
        // The next holder of a lock must see the writes under it (N8).
        let follows = changes_names(change) || matches!(change, Change::Unlock { .. });
        let passage = match follows && self.backlog.is_pending() {
            true => self.follow_with(change).await?,
            false => None,
        };
        if changes_names(change) {
            self.lost.check_program(change)?;
        }
        // A commit sends writes that have returned, so it belongs to no call.
        let is_of_call = modifies(change) && !matches!(change, Change::Commit { .. });
        let (stamp, after) = (self.lease.stamp(), self.settings.operation_timeout);
        let Ok(taken) = timeout(after, session.tickets.take(is_awaited)).await else {
            return Err(self.timed_out("a slot for another change", after, "too many unanswered"));
        };
        if modifies(change) || matches!(change, Change::Lock { .. } | Change::Unlock { .. }) {
            self.check_round(session, round)?;
        }
        if is_of_call {
            Call::note_sent(true)?;
        }
        let send =
            |link, context| send_once((link, context), taken.ticket(), change, (extra, passed));
        let unanswered = Unanswered(self, session, round);
        let mut answer = self.until_answered("a change", Some(session), send).await;
        if !matches!(answer, Err(Error::TimedOut { .. })) || matches!(change, Change::Outbox(_)) {
            std::mem::forget(unanswered);
        }
        if is_of_call && matches!(answer, Err(Error::Refused(_))) {
            Call::note_sent(false)?;
        }
        let opened = answer
            .as_mut()
            .ok()
            .and_then(|(_, opened, _)| opened.take());
        let may_defer = matches!(answer, Ok((_, _, true)));
        let opened = opened.map(|view| view.map(|view| Box::new(self.reply(view, stamp))));
        let reply = self.outcome((session, round), answer.map(|(reply, ..)| reply), stamp)?;
        if modifies(change) {
            let (index, now) = (reply.source.index, self.clock.monotonic());
            self.lost.note_applied(index, reply.answer.attrs(), now);
        }
        if let (Some((_, before)), Changed::Removed { parent, attr }) = (&passage, &reply.answer) {
            for (before, after) in before.iter().zip([parent, attr]) {
                self.backlog.rebase(before, after);
            }
        }
        exclusion.end(&reply.answer, reply.source.index);
        Ok((reply, opened, may_defer))
    }

    /// Waits until deferred change `number` has left for the master, or is in the backlog.
    async fn until_sent(&self, session: &Session, number: u64) -> Result<(), Error> {
        let mut sent = session.window.sent.subscribe();
        tokio::select! {
            biased;
            drained = self.drain_until(session, number) => drained,
            _ = sent.wait_for(|last| *last >= number) => Ok(()),
        }
    }

    /// Waits for the deferred changes. A commit passes those of other files that are about to become late.
    async fn drain_for(&self, session: &Session, change: &Change) -> Result<(), Error> {
        let passes = async {
            let _ = self
                .backlog
                .is_imminent
                .subscribe()
                .wait_for(|is| *is)
                .await;
        };
        tokio::select! {
            biased;
            drained = self.drain(session, None) => drained,
            () = passes, if matches!(change, Change::Commit { durable: false, .. }) => Ok(()),
        }
    }

    /// Checks a request that has its ticket. The master fences the lower tickets of an earlier round.
    fn check_round(&self, session: &Session, round: u64) -> Result<(), Error> {
        match round == self.backlog.round() || session.ended.is_cancelled() {
            true => Ok(()),
            false => Err(FsError::Lapsed.into()),
        }
    }

    /// Asks the master to accept the session's late changes, and to take only the locks of contested files.
    pub(crate) async fn open_outbox(&self, session: &Session) {
        if session.read_only || session.has_outbox.load(Ordering::Relaxed) {
            return;
        }
        let open = Change::Outbox(OutboxChange::OpenWithLocks);
        if let Ok(reply) = self.change(session, open).await {
            session.has_outbox.store(true, Ordering::Relaxed);
            if matches!(reply.answer, Changed::Held(_)) {
                // A predecessor has not noted its lost locks.
                self.interrupt(session);
            }
        }
    }

    /// Delivers late changes. Cancel-safe.
    pub(crate) async fn late(
        &self,
        session: &Session,
        late: &Late,
    ) -> Result<Option<SetAside>, Error> {
        let send = |link: MasterLink, context| async move {
            link.late(context, session.id, late.clone()).await
        };
        let answer = self
            .until_answered("late changes", Some(session), send)
            .await;
        if let Err(Error::Refused(FsError::SessionEnded(_))) = answer {
            self.end(session);
        }
        answer
    }

    /// Applies the deferred changes of a round. They are acknowledged, so this retries until the session ends.
    pub(crate) async fn batch(
        &self,
        (session, round): (&Session, u64),
        changes: Vec<Deferred>,
    ) -> Result<Reply<Vec<Attr>>, Error> {
        let stamp = self.lease.stamp();
        let taken = session.tickets.take(true).await;
        self.check_round(session, round)?;
        let send = |link: MasterLink, context| {
            let (ticket, changes) = (taken.ticket(), changes.clone());
            async move { link.batch(context, ticket, changes).await }
        };
        loop {
            match self.until_answered("a batch", Some(session), &send).await {
                Err(error @ Error::TimedOut { .. }) => {
                    tracing::warn!("deferred changes cannot be sent; retrying: {error}");
                }
                answer => {
                    let is_redo =
                        |one: &Deferred| matches!(one.change, Change::Redo(_) | Change::Outbox(_));
                    let reply = match answer {
                        Ok(logged) if changes.iter().all(is_redo) => {
                            self.repeatable_reply(logged, stamp)
                        }
                        answer => self.outcome((session, round), answer, stamp)?,
                    };
                    let (index, now) = (reply.source.index, self.clock.monotonic());
                    self.lost.note_applied(index, &reply.answer, now);

                    return Ok(reply);
                }
            }
        }
    }

    /// Begins or ends a span. The outcome must be known, so this retries until the session ends.
    pub(crate) async fn redo(&self, session: &Session, step: Redo) -> Result<(), Error> {
        let (change, stamp, round) = (
            Change::Redo(step),
            self.lease.stamp(),
            self.backlog.fenced(),
        );
        let taken = session.tickets.take(true).await;
        let send = |link: MasterLink, context| {
            let (ticket, change) = (taken.ticket(), change.clone());
            async move {
                match link.is_previous {
                    true => Ok(Err(FsError::NotPermitted)),
                    false => link.change(context, ticket, change).await,
                }
            }
        };
        loop {
            match self
                .until_answered("a redo block", Some(session), &send)
                .await
            {
                Err(Error::TimedOut { .. }) => {}
                answer => return self.outcome((session, round), answer, stamp).map(drop),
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
        let round = self.backlog.fenced();
        let taken = session.tickets.take(false).await;
        let send = |link: MasterLink, context| {
            let (ticket, request) = (taken.ticket(), request.clone());
            async move { link.acquire(context, ticket, request).await }
        };
        loop {
            match self.until_answered("leases", Some(session), &send).await {
                Err(Error::TimedOut { .. }) => {}
                answer => return self.outcome((session, round), answer, stamp),
            }
        }
    }

    /// Opens files together, and returns those that the master has opened.
    pub(crate) async fn hold(
        &self,
        session: &Session,
        inodes: &[InodeId],
    ) -> Result<Vec<InodeId>, Error> {
        let (stamp, round) = (self.lease.stamp(), self.backlog.fenced());
        let taken = session.tickets.take(false).await;
        let send = |link: MasterLink, context| {
            let (ticket, inodes) = (taken.ticket(), inodes.to_vec());
            async move { link.hold(context, ticket, inodes).await }
        };
        let answer = self.until_answered("opens", Some(session), send).await;
        Ok(self.outcome((session, round), answer, stamp)?.answer)
    }

    /// Whether the synced log has all that this client has changed or seen.
    pub(crate) fn is_all_synced(&self) -> bool {
        // In this order, because a change leaves the window for the backlog or with its reply.
        self.live_session()
            .is_some_and(|session| session.window.unapplied(None).is_none())
            && !self.backlog.is_pending()
            && self.lost.are_all_synced()
            && self.seen_index.load(Ordering::Acquire) <= self.synced_index()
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
        (session, round): (&Session, u64),
        answer: Result<Logged<T>, Error>,
        stamp: u64,
    ) -> Result<Reply<T>, Error> {
        match answer {
            Ok(answer) => Ok(self.reply(answer, stamp)),
            Err(Error::Refused(FsError::SessionEnded(_) | FsError::AnswerDropped(_))) => {
                self.end(session);
                Err(Error::SessionLost)
            }
            Err(Error::Refused(refusal)) => {
                self.note_refusal(session, round, &refusal);
                Err(refusal.into())
            }
            Err(error) => Err(error),
        }
    }
}
