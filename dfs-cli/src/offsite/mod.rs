//! `dfs offsite`: scheduled, encrypted backups of one snapshot, which restic stores (H9).

mod backups;
mod command;
mod key;
mod key_text;
mod masters;
mod private;
mod restic;
mod restore;
mod run;
mod save;
mod settings;
mod setup;
mod signs;
mod upkeep;

pub(crate) use command::run;
