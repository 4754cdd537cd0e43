//! `dfs backup` saves the master's metadata to a file; `dfs restore` builds a data folder from it.

mod restore;
mod write;

pub(crate) use restore::run as restore;
pub(crate) use write::run as backup;
