//! The refusals of the volume plugin. The engine shows their text to its user.

use dfs_host::report::shell_word;
use std::{io, path::PathBuf};

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(
        "dfs cannot reach its volumes: {0}; see `dfs status`. A container with a restart policy starts once they are back"
    )]
    Unavailable(#[from] io::Error),
    #[error("no such volume in dfs: {0}")]
    Missing(String),
    #[error(
        "{0:?} cannot name a volume: use at most 128 letters, digits and _ . -, and begin with a letter or digit"
    )]
    Name(String),
    #[error("the option {key}={value:?} is wrong: write {form}")]
    Value {
        key: String,
        value: String,
        form: String,
    },
    #[error("there is no option {0:?}: dfs volumes take size, copies, uid, gid and mode")]
    Key(String),
    #[error(
        "a container on {machine} uses this volume: stop it first. If it has none or is gone, delete {}",
        shell_word(.mark)
    )]
    InUse { machine: String, mark: PathBuf },
    #[error(
        "size and copies need an administrator: create the volume on a master's machine, or run `sudo dfs invite admin` there and paste its line here"
    )]
    NeedsAdmin,
    #[error("{0} is no directory: move it out of the directory of the volumes")]
    NoDirectory(String),
    #[error("{0}")]
    Program(String),
    #[error("dfs does not understand this request: {0}")]
    Request(String),
}
