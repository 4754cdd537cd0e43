//! Removes a tree, entries first. It follows no symbolic link.

use super::tree::Directory;
use dfs_proto::{attr::FileKind, name::Name};
use std::{
    io::{Error, ErrorKind, Result},
    ops::ControlFlow,
    sync::Arc,
};

/// A directory that is being emptied.
struct Level {
    directory: Arc<dyn Directory>,
    /// The remaining entries, the next one last.
    entries: Vec<(Name, FileKind)>,
    has_failed: bool,
}

impl Level {
    fn of(parent: &dyn Directory, name: &Name) -> Result<Level> {
        let directory = parent.enter(name)?;
        let entries = Vec::from_iter(directory.list()?.into_iter().rev());
        Ok(Level {
            directory,
            entries,
            has_failed: false,
        })
    }
}

/// Removes an entry, and `depth` levels below it, with `remove`. An entry that vanishes meanwhile counts as removed.
///
/// `report` gets the outcome for each entry, with the names that lead there from the first one. The directories
/// above a failure stay, without a report.
pub fn remove_tree(
    (parent, name, kind): (Arc<dyn Directory>, Name, FileKind),
    depth: usize,
    mut remove: impl FnMut(&dyn Directory, &Name, FileKind) -> Result<()>,
    mut report: impl FnMut(&[Name], Result<()>) -> ControlFlow<()>,
) {
    let mut levels = vec![Level {
        directory: parent,
        entries: vec![(name, kind)],
        has_failed: false,
    }];
    let mut names = Vec::new();
    while let Some(level) = levels.last_mut() {
        let outcome = if let Some((name, kind)) = level.entries.pop() {
            let parent = &*level.directory;
            let below = (kind == FileKind::Directory && names.len() < depth)
                .then(|| Level::of(parent, &name));
            names.push(name.clone());
            match below {
                None => remove(parent, &name, kind),
                Some(Ok(below)) => {
                    levels.push(below);
                    continue;
                }
                // An unreadable directory may be empty.
                Some(Err(error)) if error.kind() == ErrorKind::PermissionDenied => {
                    remove(parent, &name, kind).or(Err(error))
                }
                Some(Err(error)) => Err(error),
            }
        } else {
            let has_failed = levels.pop().is_some_and(|level| level.has_failed);
            let (Some(above), Some(name)) = (levels.last_mut(), names.last()) else {
                return;
            };
            if has_failed {
                above.has_failed = true;
                names.pop();
                continue;
            }
            remove(&*above.directory, name, FileKind::Directory)
        };
        let is_gone = |error: &Error| error.kind() == ErrorKind::NotFound;
        let outcome = outcome.or_else(|error| is_gone(&error).then_some(()).ok_or(error));
        levels.last_mut().expect("the entry's directory").has_failed |= outcome.is_err();
        if report(&names[1..], outcome).is_break() {
            return;
        }
        names.pop();
    }
}
