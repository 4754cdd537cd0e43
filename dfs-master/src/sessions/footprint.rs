//! Classifies a change: the names and inodes that it modifies, and the leases and space involved.
//!
//! [`footprint`] is pure and borrows from the change, so it allocates nothing.

use dfs_proto::{
    change::{Change, FileCommit, Make, RangeMode},
    id::InodeId,
    name::Name,
    session::redo::Redo,
};

/// A name in a directory.
type Entry<'a> = (InodeId, &'a Name);

/// The effects of a change that the leader must prepare for.
#[derive(Debug, Default)]
pub(crate) struct Footprint<'a> {
    /// The distinct names that change.
    pub(crate) names: [Option<Entry<'a>>; 2],
    /// Whether existing entries under those names can be removed or replaced.
    pub(crate) removes: bool,
    /// The inodes that change, beside those reached through the names.
    pub(crate) target: Target<'a>,
    /// Whether the target's data or size changes.
    pub(crate) content: bool,
    /// The file whose size is set, and its new size.
    pub(crate) truncates: Option<(InodeId, u64)>,
    /// The file on which the change must follow writes buffered under an earlier leader.
    pub(crate) overtakes: Option<InodeId>,
    /// The file on which the session may get a read lease.
    pub(crate) read_lease: Option<InodeId>,
    /// Whether the session may get the write lease on the target, which it creates or empties.
    pub(crate) write_lease: bool,
    /// The files that the session closes.
    pub(crate) closes: &'a [InodeId],
    /// Whether the session ends.
    pub(crate) ends_session: bool,
    /// The treatment of the change while the master's disk is full.
    pub(crate) on_full_disk: OnFullDisk,
}

/// The inodes that a change modifies directly.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Target<'a> {
    #[default]
    None,
    /// A new inode, whose id the leader allocates.
    New { directory: bool },
    /// An inode that is not a directory.
    File(InodeId),
    /// An inode of any kind.
    Inode(InodeId),
    /// The files of a commit.
    Commit(&'a [FileCommit]),
}

/// Whether a change is accepted while the master's disk is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum OnFullDisk {
    #[default]
    Refused,
    /// Writes that were accepted under a space grant must still be stored.
    NeedsGrant,
    /// The change frees space, or is needed to read and to delete.
    Accepted,
}

/// Returns the footprint of a change.
pub(crate) fn footprint(change: &Change) -> Footprint<'_> {
    use OnFullDisk::{Accepted, NeedsGrant};
    let none = Footprint::default();
    match change {
        Change::Make {
            parent, name, what, ..
        } => create(what).named(*parent, name),
        Change::MakeUnnamed { .. } => create(&Make::File { open: true }),
        Change::Link {
            inode,
            parent,
            name,
        }
        | Change::LinkUnnamed {
            inode,
            parent,
            name,
        } => modify(Target::File(*inode)).named(*parent, name),
        Change::Unlink { parent, name }
        | Change::Rmdir { parent, name }
        | Change::Remove { parent, name, .. } => {
            remove((*parent, name), None).on_full_disk(Accepted)
        }
        Change::Rename {
            parent,
            name,
            new_parent,
            new_name,
            ..
        } => rename(change, (*parent, name), (*new_parent, new_name)),
        Change::SetAttr { inode, set } => set_attr(*inode, set.size),
        Change::SetXattr { inode, .. } | Change::RemoveXattr { inode, .. } => {
            modify(Target::Inode(*inode))
        }
        Change::Open {
            inode,
            truncate,
            kill_privileges,
        } => open(*inode, *truncate, *kill_privileges),
        Change::Fallocate { inode, mode, .. } if *mode == RangeMode::Extend => write(*inode),
        Change::Fallocate { inode, .. } => write(*inode).on_full_disk(Accepted),
        // A clone leaves its source unchanged.
        Change::CloneRange { inode, .. } => write(*inode),
        Change::Allocate { .. } => none.on_full_disk(NeedsGrant),
        Change::Commit { files, .. } => Footprint {
            content: true,
            ..modify(Target::Commit(files)).on_full_disk(NeedsGrant)
        },
        Change::Close { inodes } => Footprint {
            closes: inodes,
            ..none.on_full_disk(Accepted)
        },
        Change::EndSession => end_session(),
        // Locks have no target to recall: the wait queues notify their waiters.
        Change::Lock { inode, .. } => Footprint {
            read_lease: Some(*inode),
            overtakes: Some(*inode),
            ..none.on_full_disk(Accepted)
        },
        Change::Unlock { .. }
        | Change::Locks { .. }
        | Change::Seal { .. }
        | Change::Sync
        | Change::Reset { .. }
        | Change::ResetPart { .. }
        | Change::Outbox(_)
        | Change::OpenNamed { .. }
        | Change::Redo(Redo::Log(_) | Redo::End(_))
        | Change::LeaseIds => none.on_full_disk(Accepted),
        // A stale atime may stay cached. Otherwise each read would recall the file's attributes
        // from all other sessions.
        Change::Access { .. } | Change::Redo(Redo::Begin { .. }) => none,
    }
}

