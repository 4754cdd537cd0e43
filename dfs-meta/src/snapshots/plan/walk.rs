//! A depth-first cursor over present and removed directories, and the directory that receives their restored
//! names.

use crate::{
    snapshots::{
        sight::Sight,
        tree::{self, NOW},
    },
    tables::{
        damage::Damage,
        key::{KeyBytes, all},
        rows::{DirentRow, InodeRow},
        snapshot::SnapshotView,
        txn::Rows,
    },
};
use bytes::Bytes;
use dfs_proto::{
    id::InodeId,
    name::{LOGS, Name},
    time::Timestamp,
};

/// The entries read at once. They are visited in the order of their listing, which an undo thus restores.
const PAGE: usize = 4096;

/// The names of a directory that a walk visits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Names {
    /// The entries of this snapshot, or of the present.
    In(u32),
    /// The names with an ended entry. The number is the last snapshot of interest.
    Ended(u32),
}

/// One name of a walk.
pub(super) struct Visit<T> {
    pub(super) directory: InodeId,
    pub(super) name: Name,
    pub(super) names: Names,
    /// The inode of an entry of [`Names::In`].
    pub(super) inode: Option<InodeId>,
    /// The value that the directory was entered with.
    pub(super) with: T,
}

#[derive(Debug)]
struct Frame<T> {
    directory: InodeId,
    names: Names,
    with: T,
    /// The length of the directory's path.
    path: usize,
    /// The last name of [`Names::Ended`].
    after: Option<Name>,
    /// The rest of a page of [`Names::In`], last first.
    page: Vec<(Name, InodeId)>,
    /// The key before the next page; `None` after the last one.
    next: Option<Option<KeyBytes>>,
}

/// The directories that are entered and not finished.
#[derive(Debug)]
pub(super) struct Walk<T> {
    frames: Vec<Frame<T>>,
    /// The path of the last name visited.
    path: Vec<u8>,
}

impl<T: Copy> Walk<T> {
    /// Starts at a name, or at the subject's directory.
    pub(super) fn at(name: Option<&Name>) -> Walk<T> {
        Walk {
            frames: Vec::new(),
            path: name.map_or_else(Vec::new, |name| name.as_bytes().to_vec()),
        }
    }

    /// Visits names of the directory that was visited last, before all others.
    pub(super) fn enter(&mut self, directory: InodeId, names: Names, with: T) {
        self.frames.push(Frame {
            directory,
            names,
            with,
            path: self.path.len(),
            after: None,
            page: Vec::new(),
            next: Some(None),
        });
    }

    /// Visits the entries of a present directory, and then its ended names. In this order an undo never
    /// meets its own work. Passes over other inodes, and directories that the user may not list.
    pub(super) fn enter_present(
        &mut self,
        read: &impl Rows,
        sight: &Sight,
        inode: InodeId,
        with: T,
    ) -> Result<(), Damage> {
        let row = tree::linked(
            &SnapshotView {
                read,
                snapshot: NOW,
            },
            inode,
        )?;
        if let Some(row) = row.filter(|row| row.is_directory())
            && sight.lists(read, NOW, inode)?
        {
            self.enter(inode, Names::Ended(NOW), with);
            if row.links > 2 {
                self.enter(inode, Names::In(NOW), with);
            }
        }
        Ok(())
    }

    pub(super) fn is_done(&self) -> bool {
        self.frames.is_empty()
    }

    /// The path of the last name visited, from the subject's directory.
    pub(super) fn path(&self, is_directory: bool) -> Bytes {
        let slash: &[u8] = if is_directory { b"/" } else { b"" };
        [&self.path[..], slash].concat().into()
    }

    /// Does a bounded amount of work, which may find a name.
    pub(super) fn step(&mut self, read: &impl Rows) -> Result<Option<Visit<T>>, Damage> {
        let Some(frame) = self.frames.last_mut() else {
            return Ok(None);
        };
        let found = match (frame.names, frame.next) {
            (Names::Ended(_), _) => {
                frame.after = tree::next_ended(read, frame.directory, frame.after.as_ref())?;
                frame.after.clone().map(|name| (name, None))
            }
            (Names::In(snapshot), Some(after)) if frame.page.is_empty() => {
                let entries = all::entries(frame.directory);
                let (mut page, next) =
                    SnapshotView { read, snapshot }.page::<DirentRow>(entries, after, PAGE)?;
                page.sort_unstable_by_key(|one| one.row.cookie);
                for one in page.iter().rev() {
                    frame.page.push((tree::name_of(one.key())?, one.row.inode));
                }
                frame.next = next.map(Some);
                return Ok(None);
            }
            (Names::In(_), _) => frame.page.pop().map(|(name, inode)| (name, Some(inode))),
        };
        let Some((name, inode)) = found else {
            self.frames.pop();
            return Ok(None);
        };
        self.path.truncate(frame.path);
        self.path.extend((frame.path > 0).then_some(b'/'));
        self.path.extend(name.as_bytes());
        Ok(Some(Visit {
            directory: frame.directory,
            name,
            names: frame.names,
            inode,
            with: frame.with,
        }))
    }
}

/// The directory that receives the names of a directory of the past.
#[derive(Clone, Copy, Debug)]
pub(super) struct Home {
    pub(super) directory: InodeId,
    /// Whether this plan creates it.
    pub(super) is_new: bool,
    pub(super) quota: Option<InodeId>,
    /// Whether this plan gives it a default quota for its subdirectories.
    pub(super) gets_default: bool,
    pub(super) mtime: Option<Timestamp>,
    /// The directory that has the old one's path now.
    pub(super) heir: Option<InodeId>,
}

/// Whether a name has a log beside it now that differs from the one in `directory` of a snapshot.
pub(super) fn has_newer_log(
    past: &SnapshotView<'_, impl Rows>,
    home: Home,
    directory: InodeId,
    name: &Name,
) -> Result<bool, Damage> {
    let logs = LOGS.iter().filter(|_| !home.is_new);
    for log in logs.filter_map(|end| Name::new(&[name.as_bytes(), end].concat()[..]).ok()) {
        if let Some((_, now)) = tree::present(past.read, home.directory, &log)? {
            let entry = past.row::<DirentRow>((directory, &log))?;
            let old = entry
                .map(|entry| tree::linked(past, entry.inode))
                .transpose()?
                .flatten();
            if old.is_none_or(|old| !tree::is_back(&now, &old) || old.mtime != now.mtime) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// A present directory as a target. It gets its mtime of `snapshot` back if the undo makes it whole.
pub(super) fn present(
    read: &impl Rows,
    directory: InodeId,
    snapshot: Option<u32>,
) -> Result<Home, Damage> {
    let row = read.row::<InodeRow>(directory)?;
    let old = snapshot.map(|snapshot| tree::linked(&SnapshotView { read, snapshot }, directory));
    // Earlier steps of this undo add entries, but restore the mtime.
    let has_not_gained = |old: &InodeRow| {
        row.as_ref()
            .is_some_and(|row| row.next_cookie == old.next_cookie || row.mtime == old.mtime)
    };
    Ok(Home {
        directory,
        is_new: false,
        quota: row.as_ref().and_then(|row| row.quota),
        gets_default: false,
        mtime: old
            .transpose()?
            .flatten()
            .filter(has_not_gained)
            .map(|old| old.mtime),
        heir: Some(directory),
    })
}
