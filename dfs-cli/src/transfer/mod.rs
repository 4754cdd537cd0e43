//! `dfs put`, `dfs get` and `dfs rm`, which need no mount.
//!
//! `copy` and `remove` work on the directories of `tree`, with blocking calls on threads of their own.
//! `local` and `cluster` implement those directories.

mod cluster;
mod command;
mod content;
mod copy;
mod job;
mod local;
mod operand;
mod remove;
mod route;
mod session;
mod tree;

pub(crate) use command::{get, put, rm};
