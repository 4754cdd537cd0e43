//! Tests a master in one process, with fake minions and clients.

mod checks;
mod crash;
mod dead_minions;
mod expiry;
mod kit;
mod service;
mod turns;
