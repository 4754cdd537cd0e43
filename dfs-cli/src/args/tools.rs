//! Arguments of the benchmark, and of the commands behind man pages and completion.

use super::master::Master;
use clap::{Args, ValueEnum};
use dfs_host::settings::parse_timeout;
use std::{path::PathBuf, time::Duration};

#[derive(Debug, Args)]
pub(crate) struct Bench {
    /// A writable directory, on any file system [default: the current directory if it is in a dfs
    /// mount, or the only dfs mount]
    pub(crate) dir: Option<PathBuf>,

    /// Time for all measurements together
    #[arg(long, default_value = "60s", value_parser = parse_timeout)]
    pub(crate) time: Duration,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

#[derive(Debug, Args)]
pub(crate) struct Completions {
    /// The shell that will load the script
    #[arg(ignore_case = true)]
    pub(crate) shell: Shell,
}

#[derive(Debug, Args)]
// A person waits at the prompt.
#[command(mut_arg("timeout", |timeout| timeout.default_value("3s")))]
pub(crate) struct Candidates {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The calling shell
    pub(crate) shell: Shell,

    /// The command line up to the cursor, as typed
    pub(crate) line: String,

    /// The end of the line that bash will replace
    #[arg(default_value = "")]
    pub(crate) tail: String,
}

#[derive(Debug, Args)]
pub(crate) struct Manual {
    /// A folder like /usr/local/share
    pub(crate) dir: PathBuf,
}
