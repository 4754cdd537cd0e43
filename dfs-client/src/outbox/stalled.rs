//! Lets a client show and remove files beside changes that it cannot deliver. Pure.

use super::entry::{Entry, Unsent};
use dfs_proto::{
    attr::{Attr, FileKind, MODE_MASK, SetTime},
    change::{Change, CommitBytes},
    id::InodeId,
    name::Name,
    session::late::{DEPTH_MAX, Stamp},
};
use std::collections::BTreeSet;

impl Unsent {
    fn of(&self, inode: InodeId) -> impl Iterator<Item = &Entry> {
        let entries = self.entries.iter();
        entries.filter(move |entry| entry.step.inodes().any(|one| one == inode))
    }

    /// Whether no entry makes, moves or removes a name of the inode, or its entry `name`. The master's
    /// answer then lacks only the [overlay](Unsent::overlay).
    pub(super) fn shows(&self, inode: InodeId, name: Option<&Name>) -> bool {
        self.of(inode).all(|entry| {
            let names = entry.step.deferred.change.names();
            let is_parent = names.iter().any(|(parent, _)| *parent == inode);
            names.is_empty() || is_parent && name.is_none_or(|name| !names.contains(&(inode, name)))
        })
    }

    /// Adds the acknowledged size, times and rights to the master's attributes, which may have them already.
    pub(super) fn overlay(&self, attr: &mut Attr) {
        for entry in self.of(attr.inode).filter(|entry| !entry.step.is_void) {
            let time = entry.step.deferred.time;
            match &entry.step.deferred.change {
                Change::Commit { files, .. } => {
                    for file in files {
                        let ends = entry
                            .segments
                            .iter()
                            .map(|(at, bytes)| at + bytes.len() as u64);
                        attr.size = attr.size.max(match &file.bytes {
                            CommitBytes::Inline { offset, bytes, .. } => {
                                u64::from(*offset) + bytes.len() as u64
                            }
                            CommitBytes::Extents { .. } => ends.max().unwrap_or(0),
                        });
                        attr.stored = attr.size.min(attr.stored + entry.bytes() as u64);
                        attr.ctime = attr.ctime.max(file.mtime);
                        attr.mtime = attr.ctime;
                    }
                }
                Change::SetAttr { set, .. } => {
                    attr.ctime = attr.ctime.max(time);
                    attr.mode = set.mode.map_or(attr.mode, |mode| mode & MODE_MASK);
                    attr.uid = set.uid.unwrap_or(attr.uid);
                    attr.gid = set.gid.unwrap_or(attr.gid);
                    attr.mtime = match set.mtime {
                        Some(SetTime::At(moment)) => moment,
                        Some(SetTime::Now) => attr.ctime,
                        None => attr.mtime,
                    };
                }
                _ => {
                    attr.ctime = attr.ctime.max(time);
                    if attr.kind == FileKind::Directory && entry.step.subject != attr.inode {
                        attr.mtime = attr.ctime;
                    }
                }
            }
        }
    }

    /// Whether the path of a changed inode has this directory, or is unknown.
    pub(super) fn may_lie_below(&self, directory: InodeId) -> bool {
        let parent = |inode: &InodeId| Some(self.places.0.get(inode)?.parent);
        self.inodes().into_iter().any(|inode| {
            let path = Vec::from_iter(std::iter::successors(Some(inode), parent).take(DEPTH_MAX));
            path.contains(&directory) || !path.contains(&InodeId::ROOT)
        })
    }

    /// Makes the stamps of a directory or file expect this client's removal of one name, which would
    /// otherwise count as newer work. Returns the positions of the changed entries.
    pub(super) fn rebase(&mut self, before: &Attr, after: &Attr) -> Vec<usize> {
        let (inode, versions) = (before.inode, u64::from(before.kind == FileKind::Directory));
        let is_only_change = after.data_version == before.data_version + versions
            && (after.inode, after.mode, after.uid, after.gid)
                == (inode, before.mode, before.uid, before.gid);
        let (mut changed, mut is_reached) = (Vec::new(), false);
        for (at, entry) in self
            .entries
            .iter_mut()
            .enumerate()
            .filter(|_| is_only_change)
        {
            for stamp in entry
                .step
                .found
                .iter_mut()
                .filter(|stamp| stamp.inode == inode)
            {
                if is_reached {
                    // This stamp is the first one of its request if the delivery takes several.
                    stamp.version = stamp.version.map(|version| version + versions);
                    if let Some((ctime, links, _)) = &mut stamp.attributes {
                        *ctime = after.ctime.max(*ctime);
                        *links = (*links + after.links).saturating_sub(before.links);
                    }
                } else if stamp.matches(before, false) {
                    (*stamp, is_reached) = (Stamp::of(after), true);
                }
                changed.extend(is_reached.then_some(at));
            }
        }
        changed
    }

    /// The files that had no name before their first entry, and get none.
    pub(super) fn removed(&self) -> BTreeSet<InodeId> {
        let stamps = self.entries.iter().flat_map(|entry| &entry.step.found);
        let unnamed = stamps.filter(|stamp| matches!(stamp.attributes, Some((_, 0, _))));
        let mut inodes = BTreeSet::from_iter(unnamed.map(|stamp| stamp.inode));
        inodes.retain(|inode| self.shows(*inode, None));
        inodes
    }
}
