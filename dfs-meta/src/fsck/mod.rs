//! Online consistency check and repair of the metadata tables.
//!
//! The audit scans a checkpoint in key order and in bounded memory, while changes continue in the
//! overlay. `oracle` implements the same rules slowly and simply. Tests damage the tables and
//! compare the findings of both.

mod balance;
mod blocks;
mod bytes;
mod faults;
mod fix;
mod holders;
mod names;
mod owners;
mod pass;
mod reverse;
mod rules;

pub use faults::{Fault, Faults};
pub use fix::{Fix, fix, with_place};
pub use pass::Ended;
pub use rules::audit;
