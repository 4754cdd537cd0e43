//! `dfs offsite`: scheduled, encrypted backups of one snapshot, which restic stores (H9).

mod backups;
mod command;
mod key;
mod private;
mod restic;
mod restore;
mod run;
mod settings;
mod setup;

pub(crate) use command::run;
