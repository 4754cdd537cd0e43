//! What the kernel must forget, and when it may be told to.

mod drain;
mod fills;
mod invalidate;
mod kernel;
mod looks;
mod references;

pub(crate) use invalidate::Invalidator;
pub(crate) use looks::{Asks, BufferedWrite};
pub(crate) use references::References;