fn end_session() -> Footprint<'static> {
    Footprint {
        ends_session: true,
        ..Footprint::default().on_full_disk(OnFullDisk::Accepted)
    }
}

fn modify(target: Target<'_>) -> Footprint<'_> {
    Footprint {
        target,
        ..Footprint::default()
    }
}

fn create(kind: &Make) -> Footprint<'static> {
    let directory = matches!(kind, Make::Directory);
    Footprint {
        write_lease: matches!(kind, Make::File { open: true }),
        ..modify(Target::New { directory })
    }
}

fn remove<'a>(entry: Entry<'a>, replaced: Option<Entry<'a>>) -> Footprint<'a> {
    Footprint {
        names: [Some(entry), replaced.filter(|other| *other != entry)],
        removes: true,
        ..Footprint::default()
    }
}

fn rename<'a>(change: &Change, from: Entry<'a>, to: Entry<'a>) -> Footprint<'a> {
    Footprint {
        target: change.renames_unnamed().map_or(Target::None, Target::File),
        ..remove(from, Some(to))
    }
}

fn write(inode: InodeId) -> Footprint<'static> {
    Footprint {
        content: true,
        overtakes: Some(inode),
        ..modify(Target::File(inode))
    }
}

fn resize(inode: InodeId, size: u64) -> Footprint<'static> {
    Footprint {
        truncates: Some((inode, size)),
        ..write(inode).on_full_disk(OnFullDisk::Accepted)
    }
}

fn set_attr(inode: InodeId, size: Option<u64>) -> Footprint<'static> {
    Footprint {
        target: Target::Inode(inode),
        ..size.map(|size| resize(inode, size)).unwrap_or_default()
    }
}

fn open(inode: InodeId, truncate: bool, kill_privileges: bool) -> Footprint<'static> {
    let effect = match (truncate, kill_privileges) {
        (true, _) => resize(inode, 0),
        (false, true) => modify(Target::File(inode)),
        (false, false) => Footprint::default(),
    };
    Footprint {
        read_lease: Some(inode),
        write_lease: truncate,
        ..effect.on_full_disk(OnFullDisk::Accepted)
    }
}

impl<'a> Footprint<'a> {
    fn named(mut self, directory: InodeId, name: &'a Name) -> Self {
        self.names[0] = Some((directory, name));
        self
    }

    fn on_full_disk(mut self, treatment: OnFullDisk) -> Self {
        self.on_full_disk = treatment;
        self
    }

    /// The file on which the session may get the write lease. `new` is the id of a new target.
    pub(crate) fn write_lease_on(&self, new: Option<InodeId>) -> Option<InodeId> {
        let file = match self.target {
            Target::File(inode) => Some(inode),
            _ => new,
        };
        file.filter(|_| self.write_lease)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::attr::SetAttr;

    const FILE: InodeId = InodeId(7);

    #[test]
    fn a_rename_onto_itself_has_one_name() {
        let name = Name::new(b"a").unwrap();
        let (from, to) = ((InodeId(1), &name), (InodeId(2), &name));
        assert_eq!(remove(from, Some(from)).names, [Some(from), None]);
        assert_eq!(remove(from, Some(to)).names, [Some(from), Some(to)]);
    }

    #[test]
    fn only_a_truncating_open_counts_as_a_write() {
        for (truncate, kill_privileges, target, written) in [
            (false, false, Target::None, None),
            (false, true, Target::File(FILE), None),
            (true, false, Target::File(FILE), Some(FILE)),
        ] {
            let change = Change::Open {
                inode: FILE,
                truncate,
                kill_privileges,
            };
            let found = footprint(&change);
            assert_eq!((found.target, found.content), (target, truncate));
            assert_eq!(found.read_lease, Some(FILE));
            assert_eq!(found.overtakes, written);
            assert_eq!(found.write_lease_on(None), written);
        }
    }

    #[test]
    fn a_new_inode_gets_the_write_lease_only_as_an_open_file() {
        let lease = |kind| create(&kind).write_lease_on(Some(FILE));
        assert_eq!(lease(Make::File { open: true }), Some(FILE));
        assert_eq!(lease(Make::File { open: false }), None);
        assert_eq!(lease(Make::Directory), None);
    }

    #[test]
    fn a_full_disk_accepts_setattr_only_with_a_size() {
        let treatment = |size| {
            let set = SetAttr {
                size,
                ..SetAttr::default()
            };
            footprint(&Change::SetAttr { inode: FILE, set }).on_full_disk
        };
        assert_eq!(treatment(Some(0)), OnFullDisk::Accepted);
        assert_eq!(treatment(None), OnFullDisk::Refused);
    }
}
