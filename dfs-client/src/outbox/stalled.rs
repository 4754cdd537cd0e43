//! Lets a client show and remove files beside changes that it cannot deliver. Pure.

use super::entry::{Entry, Unsent};
use dfs_proto::{
    attr::{Attr, FileKind, without_privileges},
    change::{Change, CommitBytes, Make},
    id::InodeId,
    name::Name,
    session::late::{DEPTH_MAX, Stamp, Step},
};
use std::collections::{BTreeSet, HashMap};

/// The effect of the entries on the listing of one directory.
#[derive(Debug, Default)]
pub(crate) struct Edits {
    /// An entry makes the directory.
    pub(crate) is_new: bool,
    pub(crate) names: HashMap<Name, Edit>,
    /// The cookies that the delivery will use.
    pub(crate) additions: u64,
}

/// The last state of a changed name.
#[derive(Debug, Default)]
pub(crate) struct Edit {
    /// `None` if the name is removed.
    pub(crate) inode: Option<InodeId>,
    /// The position among the additions. A name that is only replaced retains its cookie instead.
    pub(crate) rank: Option<u64>,
    /// The name was removed in between, and has lost its cookie.
    pub(crate) was_removed: bool,
}

/// Whether a removal is that of a directory. `None` for other changes.
pub(crate) fn removal_kind(change: &Change) -> Option<bool> {
    match change {
        Change::Unlink { .. } => Some(false),
        Change::Rmdir { .. } => Some(true),
        Change::Remove { is_directory, .. } => Some(*is_directory),
        _ => None,
    }
}

impl Entry {
    fn stamp(&self, inode: InodeId) -> Option<&Stamp> {
        self.step.found.iter().find(|stamp| stamp.inode == inode)
    }

    /// Whether the entry changes a name in this directory.
    fn is_in(&self, directory: InodeId) -> bool {
        let names = self.step.deferred.change.names();
        names.iter().any(|(parent, _)| *parent == directory)
    }

    /// Whether the entry is a rename over one of its inodes.
    fn replaces(&self, inode: InodeId) -> bool {
        matches!(self.step.deferred.change, Change::Rename { .. })
            && self.step.subject != inode
            && !self.is_in(inode)
    }
}

impl Unsent {
    fn of(&self, inode: InodeId) -> impl Iterator<Item = &Entry> {
        let entries = self.entries.iter();
        entries.filter(move |entry| entry.step.inodes().any(|one| one == inode))
    }

    /// Whether no entry makes the inode, or changes its entry `name`. The master's answer then lacks only
    /// the [overlay](Unsent::overlay).
    pub(super) fn shows(&self, inode: InodeId, name: Option<&Name>) -> bool {
        self.of(inode).all(|entry| {
            let deferred = &entry.step.deferred;
            deferred.inode != Some(inode)
                && name.is_none_or(|name| !deferred.change.names().contains(&(inode, name)))
        })
    }

    /// Whether an entry makes, moves or removes a name of the inode.
    pub(super) fn moves(&self, inode: InodeId) -> bool {
        self.of(inode)
            .any(|entry| !entry.step.deferred.change.names().is_empty() && !entry.is_in(inode))
    }

    /// Whether the inode has entries, and none of them is certain to be set aside.
    fn predicts(&self, inode: InodeId) -> bool {
        self.of(inode).next().is_some() && self.of(inode).all(|entry| !entry.step.is_void)
    }

    /// The step that makes an inode.
    pub(crate) fn creation(&self, inode: InodeId) -> Option<&Step> {
        let first = &self.of(inode).next()?.step;
        (first.deferred.inode == Some(inode) && self.predicts(inode)).then_some(first)
    }

    /// The inode that the entries leave under a name. The outer `None` means that the master must answer.
    pub(crate) fn named(&self, directory: InodeId, name: &Name) -> Option<Option<InodeId>> {
        let place = (directory, name);
        let changes = |entry: &&Entry| entry.step.deferred.change.names().contains(&place);
        match self.of(directory).filter(changes).last() {
            _ if !self.predicts(directory) => None,
            Some(last) => Some((last.name() == Some(place)).then_some(last.step.subject)),
            None => self.creation(directory).map(|_| None),
        }
    }

