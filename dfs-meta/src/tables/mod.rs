//! The master's metadata store: all rows in one ordered key-value map.
//!
//! [`key`] defines the schema, and [`rows`] has one file per row type. [`txn`] stores rows in an
//! in-memory overlay above an on-disk checkpoint. This module contains no file system logic.

pub mod ancestors;
pub mod damage;
mod earlier;
pub mod key;
pub mod level;
pub mod row;
pub mod rows;
pub mod snapshot;
pub mod txn;
pub mod version;
