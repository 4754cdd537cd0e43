//! The places at which the kernel has its directories.
//!
//! A directory has one entry in the kernel, which moves at a lookup of the new name. That lookup fails
//! with ESTALE during any rename between directories (`__d_unalias`), and the mount is not notified.
//! The reply therefore leaves a *doubt* for its thread.
//!
//! No directory's attributes are cacheable while a doubt exists. A thread that has reached the directory
//! then requests its attributes. One that repeats its call requests the parent's, before it takes a lock.

use dfs_proto::{
    attr::{Attr, FileKind},
    id::InodeId,
    name::Name,
    session::Recall,
};
use lru::LruCache;
use std::{
    collections::{HashMap, HashSet},
    mem,
    time::Duration,
};

/// Maximum records. A directory without one counts as moved, if the kernel has it.
const DIRECTORIES_MAX: usize = 100_000;

/// A directory and a name in it.
pub(crate) type Place = (InodeId, Name);

#[derive(Debug, Default)]
struct Directory {
    lookups: u64,
    /// The place in the last reply; `None` if the mount cannot follow the directory.
    place: Option<Place>,
    /// Whether the kernel has accepted that place.
    is_sure: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The lookup may have failed.
    Replied,
    /// The thread has returned to the parent.
    Repeating,
    /// Its latest request has found the directory again.
    Found,
}

#[derive(Debug)]
struct Doubt {
    inode: InodeId,
    place: Place,
    stage: Stage,
    is_old: bool,
}

/// The meaning of a thread's request for attributes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The request must not wait.
    Passes,
    /// The thread may be repeating a call, because the kernel could not move this directory.
    Repeats(InodeId),
    Other,
}

/// One record for each recently used directory in the kernel's inode cache.
#[derive(Debug)]
pub(crate) struct Places {
    directories: LruCache<InodeId, Directory>,
    occupants: HashMap<Place, InodeId>,
    /// By thread. All callers that the mount cannot see are thread 0.
    doubts: HashMap<u32, Doubt>,
    /// The directories that a subdirectory may have left, with the number of such recalls.
    pub(crate) left: HashMap<InodeId, u64>,
    /// The processes that look up new names for the mount.
    pub(crate) visitors: HashSet<u32>,
}

impl Default for Places {
    fn default() -> Places {
        Places {
            directories: LruCache::unbounded(),
            occupants: HashMap::new(),
            doubts: HashMap::new(),
            left: HashMap::new(),
            visitors: HashSet::new(),
        }
    }
}

impl Places {
    /// A directory's place, and whether the kernel surely has it there.
    pub(crate) fn of(&self, inode: InodeId) -> Option<(Option<Place>, bool)> {
        let known = self.directories.peek(&inode)?;
        Some((known.place.clone(), known.is_sure))
    }

    /// Whether the kernel may still have a directory at an earlier place than that of the last reply.
    pub(crate) fn is_arriving(&self, inode: InodeId) -> bool {
        let known = self.directories.peek(&inode);
        known.is_some_and(|known| known.place.is_some() && !known.is_sure)
    }

    pub(crate) fn at(&self, place: &Place) -> Option<InodeId> {
        self.occupants.get(place).copied()
    }

    pub(crate) fn set(&mut self, inode: InodeId, place: Option<Place>, is_sure: bool) {
        let known = self
            .directories
            .get_or_insert_mut(inode, Directory::default);
        known.is_sure = is_sure;
        if let Some(old) = mem::replace(&mut known.place, place.clone())
            && self.at(&old) == Some(inode)
        {
            self.occupants.remove(&old);
        }
        self.occupants.extend(place.map(|place| (place, inode)));
    }

    /// Counts an entry for a directory. `is_cached` returns whether the kernel has one that lacks a
    /// record. Returns whether the kernel will surely accept the place.
    pub(crate) fn add(
        &mut self,
        inode: InodeId,
        place: Option<Place>,
        is_cached: impl FnOnce() -> bool,
    ) -> bool {
        if self.directories.len() >= DIRECTORIES_MAX
            && let Some((&oldest, _)) = self.directories.peek_lru()
        {
            self.forget(oldest, u64::MAX);
        }
        let (place, is_sure) = match (self.of(inode), place) {
            (known, None) => known.unwrap_or_default(),
            (None, new) => (new, !is_cached()),
            // The kernel needs no lock for another name in the same parent.
            (Some((old, is_sure)), Some(new)) => {
                let stays = old.is_some_and(|old| old.0 == new.0);
                (Some(new), is_sure && stays)
            }
        };
        self.set(inode, place, is_sure);
        self.directories
            .get_or_insert_mut(inode, Directory::default)
            .lookups += 1;
        is_sure
    }

    /// Records an entry of a listing; `found` is a directory. The kernel skips one that it cannot move.
    pub(crate) fn list(&mut self, place: Place, found: Option<InodeId>) {
        match found {
            Some(inode) => _ = self.add(inode, Some(place), || false),
            None => _ = self.occupants.remove(&place),
        }
    }

    /// Applies a FORGET.
    pub(crate) fn forget(&mut self, inode: InodeId, lookups: u64) {
        match self.directories.peek_mut(&inode) {
            Some(known) if known.lookups > lookups => known.lookups -= lookups,
            Some(_) => {
                self.set(inode, None, false);
                self.directories.pop(&inode);
                self.left.remove(&inode);
            }
            None => {}
        }
    }

    /// Records that the kernel has accepted a place, unless a later reply has named another.
    pub(crate) fn confirm(&mut self, inode: InodeId, place: Place) {
        let known = self.of(inode).and_then(|(known, _)| known);
        if known.is_none_or(|known| known == place) {
            self.set(inode, Some(place), true);
        }
    }

