//! The master's side of write-behind: grants write leases on new directories and redo blocks, and applies
//! batches.
//!
//! A batch waits for no other session (W4). Its changes are already acknowledged, so a directory gets
//! no write lease where a quota or a full disk could refuse them (W5).

use super::change::Extra;
use crate::{leader::Leader, leader_base::unexpected, repair::can_replay, sessions::Pause};
use dfs_meta::{
    command::{Act, Outcome},
    namespace::outbox,
    tables::{
        rows::{OpenRow, RedoRow},
        txn::Rows,
    },
};
use dfs_proto::{
    attr::Attr,
    change::{Change, Changed, Logged, Make, Ticket},
    error::FsError,
    id::{BlockId, InodeId, SessionId},
    session::{
        OutboxChange,
        batch::{BATCH_CHANGES_MAX, Deferred},
        redo::Redo,
    },
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::RwLockReadGuard, time::timeout};
use tokio_util::sync::CancellationToken;

/// Maximum wait of a create for the batch that was sent before it.
const BATCH_WAIT: Duration = Duration::from_millis(100);

impl Leader {
    /// Whether a new directory in `parent` comes with its write lease. Below a quota only an
    /// acquisition grants one, because earlier clients ignore quotas in their predictions.
    pub(super) fn may_defer_in(
        &self,
        session: SessionId,
        parent: InodeId,
    ) -> Result<bool, FsError> {
        Ok(self.may_defer(session)? && self.space.quota_of(parent)?.is_none())
    }

    /// Whether a session can get write leases for deferred changes now.
    pub(super) fn may_defer(&self, session: SessionId) -> Result<bool, FsError> {
        // Check this before the tables, which show a rule change once it has ended.
        let rules_change = Arc::strong_count(&self.sessions.rule_changes) > 1;
        if rules_change || self.host.group.syncs_always() || self.space.reserve.lock().read_only() {
            return Ok(false);
        }
        let has_ids = self
            .reader
            .session(session)?
            .is_some_and(|row| row.ids.is_some());
        Ok(has_ids && !self.reader.is_counting()?)
    }

    /// Applies a batch. Not cancellation-safe.
    pub(super) async fn batch(
        &self,
        ticket: Ticket,
        changes: Vec<Deferred>,
    ) -> Result<Logged<Vec<Attr>>, FsError> {
        let session = ticket.session;
        let mut new = Vec::new();
        if !self.reader.has_answered(ticket)? {
            new = self.admit_batch(session, &changes)?;
        }
        let last = changes.iter().find_map(|one| match one.change {
            Change::Outbox(OutboxChange::Sent(last)) => Some(last),
            _ => None,
        });
        let proposal = self.proposer.submit(Act::Batch(ticket, changes)).await?;
        let proposed = &self.sessions.proposed_batches;
        proposed.send_modify(|all| all.extend(last.map(|last| (session, last))));
        let outcome = proposal.outcome().await;
        proposed.send_modify(|all| _ = all.remove(&session));
        let (index, attrs) = match outcome?.1 {
            Outcome::Changed {
                index,
                answer: Ok(Changed::Committed(attrs)),
            } => (index, attrs),
            Outcome::Changed {
                answer: Err(error), ..
            }
            | Outcome::Refused(error) => {
                self.sessions.leases.lock().closed(session, &new);
                return Err(error);
            }
            other => return Err(unexpected(&other)),
        };
        self.sessions
            .watchers
            .lock()
            .note(session, || attrs.iter().map(|attr| attr.inode));
        let mut leased = true;
        let (now, mut leases) = (self.now(), self.sessions.leases.lock());
        for attr in &attrs {
            leased &= leases.renew_writer(session, attr.inode, now);
        }
        drop(leases);
        let mut grants = self.space.grants.lock();
        for attr in attrs.iter().filter(|attr| attr.links == 0) {
            grants.deleted(session, attr.inode, attr.stored, now);
        }
        Ok(Logged {
            index: self.positions.position(index),
            leased,
            writes: None,
            quota: None,
            answer: attrs,
        })
    }

