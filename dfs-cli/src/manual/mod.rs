//! `dfs manual`: writes the man pages and the completion scripts for a package.

mod command;
mod examples;
mod page;
mod programs;

pub(crate) use command::run;
