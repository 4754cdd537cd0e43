//! The leader's in-memory session state: renewals, pending events, leases and log positions.
//!
//! This is soft state, which a new leader starts afresh.

mod claim_queues;
mod positions;
mod session_table;
mod table;

pub use claim_queues::{ClaimGuard, ClaimQueues};
pub use positions::LogPositions;
pub use session_table::{
    EventBatch, Heard, LEASE_TERM, PendingSessions, SHARE_MAX, SessionTable, TERM,
};
pub use table::{AffectedInode, Begun, LEASE_AGE, Leases, NO_SESSION, ReadLease, Writer};
