//! `dfs machine`, `dfs events` and `dfs mounts --all`: the cluster by host names.

mod list;
mod maintenance;
mod mounts;
mod reservation;
mod retire;
mod upkeep;

pub(crate) use list::{events, run};
pub(crate) use mounts::mounts;
