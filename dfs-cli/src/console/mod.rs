//! `dfs console`: serves the views of dfs-console on loopback, through the caller's identity.

mod admission;
mod command;
mod counts;
mod pages;
mod removed;

pub(crate) use command::run;
