//! Tests daemons and networks that are slow but alive, and reads that bypass the minion.

mod coding;
mod commands;
pub(crate) mod disk;
mod disk_cache;
mod distance;
mod gaps;
mod loans;
mod network;
mod reads;
mod recalls;
mod root;
mod trips;
mod uncached;
mod writes;
