//! Block maintenance: report reconciliation, re-replication, compaction and hole punching.
//!
//! The module also queues orders for minions, seals the blocks of dead writers, and surveys
//! under-replicated blocks.

mod compactions;
mod compare;
mod orders;
mod punches;
mod rate;
mod replica_plan;
mod replications;
mod settle;
mod survey;

pub use compactions::{Compaction, Compactions, Stage};
pub use compare::{Remedy, missing, remedy};
pub use orders::OrderQueue;
pub use punches::Punches;
pub use replica_plan::{MOVED, RepairMinion, ReplicaPlan, Wanted, replica_plan};
pub use replications::{Replicated, Replications};
pub use settle::{Measures, Settling, next};
pub use survey::{Survey, Tally};
