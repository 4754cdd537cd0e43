//! Resolves a path whose last name may be removed.

use crate::{
    admin::Admin,
    args,
    failure::Failure,
    place::Place,
    text::{printable, shell_word},
};
use dfs_proto::{
    attr::{Attr, FileKind},
    error::FsError,
    name::Name,
    service::Subject,
};
use std::{os::unix::ffi::OsStrExt, path::Path};

/// A path in the present tree.
pub(super) struct Target {
    pub(super) admin: Admin,
    /// The path as the user gave it, for messages.
    pub(super) shown: String,
    /// That path as a word of a shell command.
    pub(super) word: String,
    /// The last name in its directory; `None` for the root.
    pub(super) entry: Option<Subject>,
    /// The inode that has the name now.
    pub(super) present: Option<Attr>,
}

/// Turns the error for a missing name into `None`.
fn if_there(found: Result<Attr, Failure>) -> Result<Option<Attr>, Failure> {
    match found {
        Err(Failure::Refused {
            source: FsError::NotFound,
            ..
        }) => Ok(None),
        found => found.map(Some),
    }
}

impl Target {
    /// Connects to the path's master, and looks up the path and its directory.
    pub(super) async fn of(master: &args::Master, path: &Path) -> Result<Target, Failure> {
        let (admin, place) = Admin::of_path(master, path).await?;
        let shown = printable(path.as_os_str().as_bytes());
        let present = if_there(admin.find(&place, false).await)?;
        let inside = Path::new(std::ffi::OsStr::from_bytes(&place.path));
        let mut entry = None;
        if let Some((parent, name)) = inside.parent().zip(inside.file_name()) {
            let above = Place {
                path: parent.as_os_str().as_bytes().to_vec(),
                ..place.clone()
            };
            let Some(directory) = if_there(admin.find(&above, true).await)? else {
                let above = shell_word(path.parent().unwrap_or(path));
                let why =
                    format!("its directory does not exist either; begin with `dfs undo {above}`");
                return Err(Failure::NotUndone { path: shown, why });
            };
            let name = Some(name_of(&shown, name.as_bytes())?);
            entry = Some(Subject {
                directory: directory.inode,
                name,
            });
        }
        let word = shell_word(path);
        Ok(Target {
            admin,
            shown,
            word,
            entry,
            present,
        })
    }

    /// The contents, if the path is a present directory.
    pub(super) fn contents(&self) -> Option<Subject> {
        let directory = self
            .present
            .as_ref()
            .filter(|attr| attr.kind == FileKind::Directory);
        directory.map(|attr| Subject {
            directory: attr.inode,
            name: None,
        })
    }

    /// The failure of an undo of this path.
    pub(super) fn not_undone(&self, why: impl Into<String>) -> Failure {
        Failure::NotUndone {
            path: self.shown.clone(),
            why: why.into(),
        }
    }
}

/// Validates a name for the path `shown`.
pub(super) fn name_of(shown: &str, bytes: &[u8]) -> Result<Name, Failure> {
    Name::new(bytes).map_err(|error| Failure::Refused {
        what: shown.to_owned(),
        source: error.into(),
    })
}
