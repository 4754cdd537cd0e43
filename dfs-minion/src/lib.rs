//! The storage daemon, which stores block replicas on local disks.
//!
//! A minion has one or more data directories. It writes and syncs appends, forwards them along the
//! chain and serves checksummed reads. It reports its replicas to the master and executes the
//! master's orders. It never dials a client, and knows neither names nor files.

mod append;
mod cold;
pub mod daemon;
mod flights;
mod format;
mod guard;
mod heartbeat;
#[cfg(any(test, fuzzing))]
pub mod hostile;
#[cfg(test)]
mod hostile_tests;
mod hotplug;
mod marker;
mod masters;
mod metrics;
mod orders;
mod pace;
pub mod program;
mod scrub;
mod service;
pub mod settings;
mod standby;
mod store;

pub use heartbeat::HeartbeatError;
pub use marker::MarkerError;
