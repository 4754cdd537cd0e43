//! Block maintenance: sealing, re-replication, garbage collection, compaction and hole punching.

pub(crate) mod cold;
mod compaction;
mod compare;
mod findings;
mod garbage;
mod gathering;
mod jobs;
pub(crate) mod losses;
pub(crate) mod policies;
pub(crate) mod replay;
mod replica_plan;
mod replicate;
mod reports;
pub(crate) mod retire;
mod rounds;
mod seal;
mod state;
mod survey;

pub(crate) use compaction::{advance_compactions, block_sources};
pub use compare::missing;
pub(crate) use garbage::{Fragmentation, collect_garbage};
pub(crate) use gathering::Gathering;
pub(crate) use jobs::Replicated;
pub(crate) use replay::can_replay;
pub(crate) use replicate::advance_copies;
pub(crate) use rounds::survey;
pub(crate) use seal::scan::Sealing;
pub use state::Repair;
