//! The in-memory state of an open file, in parts that perform no I/O.
//!
//! A write needs the `write_lease` and enters the `buffer`. Its commit moves it to `committed`, and
//! `durability` tracks it until it is synced, with its failures. `pages` tracks the kernel's page cache for
//! recalls, and `origins` its content for merges. `commits` and `merges` decide the steps from the buffer to
//! the master. `file` holds all parts under one mutex.

mod buffer;
pub(crate) mod commits;
mod committed;
pub(crate) mod content;
mod durability;
mod file;
mod invalidation;
mod mapping;
pub(crate) mod merges;
mod open_row;
mod origins;
mod pages;
mod redo;
mod write_lease;

#[cfg(test)]
mod commits_tests;

pub(super) use buffer::{Batch, Stage};
pub(super) use committed::Committed;
pub(super) use content::Content;
pub(crate) use file::File;
pub(super) use file::State;
pub(super) use mapping::{Buffered, Mapping};
pub(super) use open_row::OpenRow;
pub(super) use origins::{ALL, Origin, unwritten};
#[cfg(test)]
pub(super) use origins::{Origins, Pages};
