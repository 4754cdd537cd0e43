//! Records the session in the journal, and continues the session of an earlier process.

use super::{Master, MasterLink};
use crate::{
    error::Error,
    link::{lease::Reply, session::Session, tickets::Tickets},
    outbox::Window,
    record::SessionRecord,
};
use dfs_proto::{
    id::{COUNTER_BITS, InodeId, SessionId},
    session::Holdings,
    timing::Timing,
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

impl Master {
    pub(super) fn renew_lease(&self, session: &Session, sent: Duration) {
        let term = self.lease_term(session);
        self.record(session, |record| {
            record.cached_until = record.cached_until.max(sent + term)
        });
        self.lease.renew(sent, term, self.clock.monotonic());
    }

    /// Replaces the session's record, unless the journal has a later session.
    pub(crate) fn record(&self, session: &Session, edit: impl FnOnce(&mut SessionRecord)) {
        let mut recorded = self.recorded.lock();
        let before = recorded.as_ref().map(|(record, _)| *record);
        let is_current = before.is_none_or(|before| before.id <= session.id);
        let Some(&filesystem) = self.filesystem.get().filter(|_| is_current) else {
            return;
        };
        let mut record = SessionRecord {
            id: session.id,
            has_ended: session.ended.is_cancelled(),
            is_handed_over: before.is_some_and(|before| before.is_handed_over),
            cached_until: before.map_or(Duration::ZERO, |before| before.cached_until),
            seen: self.seen_index.load(Ordering::Acquire),
            epoch: self.synced_index().max(session.id.0) >> COUNTER_BITS,
            filesystem,
            session_term: session.timing.session,
            lease_term: session.timing.lease,
            has_short_leases: session.has_short_leases.load(Ordering::Acquire),
            read_only: session.read_only,
            squash: session.squash,
        };
        edit(&mut record);
        *recorded = Some((record, self.journal.write(&record)));
    }

    /// Builds the recorded session. Its tickets are above the predecessor's, which fences those.
    pub(crate) fn session_of(&self, record: &SessionRecord) -> Arc<Session> {
        Arc::new(Session {
            id: record.id,
            timing: Timing {
                lease: record.lease_term,
                session: record.session_term,
            },
            read_only: record.read_only,
            squash: record.squash,
            squashes_root: false.into(),
            ended: CancellationToken::new(),
            window: Window::after(self.journal.first_number(), self.journal.clone()),
            tickets: Tickets::new(record.id, self.journal.first_number()),
            synced: 0.into(),
            has_outbox: false.into(),
            confirmed_epoch: 0.into(),
            has_short_leases: record.has_short_leases.into(),
            is_brief: false,
        })
    }

    /// Makes the recorded session the current one.
    pub(crate) fn inherit(&self, record: &SessionRecord) -> Arc<Session> {
        let session = self.session_of(record);
        self.filesystem.get_or_init(|| record.filesystem);
        self.seen_index.store(record.seen, Ordering::Release);
        self.lost.begin(session.id, self.clock.monotonic());
        *self.session.write() = Some(session.clone());
        self.record(&session, |own| own.cached_until = record.cached_until);
        session
    }

    /// Fetches the extent of the root squash, which neither a grant nor a record has.
    pub(crate) async fn learn_squash(&self, session: &Session) -> Result<(), Error> {
        let send = |link: MasterLink, context| async move { link.squashes_root(context).await };
        let is_full = session.squash && self.until_answered("the rights", None, send).await?;
        session.squashes_root.store(is_full, Ordering::Release);
        Ok(())
    }

    /// Fetches a page of the session's open inodes.
    pub(crate) async fn holdings(
        &self,
        session: SessionId,
        after: InodeId,
    ) -> Result<Reply<Holdings>, Error> {
        let send =
            |link: MasterLink, context| async move { link.holdings(context, session, after).await };
        Ok(self.reply(self.until_answered("the open files", None, send).await?, 0))
    }
}
