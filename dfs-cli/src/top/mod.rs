//! `dfs top`: operations, bytes and latency by mount, minion and directory.

mod command;
mod json;
mod page;
mod terminal;

pub(crate) use command::run;
