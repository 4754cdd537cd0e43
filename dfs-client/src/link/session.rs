//! The client's record of one session with the master.

use super::tickets::Tickets;
use crate::outbox::Window;
use dfs_proto::{activity::ActivityReport, id::SessionId, timing::Timing};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio_util::sync::CancellationToken;

/// A session with the master.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) timing: Timing,
    /// See [`SessionGrant::read_only`].
    pub(crate) read_only: bool,
    /// See [`SessionGrant::squash`].
    pub(crate) squash: bool,
    /// See [`crate::Dfs::squashes_root`].
    pub(crate) squashes_root: AtomicBool,
    /// Cancelled when the master said that the session is over.
    pub(crate) ended: CancellationToken,
    /// The deferred changes, and the write leases that allow them.
    pub(crate) window: Window,
    pub(crate) tickets: Tickets,
    /// The master accepts the session's late changes, so the session may defer changes.
    pub(crate) has_outbox: AtomicBool,
    /// How far the master's log was known to be synced when the session ended.
    pub(super) synced: AtomicU64,
    /// Whether the session renews its caches for the short term of a group of masters.
    pub(super) has_short_leases: AtomicBool,
    /// Whether its lease term is brief, under any leader.
    pub(super) is_brief: bool,
    /// The epoch of the last leader that knows that the session checks the replies to its queries.
    pub(super) confirmed_epoch: AtomicU64,
}

impl Session {
    /// A session that no master knows.
    #[cfg(test)]
    pub(crate) fn unconnected() -> std::sync::Arc<Session> {
        std::sync::Arc::new(Session {
            id: SessionId(1),
            timing: Timing::DEFAULT,
            read_only: false,
            squash: false,
            squashes_root: false.into(),
            ended: CancellationToken::new(),
            window: Window::after(0, Default::default()),
            tickets: Tickets::new(SessionId(1), 1),
            has_outbox: false.into(),
            synced: 0.into(),
            has_short_leases: false.into(),
            is_brief: false,
            confirmed_epoch: 0.into(),
        })
    }

    /// How far the master's log was known to be synced when the session ended.
    pub(crate) fn synced(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }
}

/// Measures the work of a program that uses the client, for `dfs top`.
pub trait ActivitySource: Send + Sync {
    /// Returns a report if one is due. Must not block, because a renewal waits for it.
    fn report(&self) -> Option<ActivityReport>;
}
