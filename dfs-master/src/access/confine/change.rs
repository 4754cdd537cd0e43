//! Checks every inode that a limited client's change names, and squashes root in it.
//!
//! Blocks need no check here. The applier accepts only a session's own blocks, and answers for a
//! foreign block as for a missing one (D6).

use super::bounds::{self, Bounds, Need};
use dfs_proto::{
    attr::{FileKind, SetAttr, SetTime},
    change::{Caller, Change, Make, RenameMode},
    error::FsError,
    id::InodeId,
    name::Name,
    session::redo::Redo,
};

/// An id that no inode has.
const NO_INODE: InodeId = InodeId(0);

impl Bounds<'_> {
    /// Translates a change, or rejects it.
    #[rustfmt::skip]
    pub(super) fn admit_change(self, change: &mut Change) -> Result<(), FsError> {
        match change {
            Change::Make { parent, what, mode, caller, .. } => self.make(parent, what, mode, caller),
            Change::MakeUnnamed { parent, mode, caller } => {
                self.make(parent, &Make::File { open: true }, mode, caller)
            }
            Change::Link { inode, parent, .. } | Change::LinkUnnamed { inode, parent, .. } => {
                self.admit(inode, Need::Write)?;
                self.admit(parent, Need::Write)
            }
            Change::Unlink { parent, name } | Change::Rmdir { parent, name }
            | Change::Remove { parent, name, .. } => {
                self.remove(parent, name, false)
            }
            Change::Rename { parent, name, new_parent, new_name, mode } => {
                self.rename((parent, name), (new_parent, new_name), mode)
            }
            // The reply checks the file.
            Change::OpenNamed { parent, .. } => self.admit(parent, Need::Search),
            Change::SetAttr { inode, set } => self.setattr(inode, set),
            Change::SetXattr { inode, name, .. } => {
                self.admit(inode, Need::to_set(name))?;
                self.check_privilege(bounds::is_privileged(name))
            }
            Change::RemoveXattr { inode, name } => {
                self.admit(inode, Need::to_set(name))?;
                // Any writer's kernel removes a file's capabilities.
                self.check_privilege(name.starts_with(b"trusted."))
            }
            Change::Open { inode, truncate: false, kill_privileges: false }
            | Change::Lock { inode, .. } => self.admit(inode, Need::Read),
            Change::Open { inode, .. } | Change::Fallocate { inode, .. } => {
                self.admit(inode, Need::Write)
            }
            Change::CloneRange { source, inode, .. } => {
                self.admit(inode, Need::Write)?;
                self.admit(source, Need::Read)
            }
            Change::Commit { files, .. } => {
                files.iter_mut().try_for_each(|file| self.admit(&mut file.inode, Need::Write))
            }
            // The inode only selects a policy, and may be deleted.
            Change::Allocate { inode, .. } => {
                if self.admit(inode, Need::Stat).is_err() {
                    *inode = NO_INODE;
                }
                self.check_writable()
            }
            Change::Access { accesses } => {
                accesses.retain_mut(|access| self.admit(&mut access.inode, Need::Read).is_ok());
                // A read-only client reports its reads too, or a cleaner would take its files for unused.
                Ok(())
            }
            // These affect only inodes that the session holds open, which may have left the subtree.
            Change::Close { inodes } => {
                inodes.iter_mut().for_each(|inode| self.inward(inode));
                Ok(())
            }
            Change::Unlock { inode, .. } => {
                self.inward(inode);
                Ok(())
            }
            Change::Locks { inode, .. } => self.admit(inode, Need::Stat),
            Change::Reset { locks } | Change::ResetPart { locks, .. } => {
                locks.retain_mut(|(inode, _)| self.admit(inode, Need::Stat).is_ok());
                Ok(())
            }
            Change::Seal { .. } | Change::Sync | Change::EndSession => Ok(()),
            Change::Redo(Redo::Begin { files, .. }) => {
                files.iter_mut().try_for_each(|file| self.admit(file, Need::Write))?;
                self.admit_span(files)
            }
            // The applier accepts only the files that `Begin` has named.
            Change::LeaseIds | Change::Outbox(_) | Change::Redo(_) => self.check_writable(),
        }
    }

    fn make(
        self,
        parent: &mut InodeId,
        kind: &Make,
        mode: &mut u16,
        caller: &mut Caller,
    ) -> Result<(), FsError> {
        self.admit(parent, Need::Write)?;
        if self.rights.squash {
            bounds::id(&mut caller.uid);
            bounds::id(&mut caller.gid);
            if *kind != Make::Directory {
                // The file may inherit the directory's group.
                bounds::file_mode(mode, self.row(*parent)?.gid);
            }
        }
        // Any user may create device 0, the whiteout of overlayfs.
        self.check_privilege(matches!(kind, Make::CharDevice(1..) | Make::BlockDevice(_)))
    }

    fn rename(
        self,
        (parent, name): (&mut InodeId, &Name),
        (new_parent, new_name): (&mut InodeId, &Name),
        mode: &mut RenameMode,
    ) -> Result<(), FsError> {
        let moves = parent != new_parent;
        if let RenameMode::Whiteout { caller, .. } = mode {
            self.make(parent, &Make::CharDevice(0), &mut 0, caller)?;
        }
        if let RenameMode::Unnamed(inode) = mode {
            self.admit(inode, Need::Write)?;
        }
        self.remove(parent, name, moves)?;
        self.remove(new_parent, new_name, moves)
    }

    /// Checks the removal or replacement of a name. With `moves`, the entry gets another parent.
    fn remove(self, parent: &mut InodeId, name: &Name, moves: bool) -> Result<(), FsError> {
        self.admit(parent, Need::Write)?;
        if !self.rights.squash {
            return Ok(());
        }
        let entry = match self.leader.reader.lookup(*parent, name) {
            Err(FsError::NotFound) => return Ok(()),
            entry => entry?.answer,
        };
        if moves && entry.kind == FileKind::Directory {
            bounds::check(&entry, Need::Write)?;
        }
        bounds::check_removal(&self.row(*parent)?.attr(*parent), &entry)
    }

    fn setattr(self, inode: &mut InodeId, set: &mut SetAttr) -> Result<(), FsError> {
        let is_explicit = |time| matches!(time, Some(SetTime::At(_)));
        let owner_only = set.mode.is_some()
            || set.uid.or(set.gid).is_some()
            || is_explicit(set.atime)
            || is_explicit(set.mtime);
        self.admit(inode, if owner_only { Need::Own } else { Need::Write })?;
        if self.rights.squash {
            set.uid.iter_mut().chain(&mut set.gid).for_each(bounds::id);
            let row = self.row(*inode)?;
            if let Some(mode) = set.mode.as_mut().filter(|_| !row.is_directory()) {
                bounds::file_mode(mode, set.gid.unwrap_or(row.gid));
            }
        }
        Ok(())
    }

    fn check_privilege(self, needs_root: bool) -> Result<(), FsError> {
        match needs_root && self.rights.squash {
            true => Err(FsError::NotPermitted),
            false => Ok(()),
        }
    }
}
