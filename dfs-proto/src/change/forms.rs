//! The names that a change affects, and its special forms.

use super::{Change, Remover, RenameMode};
use crate::{id::InodeId, name::Name};

impl Change {
    /// The change that removes a name.
    pub fn removal(
        parent: InodeId,
        name: Name,
        is_directory: bool,
        remover: Option<Remover>,
    ) -> Change {
        match remover {
            Some(remover) => Change::Remove {
                parent,
                name,
                is_directory,
                remover,
            },
            None if is_directory => Change::Rmdir { parent, name },
            None => Change::Unlink { parent, name },
        }
    }

    /// The names that the change adds, replaces or removes, each with its directory.
    pub fn names(&self) -> Vec<(InodeId, &Name)> {
        match self {
            Change::Make { parent, name, .. }
            | Change::Link { parent, name, .. }
            | Change::LinkUnnamed { parent, name, .. }
            | Change::Unlink { parent, name }
            | Change::Rmdir { parent, name }
            | Change::Remove { parent, name, .. } => vec![(*parent, name)],
            Change::Rename {
                parent,
                name,
                new_parent,
                new_name,
                ..
            } => vec![(*parent, name), (*new_parent, new_name)],
            _ => Vec::new(),
        }
    }

    /// Whether this is a rename that also creates an inode.
    pub fn leaves_whiteout(&self) -> bool {
        matches!(
            self,
            Change::Rename {
                mode: RenameMode::Whiteout { .. },
                ..
            }
        )
    }

    /// The file that a rename gives its first name.
    pub fn renames_unnamed(&self) -> Option<InodeId> {
        match self {
            Change::Rename {
                mode: RenameMode::Unnamed(inode),
                ..
            } => Some(*inode),
            _ => None,
        }
    }
}
