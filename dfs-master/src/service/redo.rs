//! Decides whether a session gets a redo block, and replays it before the changes that void its leases.

use crate::{leader::Leader, repair::can_replay, sessions::Pause};
use dfs_meta::tables::{rows::RedoRow, txn::Rows};
use dfs_proto::{
    change::{Change, Ticket},
    error::FsError,
    id::BlockId,
    session::{OutboxChange, redo::Redo},
};
use tokio::sync::RwLockReadGuard;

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
