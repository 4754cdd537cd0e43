//! Sends snapshots of the master's tables to standby minions and backups.

mod outgoing;

pub use outgoing::{Outgoing, Recipient};
