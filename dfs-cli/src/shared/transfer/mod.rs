//! `dfs put`, `dfs get`, `dfs cat` and `dfs rm`, which need no mount.
//!
//! `copy` and `remove` work on the directories of [`dfs_client::tree`], with blocking calls on threads of their own.
//! `local` implements them for this machine's files.

mod attributes;
pub(crate) mod command;
mod content;
pub(crate) mod copy;
pub(crate) mod entry;
pub(crate) mod job;
mod local;
mod remove;
mod route;
mod session;

pub(crate) use command::rm;
