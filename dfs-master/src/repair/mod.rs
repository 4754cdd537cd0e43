//! Block maintenance: sealing, re-replication, garbage collection, compaction and hole punching.
//!
//! The master acts by *orders*. They are idempotent and follow only from the synced log, so a new master derives them
//! again.
//!
//! Only sealed blocks are repaired, so the master asks a writer to seal its block when a replica is bad or leaving,
//! or the number of copies is wrong. A new replica counts once it is synced, read back and logged. Only then is a
//! damaged or surplus one removed, and only if the set of replicas has not changed meanwhile.
//!
//! After a punch is logged, the block's writer must send any uncommitted bytes again, and a client with a stale
//! layout gets `Gone`. A damaged replica is not punched. No block is punched or dropped while a compaction reads it.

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
