//! The leader's in-memory session state: renewals, pending events, leases and log positions.
//!
//! This is soft state, which a new leader starts afresh.

mod claim_queues;
mod moments;
mod session_table;
mod table;

pub use claim_queues::{ClaimQueues, Turn};
pub use moments::Moments;
pub use session_table::{EventBatch, Heard, LEASE_TERM, SessionTable, TERM, Yet};
pub use table::{Begun, LEASE_AGE, Leases, Lend, NOBODY, Touched, Writer};
