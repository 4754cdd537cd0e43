//! Acknowledged changes in a form that another session can apply, and that can be saved. Pure.
//!
//! These types are a disk format: see docs/internals/on-disk.md.

pub(crate) use crate::record::Seen;
use bytes::Bytes;
use dfs_proto::{attr::Attr, change::Change, id::InodeId, name::Name, time::Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

/// The most names in a path. Stale places can form a cycle.
const DEPTH_MAX: usize = 256;

/// The effect of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Action {
    /// A deferred change of names or attributes.
    Change(Change),
    /// Bytes at these offsets. A later segment wins.
    Write {
        segments: Vec<(u64, Bytes)>,
        kill_privileges: bool,
    },
}

/// One acknowledged change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) action: Action,
    /// The time that programs have seen for the change.
    pub(crate) time: Timestamp,
    /// The inode that the change creates, writes, moves, links or removes.
    pub(crate) subject: Seen,
    /// The inode that a rename replaces.
    pub(crate) replaced: Option<Seen>,
}

impl Step {
    /// The directories whose entries the step changes.
    pub(crate) fn directories(&self) -> Vec<InodeId> {
        match &self.action {
            Action::Change(Change::Rename {
                parent, new_parent, ..
            }) => vec![*parent, *new_parent],
            Action::Change(
                Change::Make { parent, .. }
                | Change::Link { parent, .. }
                | Change::Unlink { parent, .. }
                | Change::Rmdir { parent, .. }
                | Change::Remove { parent, .. },
            ) => vec![*parent],
            _ => Vec::new(),
        }
    }

    /// All inodes that the step modifies.
    pub(crate) fn inodes(&self) -> Vec<InodeId> {
        let mut inodes = self.directories();
        inodes.push(self.subject.inode);
        inodes.extend(self.replaced.map(|replaced| replaced.inode));
        inodes
    }

    /// The name that the step gives to its subject.
    fn place(&self) -> Option<(InodeId, Name)> {
        match &self.action {
            Action::Change(
                Change::Make { parent, name, .. }
                | Change::Link { parent, name, .. }
                | Change::Rename {
                    new_parent: parent,
                    new_name: name,
                    ..
                },
            ) => Some((*parent, name.clone())),
            _ => None,
        }
    }
}

/// An inode that the replay has created or written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replayed {
    /// The inode that stands for it now; `None` if it met a conflict and is removed later anyway.
    pub(crate) inode: Option<InodeId>,
    /// The data version after the last step.
    pub(crate) version: u64,
    /// The inode is in the directory of conflicts.
    pub(crate) is_rescued: bool,
}

impl Replayed {
    pub(crate) fn of(attr: &Attr, is_rescued: bool) -> Replayed {
        Replayed {
            inode: Some(attr.inode),
            version: attr.data_version,
            is_rescued,
        }
    }
}

/// Unapplied steps in order, with all that their replay needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Steps {
    pub(crate) queue: VecDeque<Step>,
    /// The last known directory and name of the affected inodes and their ancestors.
    pub(crate) places: BTreeMap<InodeId, (InodeId, Name)>,
    /// The results so far, by original inode.
    pub(crate) replayed: BTreeMap<InodeId, Replayed>,
    /// Files whose locks ended with the session, with their data versions.
    pub(crate) unlocked: BTreeMap<InodeId, u64>,
    /// The replay has begun the first step, whose change may have been applied.
    pub(crate) is_begun: bool,
}

impl Steps {
    pub(crate) fn push(&mut self, step: Step) {
        if let Some(place) = step.place() {
            self.places.insert(step.subject.inode, place);
        }
        self.queue.push_back(step);
    }

    pub(crate) fn append(&mut self, later: Steps) {
        self.is_begun |= self.queue.is_empty() && later.is_begun;
        self.queue.extend(later.queue);
        self.places.extend(later.places);
        self.replayed.extend(later.replayed);
        self.unlocked.extend(later.unlocked);
    }

    /// Completes the places from the names in the cache.
    pub(crate) fn learn_places(&mut self, cached: &HashMap<InodeId, (InodeId, Name)>) {
        let inodes = self.queue.iter().flat_map(Step::inodes);
        let inodes: BTreeSet<InodeId> = inodes.chain(self.unlocked.keys().copied()).collect();
        for mut inode in inodes {
            for _ in 0..DEPTH_MAX {
                let Some(place) = self.places.get(&inode).or(cached.get(&inode)).cloned() else {
                    break;
                };
                let parent = place.0;
                self.places.insert(inode, place);
                inode = parent;
            }
        }
    }

    /// The names from the root to an inode. An unknown beginning is named by its inode.
    pub(crate) fn path(&self, mut inode: InodeId) -> Vec<Name> {
        let mut names = Vec::new();
        while inode != InodeId::ROOT {
            match self.places.get(&inode).filter(|_| names.len() < DEPTH_MAX) {
                Some((parent, name)) => {
                    names.push(name.clone());
                    inode = *parent;
                }
                None => {
                    names.extend(Name::new(format!("inode-{inode}").as_bytes()));
                    break;
                }
            }
        }
        names.reverse();
        names
    }

    /// The path of an inode, for a message.
    pub(crate) fn display(&self, inode: InodeId) -> String {
        let path = self.path(inode);
        path.iter().map(|name| format!("/{name}")).collect()
    }

    /// The paths of the affected files and directories, sorted.
    pub(crate) fn paths(&self) -> Vec<String> {
        let subjects: BTreeSet<InodeId> = self.queue.iter().map(|s| s.subject.inode).collect();
        let paths: BTreeSet<String> = subjects.into_iter().map(|s| self.display(s)).collect();
        paths.into_iter().collect()
    }

    /// Whether a pending step removes the last name of an inode.
    pub(crate) fn removes(&self, inode: InodeId) -> bool {
        let mut all = self
            .queue
            .iter()
            .flat_map(|s| [Some(s.subject), s.replaced]);
        all.any(|seen| seen.is_some_and(|seen| seen.inode == inode && seen.is_removed))
    }

    /// Whether a pending step renames or removes an inode.
    pub(crate) fn moves(&self, inode: InodeId) -> bool {
        use Change::{Remove, Rename, Rmdir, Unlink};
        let mut own = self.queue.iter().filter(|step| step.subject.inode == inode);
        own.any(|step| {
            matches!(
                step.action,
                Action::Change(Rename { .. } | Rmdir { .. } | Unlink { .. } | Remove { .. })
            )
        })
    }

    /// The entries of [`Steps::unlocked`] in the directories of a step.
    pub(crate) fn unlocked_beside(&self, step: &Step) -> Vec<(InodeId, u64)> {
        let parent = |inode: &InodeId| self.places.get(inode).map(|(parent, _)| *parent);
        let mut directories = step.directories();
        directories.extend(parent(&step.subject.inode));
        let is_beside = |locked| parent(locked).is_some_and(|parent| directories.contains(&parent));
        let beside = self.unlocked.iter().filter(|(locked, _)| is_beside(locked));
        beside
            .map(|(locked, version)| (*locked, *version))
            .collect()
    }
}
