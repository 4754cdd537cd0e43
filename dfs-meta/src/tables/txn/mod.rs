//! A transactional ordered key-value store, modified in memory and checkpointed to disk.
//!
//! ```text
//! transaction   changes of one command         discarded when it fails
//! draft         changes of one log entry       private until it is published
//! overlay       since the last checkpoint      in memory
//! frozen        being written by a checkpoint  in memory, until the base has it
//! base          as of the last checkpoint      LMDB, or a map in memory for simulation
//! ```
//!
//! A reader sees these layers as one map ([`merge`]). A crash loses the in-memory layers, which
//! the log restores. Only `lmdb.rs` calls the storage engine.
//!
//! On one workload, this design had faster lookups than redb, RocksDB and fjall, because it needs no lock and
//! no copy. It also opens in milliseconds. Revisit it if the tables far exceed the memory and cold lookups dominate.

mod base;
mod cut;
mod files;
#[cfg(test)]
mod files_tests;
mod image;
mod interrupt;
mod lmdb;
mod merge;
mod overlay;
mod read;
mod read_ahead;
mod store;
mod transaction;
mod view;

pub use base::MemoryTables;
pub use image::{Image, ImageDecoder, Incoming};
pub use interrupt::interruptible;
pub use read::{Direction, Each, Read, Rows};
pub use store::{Draft, Drafted, Rewriter, Settings, Storage, Stored, Tables};
pub use transaction::Txn;
pub use view::View;
