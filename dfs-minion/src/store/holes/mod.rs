//! Hole punching: frees the disk space of dead pieces in sealed blocks.
//!
//! This order keeps holes distinguishable from data and damage after any crash:
//! 1. Write the hole list durably, with the suffix `.punching`.
//! 2. Punch the block file and sync it.
//! 3. Rename the list to `.punched`.
//!
//! Recovery replays any `.punching` list.

mod given_up;
mod punch;
mod sidecar;

pub(super) use punch::{again, freed, of};
pub(super) use sidecar::{Sidecar, begin, forget, is_begun, orphans};

#[cfg(test)]
pub(in crate::store) mod holes_tests;
