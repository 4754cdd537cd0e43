//! Cold data: chooses blocks, converts them to stripes and back, and keeps the stripes whole.
//!
//! `shape` and `plan` are pure. `placement_inputs` gives them one tick's view of the cluster, `upkeep` acts
//! on stripes, and `choice` and `convert` create them. docs/internals/cold.md has the rules.

mod choice;
mod convert;
mod placement_inputs;
mod plan;
#[cfg(test)]
mod plan_tests;
pub(crate) mod requests;
mod shape;
pub(super) mod state;
pub(super) mod upkeep;

pub(crate) use choice::{Choice, NOTICE};
pub(crate) use convert::{advance_conversions, note_news};
pub(crate) use placement_inputs::PlacementInputs;
