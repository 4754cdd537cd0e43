//! `dfs machine` and `dfs events`: the cluster by host names.

mod list;
mod maintenance;
mod retire;

pub(crate) use list::{events, run};
