//! Shell completion: `dfs completions` prints a script, which calls `dfs candidates` at each Tab.
//!
//! clap_complete's engine finds the candidates. Its scripts are not used: in bash they break words
//! at the colon of `HOST:PORT`, and insert file names without quoting.

mod command;
mod shell;
mod sources;
mod words;

pub(crate) use {
    command::{candidates, completions},
    shell::script,
};
