//! `dfs backup` saves the master's metadata to a file; `dfs restore` builds a data folder from it.

mod restore;
mod schedule;
mod write;

pub(crate) use restore::run as restore;
pub(crate) use schedule::run as backup;
