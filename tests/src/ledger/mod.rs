//! A durability checker that records acknowledged operations outside the file system under test.
//!
//! A [`Scribe`] owns a directory and runs random creates, overwrites, appends, truncations, renames
//! and unlinks in it. It records each operation before the start and after the acknowledgement, so
//! a fault leaves at most one in doubt.
//!
//! All other operations must be intact. The one in doubt must be atomic, or atomic per block for a
//! multi-block write. Every 4 KiB block is stamped with its writer, file, version and index.

mod scribe;
mod stamp;

pub use scribe::{Acknowledge, Scribe};
