//! Sends snapshots of the master's tables to standby minions and backups, and asks minions about
//! their copies.

mod inquiry;
mod outgoing;

pub use inquiry::{Testimony, keyring_of};
pub use outgoing::{Outgoing, Recipient};
