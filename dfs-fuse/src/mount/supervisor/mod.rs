//! The supervisor: holds a mount's connection and journal, and starts the children that serve it.
//!
//! It has one thread, and never touches the mount point or the network.

mod child;
mod reload;
mod run;
mod state;

pub(super) use state::{State, Supervisor, signals};
