//! Transactions on file extent maps and on the life cycle of blocks.
//!
//! Every function changes rows inside a transaction and depends only on its arguments. The
//! invariants D1 to D8 are enforced here.

pub mod collect_garbage;
pub mod commit;
pub mod extents;
pub mod fragmentation;
pub mod inline;
pub mod marks;
pub mod range;
pub mod replicas;
pub mod retained;
pub mod seal;
pub mod shards;
pub mod space;
pub mod truncate;
pub mod uses;
