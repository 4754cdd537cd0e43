//! Snapshots and undo: takes and expires snapshots, collects old versions, and restores files.
//!
//! The transaction saves the versions (`tables/txn/transaction.rs`), and `tables/snapshot.rs` reads them. The
//! invariants are H1 to H11.
//!
//! A change saves the old row only if a retained snapshot has it, so a short-lived file costs nothing. The version
//! records when it ended, and by which command: times alone do not distinguish `rm` from a database that removes its journal.
//! Listing rows have no versions, so a snapshot lists a directory only by name.
//!
//! | alternative | reason against it |
//! |---|---|
//! | a copy-on-write tree | Each touched page costs 4 KiB, and frozen pages name blocks that compaction moves. |
//! | a trash directory | It has no overwritten files, and no earlier state of a tree. |
//! | a version of every change | Temporary files and each write of a database would cost space. |
//! | retention by directory | Each write must find its rule, and moves break snapshots. |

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
