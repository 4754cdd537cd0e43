//! Defers the creation of a small file together with its content.
//!
//! The changes share a batch, which the master applies in one transaction after the content is synced. No other
//! client therefore sees an empty file or a temporary name, not even after a crash.

use super::{Draft, predict};
use crate::{
    link::{Reply, Source},
    write::Charge,
};
use bytes::Bytes;
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Caller, Change, Changed, CommitBytes, FileCommit, Make, RenameMode},
    extent::INLINE_BYTES_MAX,
    id::InodeId,
    name::Name,
    session::{Scope, late::Stamp},
};

/// The bits of a mode that a new file takes from the replaced one.
const PERMISSIONS: u16 = 0o777;

/// A file that appears with all its content.
pub(crate) struct WholeFile<'a> {
    pub(crate) parent: InodeId,
    pub(crate) name: &'a Name,
    pub(crate) mode: u16,
    pub(crate) caller: Caller,
    pub(crate) content: &'a Bytes,
    /// The file with this name as the caller has checked it, and a temporary name for its successor.
    pub(crate) replaced: Option<(&'a Attr, Name)>,
}

impl WholeFile<'_> {
    /// The name under which the file is created.
    pub(crate) fn first_name(&self) -> &Name {
        self.replaced.as_ref().map_or(self.name, |(_, name)| name)
    }

    /// The change that creates the file.
    pub(crate) fn make(&self) -> Change {
        Change::Make {
            parent: self.parent,
            name: self.first_name().clone(),
            what: Make::File { open: true },
            mode: self.permissions().0,
            caller: self.permissions().1,
        }
    }

    /// The change that replaces the old file.
    pub(crate) fn rename(&self) -> Change {
        Change::Rename {
            parent: self.parent,
            name: self.first_name().clone(),
            new_parent: self.parent,
            new_name: self.name.clone(),
            mode: RenameMode::Replace,
        }
    }

    fn permissions(&self) -> (u16, Caller) {
        match self.replaced {
            Some((old, _)) => (
                old.mode,
                Caller {
                    umask: 0,
                    ..self.caller
                },
            ),
            None => (self.mode, self.caller),
        }
    }
}

/// The predicted replies to the changes of a [`WholeFile`].
pub(crate) struct WholeReplies {
    pub(crate) made: Reply<Changed>,
    /// The file with its content.
    pub(crate) filled: (Attr, Source),
    pub(crate) renamed: Option<Reply<Changed>>,
}

/// Whether a new file has all that an old one has, apart from the content.
fn can_succeed(old: &Attr, new: &Attr) -> bool {
    let is_plain = (old.kind, old.links, old.xattrs) == (FileKind::File, 1, 0);
    let rights = |file: &Attr| (file.mode, file.uid, file.gid, file.policy);
    is_plain && !old.acls.access && old.mode & !PERMISSIONS == 0 && rights(old) == rights(new)
}

impl Draft<'_> {
    /// Defers all changes of the file, or none.
    pub(crate) fn defer_whole(&mut self, file: &WholeFile<'_>) -> Option<WholeReplies> {
        let directory = self.leased(file.parent)?;
        let old = self.entry(&directory, file.name)?;
        if old.as_ref().map(Stamp::of) != file.replaced.as_ref().map(|(old, _)| Stamp::of(old)) {
            return None;
        }
        let (inode, make) = (InodeId(self.window.ids.clone()?.next()?), file.make());
        let (mode, caller) = file.permissions();
        let how = (&Make::File { open: true }, mode, caller);
        let made = predict::make(directory.clone(), inode, how, self.time)
            .filter(|made| self.is_certain(&make, made))?;
        let Changed::Made {
            attr: empty,
            parent,
        } = made.clone()
        else {
            return None;
        };
        let size = file.content.len() as u64;
        let full = match size {
            0 => empty.clone(),
            _ => predict::commit(empty.clone(), size, false, self.time),
        };
        let renamed = match old {
            Some(old)
                if can_succeed(&old, &full)
                    && self.quota(old.inode) == self.quota(parent.inode) =>
            {
                let found = [&full, &parent, &old].map(Stamp::of).to_vec();
                let (from, to) = ((full.clone(), parent.clone()), (Some(old), parent));
                Some((predict::rename(from, to, self.time)?, found))
            }
            Some(_) => return None,
            None => None,
        };
        let charge = self.charge_for(&full, file.parent)?;

        let before = self.window.queue.last();
        let made = self.accept(&make, made, vec![Stamp::of(&directory)]);
        let filled = match size {
            0 => (empty, made.source),
            _ => self.fill(empty, file.content, charge),
        };
        let renamed = renamed.map(|(answer, found)| self.accept(&file.rename(), answer, found));
        self.window.queue.join_after(before);
        Some(WholeReplies {
            made,
            filled,
            renamed,
        })
    }

    /// Takes the space for a new file's content, if a batch can be expected to store it within milliseconds.
    fn charge_for(&self, file: &Attr, parent: InodeId) -> Option<Charge> {
        let scope = Scope {
            quota: self.quota(parent),
            policy: file.policy,
        };
        let grants = &self.core.grants;
        self.syncs_soon(file)
            .then(|| grants.try_charge(&grants.account(scope), file.size))?
    }

    fn fill(&mut self, empty: Attr, content: &Bytes, charge: Charge) -> (Attr, Source) {
        let size = content.len() as u64;
        let in_blocks = (size > u64::from(INLINE_BYTES_MAX)).then(|| content.clone());
        let bytes = match in_blocks {
            Some(_) => CommitBytes::Extents {
                extents: Vec::new(),
                from_inline: None,
            },
            None => CommitBytes::Inline {
                offset: 0,
                bytes: content.clone(),
                data_version: empty.data_version,
            },
        };
        let commit = FileCommit {
            inode: empty.inode,
            truncations: empty.truncations,
            mtime: self.time,
            kill_privileges: false,
            bytes,
        };
        self.defer_commit(
            (empty, size),
            commit,
            (in_blocks, true),
            (vec![charge], None),
        )
    }
}