    /// Creates a file behind a batch that may still be in flight, so that both share a wait for the log.
    /// Also returns whether changes of the file may be deferred. Not cancellation-safe.
    pub(super) async fn create(
        &self,
        ticket: Ticket,
        change: Change,
        after: u64,
        gone: CancellationToken,
    ) -> Result<(Logged<Changed>, bool), FsError> {
        let (session, view) = (ticket.session, || self.reader.view_tables());
        let is_create = matches!(
            change,
            Change::Make {
                what: Make::File { open: true },
                ..
            }
        );
        if !is_create {
            let why = "only a create can follow a batch";
            return Err(FsError::Invalid(why.to_owned()));
        }
        // The applier checks the order (W3). This wait only makes its refusal rare.
        let mut proposed = self.sessions.proposed_batches.subscribe();
        let arrived = proposed.wait_for(|all| {
            all.get(&session).is_some_and(|last| *last >= after)
                || outbox::delivered(&view(), session).is_ok_and(|last| last >= after)
        });
        drop(timeout(BATCH_WAIT, arrived).await);
        let made = self
            .apply_change(ticket, (change, Extra::After(after)), gone)
            .await?;
        let row = match &made.answer {
            Changed::Made { attr, .. } => view().row::<OpenRow>((session, attr.inode))?,
            _ => None,
        };
        let may_defer = made.writes.is_some() && row.is_some_and(|row| row.deferring);
        Ok((made, may_defer))
    }

    /// A full master still accepts acknowledged changes from its reserve, but leaves half of that for deletes.
    pub(super) fn check_reserve(&self) -> Result<(), FsError> {
        let reserve = self.space.reserve.lock();
        match reserve.read_only() && reserve.held().0 < reserve.held().1 / 2 {
            true => Err(FsError::Unavailable("the master's disk is full".to_owned())),
            false => Ok(()),
        }
    }

    /// Checks a new batch and accounts for its bytes. Returns its new inodes, which get their write
    /// leases before any other session can see them.
    fn admit_batch(
        &self,
        session: SessionId,
        changes: &[Deferred],
    ) -> Result<Vec<InodeId>, FsError> {
        if changes.len() > BATCH_CHANGES_MAX {
            let why = format!("a batch has at most {BATCH_CHANGES_MAX} changes");
            return Err(FsError::Invalid(why));
        }
        changes
            .iter()
            .try_for_each(|deferred| self.standby.check_confirmed(&deferred.change))?;
        self.check_reserve()?;
        for deferred in changes {
            match &deferred.change {
                Change::Commit { files, .. } => files
                    .iter()
                    .try_for_each(|file| self.space.note_commit(file.inode, &file.bytes))?,
                Change::Redo(Redo::Log(record)) => {
                    self.space.note_stored(record.inode, &record.extents)?
                }
                _ => {}
            }
        }
        let ids = self.reader.session(session)?.and_then(|row| row.ids);
        let new = changes.iter().filter_map(|deferred| deferred.inode);
        let new = new.filter(|inode| ids.as_ref().is_some_and(|ids| ids.contains(&inode.0)));
        let new: Vec<InodeId> = new.collect();
        let (now, mut leases) = (self.now(), self.sessions.leases.lock());
        new.iter()
            .for_each(|inode| leases.claim_new(session, *inode, now));
        Ok(new)
    }
}

/// Orders a change with the spans of redo blocks, until it is dropped.
type Order<'a> = (Option<Pause>, Option<RwLockReadGuard<'a, ()>>);

impl Leader {
    /// Prepares a change that begins a span, or must follow its end (R3).
    pub(super) async fn prepare_span(
        &self,
        ticket: Ticket,
        change: &Change,
    ) -> Result<Order<'_>, FsError> {
        match change {
            Change::EndSession
            | Change::Reset { .. }
            | Change::ResetPart { .. }
            | Change::Outbox(OutboxChange::Pin | OutboxChange::Resume) => {
                let pause = Box::pin(self.sessions.replayed_soon(ticket.session)).await?;
                Ok((Some(pause), None))
            }
            Change::Redo(Redo::Begin { block, .. }) if !self.reader.has_answered(ticket)? => {
                Ok((None, Some(Box::pin(self.admit_span(ticket, *block)).await?)))
            }
            Change::Redo(Redo::Log(_)) => Err(FsError::NotPermitted),
            _ => Ok((None, None)),
        }
    }

    async fn admit_span(
        &self,
        ticket: Ticket,
        block: BlockId,
    ) -> Result<RwLockReadGuard<'_, ()>, FsError> {
        let span = self.reader.view_tables().row::<RedoRow>(ticket.session)?;
        // A lone master may lose its unsynced log, with the `Begin` and the changes on which the commits build.
        let is_possible = self.host.group.has_several_voters()
            && self.raise_level().await?
            && (span.is_some_and(|span| span.block == block)
                || can_replay(&self.repair, block).await?);
        match is_possible {
            true => self.sessions.admit_span(ticket.session).await,
            false => Err(FsError::NotPermitted),
        }
    }
}
