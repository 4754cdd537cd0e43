//! The singleton row `C j`: the aim of the latest undo, and the undos that may be continued.

use crate::tables::key::{Counter, Key};
use dfs_proto::{
    change::Remover,
    id::InodeId,
    service::{Asker, UndoNotes, UndoRequest},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// The removals that count as one command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Cause {
    /// Those that name this command.
    Command(u64),
    /// Those that name none, from the first to the last of these seconds.
    During(i64, i64),
}

/// The names that an undo restores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Aim {
    /// The subject's name, with everything below it.
    Name {
        /// The subject's directory, or an earlier one of its path.
        directory: InodeId,
        /// The snapshot from which it returns.
        snapshot: u32,
        /// The time of the removal; `None` for a copy.
        removed: Option<Timestamp>,
    },
    /// The names below the subject that one command has removed.
    Removals {
        /// The command.
        cause: Cause,
        /// The last snapshot before it began.
        snapshot: u32,
    },
    /// The names below the subject that were removed from the request's time on.
    Since,
    /// No names. The plan only lists the removals.
    Nothing,
}

/// A resolved request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Job {
    /// The caller.
    pub asker: Asker,
    /// The request.
    pub request: UndoRequest,
    /// The names to restore.
    pub aim: Aim,
    /// The program that has removed them.
    pub program: Option<String>,
    /// Its user, for display. The tables omit it.
    #[serde(skip)]
    pub remover: Option<u32>,
}

impl Job {
    /// Joins a request with its aim, and with the command that it takes back.
    pub fn new(asker: Asker, request: UndoRequest, (aim, by): (Aim, Option<Remover>)) -> Job {
        Job {
            asker,
            request,
            aim,
            remover: by.as_ref().map(|by| by.uid),
            program: by.map(|by| by.program),
        }
    }
}

/// The companion of the undo row.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct JobsRow {
    /// The latest undo, unless a build without this row has begun it.
    pub latest: Option<Job>,
    /// Its notes, once it has ended.
    pub notes: UndoNotes,
    /// The directory and inode of a large file that is half restored.
    pub partial: Option<(InodeId, InodeId)>,
    /// The undos that an error has ended, newest first.
    pub unfinished: Vec<Job>,
}

super::super::counter::counter!(JobsRow, Jobs, "undo jobs");
