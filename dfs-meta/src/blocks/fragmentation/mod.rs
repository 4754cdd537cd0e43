//! Frees space in partly dead blocks by hole punching and compaction, and defragments files.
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
//! Defragmentation uses the same mechanism to gather a file range of many extents into one block.

mod compaction;
mod defragment;
pub mod policy;
mod punch;

pub use compaction::{Move, alive, begin, end, moves, swap};
pub use defragment::{Cut, cut};
pub use punch::{Holes, carried_out, decide, is_wasteful};
