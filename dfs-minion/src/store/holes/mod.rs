//! Hole punching: frees the disk space of dead pieces in sealed blocks.
//!
//! This order keeps holes distinguishable from data and damage after any crash:
//! 1. Write the hole list durably, with the suffix `.punching`.
//! 2. Punch the block file and sync it.
//! 3. Rename the list to `.punched`.
//!
//! Recovery replays any `.punching` list.

mod beside;
mod given_up;
mod punch;

pub(super) use beside::{Beside, begin, forget, orphans};
pub(super) use punch::{again, freed, of};

#[cfg(test)]
pub(in crate::store) mod holes_tests;
