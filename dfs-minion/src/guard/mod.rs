//! Access control in front of the minion's service (T2, T4, T6).
//!
//! `table` decides by role, `gate` holds the master's keys and revocations, and `serve` applies both
//! to each request. Callers on the socket, and all callers of an open file system, need no
//! capability.

mod gate;
pub(crate) mod secured;
mod serve;
mod table;
mod trim;

pub(crate) use gate::Gate;
pub(crate) use serve::Guarded;
