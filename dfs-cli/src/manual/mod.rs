//! `dfs manual`: writes the man pages and the completion scripts for a package.

mod command;
mod page;
mod programs;
#[cfg(test)]
mod settings_tests;

pub(crate) use command::run;
