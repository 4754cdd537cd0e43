//! What the kernel must forget, and when it may be told to.

mod drain;
mod fills;
mod invalidate;
mod kernel;
mod looks;

pub(crate) use invalidate::Invalidator;
pub(crate) use looks::{Asks, BufferedWrite};
