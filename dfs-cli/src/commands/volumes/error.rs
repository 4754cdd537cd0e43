//! The refusals of the volume plugin. The engine shows their text to its user.

use crate::shared::failure::Failure;
use std::io;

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
    #[error("there is no option {0:?}: dfs volumes take size, copies, shared, uid, gid and mode")]
    Key(String),
    #[error(
        "a container on {machine} uses this volume: stop and remove it first. If it has none or is gone, delete {marks}"
    )]
    InUse { machine: String, marks: String },
    #[error("{why}. Stop its container there, or move it here with `sudo dfs volumes take {name}`")]
    Owned { why: String, name: String },
    #[error("{0}; see `journalctl -u dfs-volumes` if this lasts")]
    Lost(String),
    #[error(
        "the removal of this volume was interrupted: remove it again, or run `dfs undo` on it and delete {0}"
    )]
    HalfRemoved(String),
    #[error("this needs the present release: upgrade all masters and this machine's mount first")]
    Outdated,
    #[error("a volume named {0} exists in dfs: choose another name with --as")]
    Exists(String),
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

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Declined(match error {
            Error::Unavailable(why) => format!("cannot reach the volumes: {why}; see `dfs status`"),
            other => other.to_string(),
        })
    }
}
