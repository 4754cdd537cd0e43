//! Errors of `dfs-master recover` and `restore`, with their remedies.

use crate::{folder::FolderError, raft::GroupError, trust::KeyError};
use dfs_host::folder::FolderError as LockError;
use dfs_meta::apply::Damage;
use dfs_proto::{error::FsError, id::FilesystemId, wire::NotAnAddress};
use std::{io, path::PathBuf};

/// The reason why a data folder could not be rebuilt.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The folder is not that of a group's member.
    #[error("--alone needs the data folder of a master that was in a group; name it with --data")]
    NotAMember,
    /// The master has never received the tables.
    #[error(
        "this master was a spare, and has no data. Move its folder away, and recover the lost \
         master from the minions' standby copies with --from"
    )]
    Spare,
    /// Another member of the group runs.
    #[error(
        "the master at {0} still answers, so nothing was changed. Stop all masters, and run this \
         command on the one with the least lag in `dfs master list`"
    )]
    OtherMasterRuns(String),
    /// A master or minion runs, but cannot be asked. It may have newer changes.
    #[error(transparent)]
    OtherRelease(dfs_proto::wire::DialError),
    /// The folder is locked by another process, or cannot be created.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The folder is not empty.
    #[error(
        "{} is not empty (there is {found:?}): nothing was changed. Name an empty folder with --data; \
         if a master's data is in this one, start dfs-master with it, or move it away",
        .folder.display()
    )]
    NotEmpty {
        /// The folder.
        folder: PathBuf,
        /// One of its entries.
        found: String,
    },
    /// An address is malformed.
    #[error(transparent)]
    Address(#[from] NotAnAddress),
    /// The minion is unreachable or returned an error.
    #[error("cannot fetch the standby copy from the minion at {at}: {why}")]
    Silent {
        /// The minion's address.
        at: String,
        /// The cause.
        why: String,
    },
    /// The minion has no complete standby copy.
    #[error(
        "the minion at {at} has no standby copy of the master's log: try another minion. \
         Standby minions appear in earlier output of `dfs status`, and have a folder keepsake/ \
         in their data"
    )]
    Nothing {
        /// The minion's address.
        at: String,
    },
    /// The copy belongs to another file system.
    #[error("the copy at {at} belongs to file system {theirs}, not {ours}: it was not used")]
    Foreign {
        /// The copy's address or path.
        at: String,
        /// The expected file system.
        ours: FilesystemId,
        /// The copy's file system.
        theirs: FilesystemId,
    },
    /// Two copies belong to different histories, and neither contains the other.
    #[error(
        "the copy at {later} follows a master that was rebuilt without the last changes in the \
         copy at {longer}: nothing was changed. To choose, name only one of them in --from"
    )]
    Forked {
        /// The address of the copy with the later epoch.
        later: String,
        /// The address of the copy with more entries.
        longer: String,
    },
    /// The copy is damaged.
    #[error(
        "the copy at {at} is damaged: {what}. It was not used: try another minion's copy, or a \
         backup (dfs-master restore)"
    )]
    Damaged {
        /// The copy's address or path.
        at: String,
        /// The file, the offset and the defect.
        what: String,
    },
    /// I/O in the new folder failed.
    #[error("the folder cannot be written: {0}")]
    Disk(#[from] io::Error),
    /// The rebuilt log cannot be opened or written.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The marker cannot be written.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The new master rejected its first command.
    #[error("the recovered master cannot start: {0}")]
    Begin(#[from] FsError),
    /// The authority cannot be read or saved, or belongs to another file system.
    #[error(transparent)]
    Keys(#[from] KeyError),
    /// The authority's folder holds an authority other than the exported one.
    #[error(
        "{} holds a different authority: move it away, or omit --authority if it belongs to this file system",
        .0.display()
    )]
    OtherAuthority(PathBuf),
    /// The minion accepts only TLS, and no authority is at hand.
    #[error(
        "the minion at {0} belongs to a secured file system: pass the exported authority with \
         --authority FILE, or run this on the minion's machine with --from \
         unix:/var/lib/dfs/minion/socket"
    )]
    Secured(String),
    /// None of several copies is usable.
    #[error("none of these copies can be used:\n{0}")]
    None(String),
}

impl RecoverError {
    /// Converts an error from installing a snapshot in the tables.
    pub(super) fn tables(at: &str, file: &str, damage: Damage) -> RecoverError {
        match damage {
            Damage::Disk(why) => RecoverError::Disk(io::Error::other(why)),
            Damage::Content(why) | Damage::Contradiction(why) => RecoverError::Damaged {
                at: at.to_owned(),
                what: format!("{file}: {why}"),
            },
        }
    }
}
