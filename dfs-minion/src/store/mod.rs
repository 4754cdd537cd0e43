//! The local block store: creates, appends to, seals, reads and recovers block files.
//!
//! [`Store`] is the facade and maps blocks to drives. Each block holds its own state.

mod block;
mod catalog;
mod choice;
mod drive;
mod health;
mod holes;
mod incoming;
mod listed;
mod load;
mod look;
mod open;
mod opened;
mod read;
mod recover;
mod seal;
mod sealed_list;
mod space;
mod speed;
mod start;
mod threads;
mod write;

pub(crate) use block::{Block, Pending};
pub(crate) use catalog::{Drives, Store, on_drive};
pub(crate) use choice::Destination;
pub(crate) use drive::{BLOCKS, DRAINING, Drive, is_full};
pub(crate) use load::Work;
pub(crate) use look::Depth;
pub(crate) use read::READ_BYTES_MAX;
pub(crate) use write::Accepted;

#[cfg(test)]
mod disks_tests;
#[cfg(test)]
mod incoming_tests;
#[cfg(test)]
mod store_tests;
#[cfg(test)]
mod world;
