//! The client's network layer: the session with the master and the connections to minions.

mod budget;
mod flow;
mod health;
mod lease;
mod master;
mod minions;
mod order;
mod session;
mod tickets;
mod waits;

pub(crate) use budget::Tally;
pub(crate) use lease::{Lease, Reply, Source};
pub(crate) use master::{Master, MasterClock, ask};
pub(crate) use minions::{Failure, MinionFailure, Minions, Patience, STALL_MIN};
pub(crate) use order::Order;
pub use session::ActivitySource;
pub(crate) use session::Session;
pub use waits::Wait;
pub(crate) use waits::Waits;
