//! Late changes apply whole or not at all, and never replace newer work (W6).
//!
//! `check` finds the prefix that may apply, and `change` applies it. `plan` turns the other changes
//! into files for their writers, and `aside` stores those.
//!
//! Nothing is merged, because a file system cannot know what a merge means to a program.

mod aside;
mod base;
mod change;
mod check;
pub mod plan;

pub use aside::unsettled;
pub use change::apply;
pub use check::{applicable, is_repeat, undelivered};
