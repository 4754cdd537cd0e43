//! Keeps the kernel's caches of attributes, pages and names coherent, beside the requests in flight.

mod entries;
mod fills;
mod invalidate;
pub(crate) mod kernel;
mod looks;
pub(crate) mod moves;
mod places;
mod references;
mod replied;

pub(crate) use invalidate::Invalidator;
pub(crate) use looks::{Asks, BufferedWrite, TrackedRequest};
pub(crate) use places::{Place, Step};
pub(crate) use references::References;
pub(crate) use replied::Proof;
