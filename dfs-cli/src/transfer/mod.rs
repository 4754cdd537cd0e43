//! `dfs put`, `dfs get`, `dfs cat` and `dfs rm`, which need no mount.
//!
//! `copy` and `remove` work on the directories of [`dfs_client::tree`], with blocking calls on threads of their own.
//! `local` implements them for this machine's files.

mod attributes;
mod command;
mod content;
mod copy;
mod entry;
mod job;
mod links;
mod local;
mod operand;
mod remove;
mod route;
mod session;

pub(crate) use command::{cat, get, put, rm};
