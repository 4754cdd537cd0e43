//! Block maintenance: report reconciliation, re-replication, compaction and hole punching.
//!
//! The module also queues orders for minions, seals the blocks of dead writers, and surveys
//! under-replicated blocks.

mod compare;
mod jobs;
mod replica_plan;
mod settle;
mod survey;

pub use compare::{Remedy, missing, remedy};
pub use jobs::{Compaction, FollowUp, Jobs, Replicated, Stage};
pub use replica_plan::{MOVED, RepairMinion, ReplicaPlan, Wanted, replica_plan};
pub use settle::{Settling, next};
pub use survey::{Survey, Tally};
