//! The folders with a master's secrets: the authority and its own identity.

use dfs_host::paths;
use dfs_proto::{error::FsError, id::FilesystemId};
use dfs_trust::{Authority, FileError, Role};
use std::path::{Path, PathBuf};

/// Why a master's secrets cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The authority belongs to another file system.
    #[error(
        "{} holds the authority of file system {theirs}, not of {ours}: move it away, or name \
         another with --authority",
        .path.display()
    )]
    Foreign {
        /// The authority's folder or file.
        path: PathBuf,
        /// The master's file system.
        ours: FilesystemId,
        /// The authority's file system.
        theirs: FilesystemId,
    },
}

impl From<KeyError> for FsError {
    fn from(error: KeyError) -> FsError {
        FsError::Invalid(error.to_string())
    }
}

/// The locations of a master's secrets.
#[derive(Clone, Debug)]
pub struct Folders {
    /// The authority's folder.
    pub authority: PathBuf,
    /// The folder of the master's identity.
    pub identity: PathBuf,
}

impl Folders {
    /// The defaults for a data folder. Only the machine's default master uses the machine's
    /// folders, so that several masters on one machine never share secrets.
    pub fn of(data: &Path) -> Folders {
        match std::path::absolute(data).is_ok_and(|data| data == paths::master_data()) {
            true => Folders {
                authority: paths::authority(),
                identity: paths::identity(Role::Master),
            },
            false => Folders {
                authority: data.join("authority"),
                identity: data.join("identity"),
            },
        }
    }

    /// Reads the authority of file system `ours`; `None` if the folder is absent or empty.
    pub fn load(&self, ours: FilesystemId) -> Result<Option<Authority>, KeyError> {
        match Authority::load(&self.authority)? {
            Some(other) if other.filesystem() != ours.0 => Err(KeyError::Foreign {
                path: self.authority.clone(),
                ours,
                theirs: FilesystemId(other.filesystem()),
            }),
            found => Ok(found),
        }
    }
}
