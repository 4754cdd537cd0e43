//! `dfs up` and `dfs down`: a whole cluster of one user on one machine, in one folder.

mod cluster;
mod find;
mod metrics;
mod preflight;
pub(crate) mod start;
pub(crate) mod stop;
