//! Invalidation of the kernel's caches, and its timing relative to requests in flight.

mod appenders;
mod call;
mod drain;
mod entries;
pub(crate) mod expiries;
mod fills;
mod invalidate;
mod kernel;
mod looks;
mod places;
mod references;
mod replied;
mod threads;

pub(crate) use invalidate::Invalidator;
pub(crate) use looks::{Asks, BufferedWrite, TrackedRequest};
pub(crate) use places::{Place, Step};
pub(crate) use references::References;
pub(crate) use threads::Proof;
