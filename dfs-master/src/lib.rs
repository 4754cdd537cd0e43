//! The master: the metadata daemon for the namespace, block locations, sessions and leases.
//!
//! Layers, lowest first: `config`, `folder`, `metrics` · `tables`, `cluster`, `activity` · `namespace`,
//! `blocks`, `locks`, `quota`, `policy`, `identity`, `history` · `engine` · `raft`, `repair`, `lease`,
//! `standby`, `trust` · `engine/leader`, `engine/proposer`, `engine/ticks` · `service` · `daemon` ·
//! `recover`.

pub mod activity;
pub mod blocks;
pub mod cluster;
pub mod config;
pub mod daemon;
pub mod engine;
pub mod folder;
pub mod history;
#[cfg(any(test, fuzzing))]
pub mod hostile;
#[cfg(test)]
mod hostile_tests;
pub mod identity;
pub mod lease;
pub mod locks;
pub mod metrics;
pub mod namespace;
pub mod page;
pub mod policy;
pub mod program;
pub mod quota;
pub mod raft;
pub mod recover;
pub mod repair;
pub mod service;
pub mod standby;
pub mod tables;
pub mod trust;