    /// The changes of a directory's listing.
    pub(crate) fn edits(&self, directory: InodeId) -> Option<Edits> {
        let mut edits = self.predicts(directory).then(|| Edits {
            is_new: self.creation(directory).is_some(),
            ..Edits::default()
        })?;
        for entry in self.of(directory) {
            let names = entry.step.deferred.change.names().into_iter();
            for place in names.filter(|(parent, _)| *parent == directory) {
                let edit = edits.names.entry(place.1.clone()).or_default();
                edit.inode = (entry.name() == Some(place)).then_some(entry.step.subject);
                edit.was_removed |= edit.inode.is_none();
                if edit.inode.is_some() && !entry.step.inodes().any(|one| entry.replaces(one)) {
                    edit.rank = Some(edits.additions);
                    edits.additions += 1;
                }
            }
        }
        Some(edits)
    }

    /// The stamps of a removal of `target` that follows all entries, or `None` if it need not or cannot.
    /// `applied` is its directory at the master, unless an entry makes that.
    pub(crate) fn stamps_for_removal(
        &self,
        (parent, name): (InodeId, &Name),
        target: &Attr,
        applied: Option<&Attr>,
    ) -> Option<Vec<Stamp>> {
        let must_follow = target.kind == FileKind::Directory || self.moves(target.inode);
        let is_there = |named| named == Some(target.inode);
        let of_parent = match self.of(parent).next() {
            Some(_) => self.next_stamp(parent)?,
            None => Stamp::of(applied?),
        };
        let stamps = vec![self.next_stamp(target.inode)?, of_parent];
        (must_follow && self.named(parent, name).is_none_or(is_there)).then_some(stamps)
    }

    /// The stamp that an inode has after its entries. It counts only if a new request begins there.
    fn next_stamp(&self, inode: InodeId) -> Option<Stamp> {
        let last = self.of(inode).last().filter(|_| self.predicts(inode))?;
        let is_written = matches!(last.step.deferred.change, Change::Commit { .. });
        let version = match last.stamp(inode) {
            Some(stamp) => stamp.version? + u64::from(is_written || last.is_in(inode)),
            None => 0,
        };
        Some(Stamp::of_content(inode, Some(version)))
    }

    /// The link count after the entries, if they change it.
    fn links(&self, attr: &Attr) -> Option<u32> {
        let (inode, mut links) = (attr.inode, None);
        let is_directory = attr.kind == FileKind::Directory;
        for entry in self.of(inode).filter(|entry| !entry.step.is_void) {
            let stamped = entry.stamp(inode).and_then(|stamp| stamp.attributes);
            let before = links.or(stamped.map(|(_, links, _)| links));
            let before = before.unwrap_or(attr.links);
            let (change, is_subject) = (&entry.step.deferred.change, entry.step.subject == inode);
            links = match (change, removal_kind(change)) {
                (Change::Make { .. }, _) if is_subject => Some(1 + u32::from(is_directory)),
                (Change::Make { what, .. }, _) if *what == Make::Directory => Some(before + 1),
                (Change::Link { .. }, _) if is_subject => Some(before + 1),
                (_, Some(true)) if is_subject => Some(0),
                (_, Some(is_rmdir)) if is_rmdir || is_subject => Some(before.saturating_sub(1)),
                _ if entry.replaces(inode) => Some(before.saturating_sub(1)),
                _ => links,
            };
        }
        links
    }

    /// Adds the acknowledged size, links, times and rights to the master's attributes, which may have them already.
    pub(crate) fn overlay(&self, attr: &mut Attr) {
        attr.links = self.links(attr).unwrap_or(attr.links);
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
                        if file.kill_privileges {
                            attr.mode = without_privileges(attr.mode);
                        }
                    }
                }
                Change::SetAttr { set, .. } => {
                    attr.ctime = attr.ctime.max(time);
                    set.apply(attr);
                }
                _ => {
                    attr.ctime = attr.ctime.max(time);
                    if entry.is_in(attr.inode) {
                        attr.mtime = attr.ctime;
                        // The cache holder retains a listing while this number stays.
                        attr.data_version += 1;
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
        inodes.retain(|inode| !self.moves(*inode));
        inodes
    }
}
