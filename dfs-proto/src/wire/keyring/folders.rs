//! Finds an identity in a list of folders, and detects files that appear or are replaced.

use dfs_trust::Credentials;
use std::{fs, io, os::unix::fs::MetadataExt, path::PathBuf};

/// A file's inode, length and change time.
type Stamp = Result<(u64, u64, i64, i64), io::ErrorKind>;

/// The folders that may hold an identity, in order of preference.
#[derive(Default)]
pub(super) struct Folders {
    candidates: Vec<PathBuf>,
    stamps: Vec<Stamp>,
    /// The folder in use. The choice is final, so that damage never selects another identity.
    pub(super) chosen: Option<PathBuf>,
    /// Why the last attempt could not use the files that exist.
    pub(super) problem: Option<String>,
    /// Whether that problem is more than a missing permission.
    pub(super) damaged: bool,
}

impl Folders {
    pub(super) fn new(candidates: Vec<PathBuf>) -> Folders {
        Folders {
            candidates,
            ..Folders::default()
        }
    }

    /// Returns the identity if its files have changed since the last call and are usable.
    pub(super) fn reread(&mut self) -> Option<Credentials> {
        let files = self.candidates.iter();
        let files = files.flat_map(|folder| Credentials::FILES.map(|name| folder.join(name)));
        let stamps: Vec<Stamp> = files.map(stamp).collect();
        if stamps == self.stamps && !self.damaged {
            return None;
        }
        (self.stamps, self.problem, self.damaged) = (stamps, None, false);
        for folder in self.candidates.clone() {
            match Credentials::load(&folder) {
                Ok(None) => {}
                Ok(Some(credentials)) => {
                    self.candidates = vec![folder.clone()];
                    (self.chosen, self.problem) = (Some(folder), None);
                    return Some(credentials);
                }
                Err(error) => {
                    self.problem = Some(error.to_string());
                    self.damaged = !error.is_denied();
                    if self.damaged {
                        break;
                    }
                }
            }
        }
        None
    }
}

fn stamp(file: PathBuf) -> Stamp {
    let found = fs::metadata(file).map_err(|error| error.kind())?;
    Ok((found.ino(), found.len(), found.ctime(), found.ctime_nsec()))
}
