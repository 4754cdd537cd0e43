//! Access control in front of the minion's service (T2, T4, T6).
//!
//! `gate` holds the master's keys and revocations, and `serve` checks each request against them and its
//! caller's role. Callers on the socket, and all callers of an open file system, need no capability.

pub(crate) mod gate;
mod serve;

pub(crate) use gate::Gate;
pub(crate) use serve::Guarded;
