//! The master: the daemon that serves the tables of `dfs-meta` through a log.
//!
//! Each feature has one folder with its state, its periodic work and its calls. A folder imports only from
//! those before it: `config`, `folder`, `charts`, `metrics`, `raft`, `leader_base`, `trust`, `sessions`,
//! `minions`, `standby`, `space`, `repair`, `snapshots`, `fsck`, `activity`, `members`, `leader`, `machines`,
//! `volumes`, `service`, `access`, `page`, `daemon`, `recover`.

pub mod access;
pub mod activity;
pub mod charts;
pub mod config;
pub mod daemon;
mod earlier;
pub mod folder;
pub mod fsck;
#[cfg(any(test, fuzzing))]
pub mod hostile;
pub mod leader;
pub mod leader_base;
pub mod machines;
pub mod members;
pub mod metrics;
pub mod minions;
pub mod page;
mod paged;
pub mod program;
pub mod raft;
pub mod recover;
pub mod repair;
pub mod service;
pub mod sessions;
pub mod snapshots;
pub mod space;
pub mod standby;
pub mod trust;
mod volumes;
