//! Frees space in partly dead blocks by hole punching and compaction, and gathers scattered files.
//!
//! A block that loses a reference is marked as fragmented. It is evaluated after a grace period for
//! readers that had located the dead bytes. The decision to punch dead ranges is logged (D5). From
//! then on neither a file nor the block's writer can reference them. Minions punch their replicas
//! later.
//!
//! Scattered dead bytes cannot be punched, because they share checksums and disk blocks with live
//! bytes. A block with too many of them is compacted: a minion copies the live bytes into a new
//! block. Once that is sealed on all replicas, extents are repointed at it. Both blocks hold the
//! same bytes, so references added meanwhile are safe and repointing can proceed in steps.
//!
//! A *gather* is a compaction of the short runs of a file's stretch, which it puts in file order.

mod compaction;
mod layout;
pub mod policy;
mod punch;

pub use compaction::{Move, alive, begin, end, moves, swap};
pub use layout::{
    MarkChange, RANGES_MAX, Runs, Taken, Visit, apply as change_marks, begin_search, search,
    splits_clones,
};
pub use punch::{Holes, carried_out, decide, is_wasteful};
