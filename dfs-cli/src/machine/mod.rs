//! `dfs machine`, `dfs events` and `dfs mounts --all`: the cluster by host names.

mod list;
mod maintenance;
mod mounts;
mod reboot;
mod reservation;
mod retire;

pub(crate) use list::{events, run};
pub(crate) use mounts::mounts;
