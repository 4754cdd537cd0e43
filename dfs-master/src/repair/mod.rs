//! Keeping blocks as they should be: what minions hold against what the rows say, orders until they
//! are carried out, blocks of dead writers, and the survey of what is endangered.

mod replica_plan;
mod compare;
mod replications;
mod orders;
mod punches;
mod rate;
mod compactions;
mod settle;
mod survey;

pub use replica_plan::{ReplicaPlan, RepairMinion, MOVED, Wanted, replica_plan};
pub use compare::{Remedy, missing, remedy};
pub use replications::{Replicated, Replications};
pub use orders::OrderQueue;
pub use punches::Punches;
pub use compactions::{Compaction, Compactions, Stage};
pub use settle::{Measures, Settling, next};
pub use survey::{Survey, Tally};
