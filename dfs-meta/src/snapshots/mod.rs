//! Snapshots and undo: takes and expires snapshots, collects old versions, and restores files.
//!
//! The transaction saves the versions (`tables/txn/transaction.rs`), and `tables/snapshot.rs` reads them. The
//! invariants are H1 to H11.

mod change;
pub mod diff;
pub mod expiry;
pub mod forget;
pub mod index;
pub mod job;
pub mod late_pins;
mod offsite;
mod oracle;
pub mod pins;
pub mod plan;
pub mod query;
pub mod read;
mod restore;
pub mod retention;
mod sight;
pub mod space;
mod take;
pub mod trash;
mod tree;
pub mod turns;

pub use change::{SnapshotChange, apply};
pub use oracle::{audit, violations};
pub use restore::{Restore, Source, partial_name};
