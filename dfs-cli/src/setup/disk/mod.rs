//! `dfs disk`: lists the disks of the cluster, and changes those of this machine's minion.

mod add;
mod command;
mod drain;
mod list;
mod local;
mod remove;

pub(crate) use command::run;
