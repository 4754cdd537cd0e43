//! Invalidation of the kernel's caches, and its timing relative to requests in flight.

mod call;
mod drain;
pub(crate) mod expiries;
mod fills;
mod invalidate;
mod kernel;
mod looks;
mod places;
mod queue;
mod references;
mod replied;
mod threads;

pub(crate) use invalidate::{Holds, Invalidator};
pub(crate) use looks::{Asks, BufferedWrite, TrackedRequest};
pub(crate) use places::{Place, Step};
pub(crate) use references::References;
pub(crate) use threads::Proof;