    /// Follows a rename on this mount, which moves the kernel's entry.
    pub(crate) fn rename(&mut self, from: Place, to: Place, exchanges: bool) {
        let (source, target) = (self.at(&from), self.at(&to));
        if let Some(target) = target {
            self.set(target, exchanges.then_some(from), true);
        }
        if let Some(source) = source {
            self.set(source, Some(to), true);
        }
    }

    /// Records a recall. Returns whether it singles out a directory or its name.
    pub(super) fn recall(&mut self, recall: &Recall) -> bool {
        let places = recall.names.iter().map(|name| (recall.inode, name.clone()));
        let named = Vec::from_iter(places.filter_map(|place| self.at(&place)));
        for inode in &named {
            *self.left.entry(recall.inode).or_default() += 1;
            self.directories.promote(inode);
        }
        let is_itself = recall.names.is_empty() && self.directories.get(&recall.inode).is_some();
        !recall.whole && (is_itself || !named.is_empty())
    }

    /// The directories that were used or recalled last.
    pub(crate) fn recent(&self, count: usize) -> Vec<(InodeId, Place)> {
        let recent = self.directories.iter().take(count);
        Vec::from_iter(recent.filter_map(|(inode, known)| Some((*inode, known.place.clone()?))))
    }

    /// Whether a lookup is for the target of a repeated rename, and finds its source there. Only a
    /// rename looks up two names without checking the permissions of the second directory in between.
    pub(crate) fn has_lost_race(&self, thread: u32, parent: InodeId, found: InodeId) -> bool {
        let doubt = self.doubts.get(&thread).filter(|_| thread != 0);
        doubt.is_some_and(|one| {
            (one.stage, one.inode) == (Stage::Found, found) && one.place.0 != parent
        })
    }

    /// Records the reply to a lookup; `found` is a directory. Returns whether it leaves a new doubt.
    pub(super) fn look_up(
        &mut self,
        thread: u32,
        place: Place,
        found: Option<InodeId>,
        is_cached: impl FnOnce() -> bool,
    ) -> bool {
        match self
            .doubts
            .get_mut(&thread)
            .filter(|one| one.place == place)
        {
            Some(doubt) if Some(doubt.inode) != found => drop(self.doubts.remove(&thread)),
            Some(doubt) if doubt.stage == Stage::Repeating => doubt.stage = Stage::Found,
            _ => {}
        }
        let Some(inode) = found else {
            self.occupants.remove(&place);
            return false;
        };
        if self.add(inode, Some(place.clone()), is_cached) || self.visitors.contains(&thread) {
            return false;
        }
        let (stage, is_old) = (Stage::Replied, false);
        self.doubts.insert(
            thread,
            Doubt {
                inode,
                place,
                stage,
                is_old,
            },
        );
        true
    }

    /// Records a request for the attributes of `inode`.
    pub(crate) fn step(&mut self, thread: u32, inode: InodeId) -> Step {
        match self.doubts.get_mut(&thread) {
            Some(doubt) if doubt.stage == Stage::Replied && doubt.place.0 == inode => {
                doubt.stage = Stage::Repeating;
                Step::Repeats(doubt.inode)
            }
            Some(doubt) if doubt.stage == Stage::Replied && doubt.inode == inode => {
                let place = doubt.place.clone();
                self.doubts.remove(&thread);
                self.confirm(inode, place);
                Step::Other
            }
            Some(doubt) if doubt.stage == Stage::Found => {
                self.doubts.remove(&thread);
                Step::Other
            }
            // A visitor is thread 0 too, if a process of another pid namespace has mounted.
            _ if self
                .visitors
                .iter()
                .any(|one| thread == *one || thread == 0) =>
            {
                Step::Passes
            }
            _ => Step::Other,
        }
    }

    /// Marks all doubts as old, and returns their directories.
    pub(crate) fn age_doubts(&mut self) -> Vec<InodeId> {
        self.doubts.values_mut().for_each(|one| one.is_old = true);
        self.doubts.values().map(|one| one.inode).collect()
    }

    /// Ends the old doubts. Their threads may never send another request.
    pub(crate) fn end_old_doubts(&mut self) {
        self.doubts.retain(|_, one| !one.is_old);
    }

    /// The timeout of attributes whose lease lasts for `leased`.
    pub(crate) fn timeout(&self, attr: &Attr, leased: Duration) -> Duration {
        match attr.kind == FileKind::Directory
            && (!self.doubts.is_empty()
                || self.is_arriving(attr.inode)
                || self.left.contains_key(&attr.inode))
        {
            true => Duration::ZERO,
            false => leased,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_lookup_of_a_repeated_call_has_lost_a_race() {
        let [job, new, running, done] = [2, 3, 4, 5].map(InodeId);
        let at = |parent| (parent, Name::conflicts());
        let mut places = Places::default();
        assert!(!places.look_up(7, at(new), Some(job), || false));
        assert!(places.look_up(7, at(running), Some(job), || false));
        assert_eq!(places.step(8, running), Step::Other);
        assert_eq!(places.step(7, running), Step::Repeats(job));
        places.confirm(job, at(running));
        assert!(!places.has_lost_race(7, done, job));
        assert!(!places.look_up(7, at(running), Some(job), || false));
        assert!(places.has_lost_race(7, done, job) && !places.has_lost_race(8, done, job));
        places.step(7, done);
        assert!(!places.has_lost_race(7, done, job));
        places.forget(job, 3);
        assert!(places.directories.is_empty() && places.occupants.is_empty());
    }
}
