//! `dfs put`, `dfs get`, `dfs cat` and `dfs rm`, which need no mount.
//!
//! `copy` and `remove` work on the directories of `tree`, with blocking calls on threads of their own.
//! `local` and `cluster` implement those directories.

mod attributes;
mod cluster;
mod command;
mod content;
mod copy;
mod job;
mod links;
mod local;
mod operand;
mod remove;
mod rights;
mod route;
mod session;
mod tree;

pub(crate) use command::{cat, get, put, rm};
