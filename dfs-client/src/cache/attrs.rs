//! Lease-based cache of inode attributes and directory entries.
//!
//! An entry is served only while it is leased. Expired attributes are retained, so that the next
//! open can check whether the kernel's cache is still valid. Replies may be reordered: the larger
//! log index wins. A reply requested before a recall of its inode never counts as leased.
//!
//! The predicted result of a deferred change outranks all replies until its batch is applied.

mod hot;
mod pages;

pub(crate) use pages::Reopened;

use super::{
    accesses::Accesses,
    names::{Evicted, Names},
    recalls::{Recalls, ReusedIds},
    shared_memory::SharedMemory,
};
use crate::{
    cache_holder::CacheHolder,
    link::{Lease, MasterClock, Source},
};
use dfs_proto::{
    attr::{Attr, FileKind},
    id::InodeId,
    name::Name,
    session::Recall,
    time::Timestamp,
    timing::LEASE_USED_FOR,
};
use lru::LruCache;
use parking_lot::Mutex;
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    num::NonZeroUsize,
    sync::Arc,
    time::Duration,
};

/// The hard links of one file that a recall expires in the cache holder.
const LINKS_MAX: usize = 16;
/// Sized for the tree of a large project, because an eviction also invalidates the kernel's entry.
const INODES_MAX: NonZeroUsize = NonZeroUsize::new(262_144).expect("not zero");
const NAMES_MAX: NonZeroUsize = NonZeroUsize::new(262_144).expect("not zero");

#[derive(Debug)]
struct Known {
    attr: Attr,
    index: u64,
    /// The unapplied change that `attr` predicts, or 0.
    deferred: u64,
    /// See [`Source::stamp`].
    stamp: Option<u64>,
    at: Duration,
    /// The time of the last reply, with or without a lease.
    learned: Duration,
    /// The birth time in the master's last reply. A predicted one may be wrong.
    born: Option<Timestamp>,
    /// The data version for which the kernel's pages are valid.
    pages: Option<u64>,
    /// The directory of the last lookup. For a leased directory, this is its only parent.
    parent: Option<InodeId>,
    /// The latest hard links under which the cache holder received the inode, or else any name.
    granted: Vec<(InodeId, Name)>,
}

#[derive(Debug, Clone, Copy)]
struct Named {
    inode: Option<InodeId>,
    index: u64,
    /// The unapplied change that `inode` predicts, or 0.
    deferred: u64,
    stamp: Option<u64>,
    /// Whether the stamp is that of the file's lease, and not the directory's.
    is_of_file: bool,
    at: Duration,
}

/// The cache of attributes and names.
#[derive(Debug)]
pub(crate) struct Attrs {
    lease: Arc<Lease>,
    /// Observes the time of each change.
    time: Arc<MasterClock>,
    /// Receives an invalidation for each evicted entry.
    cache_holder: Arc<dyn CacheHolder>,
    /// Recalls of attributes and of single names.
    recalls: Recalls,
    /// Recalls of all names in a directory.
    whole: Recalls,
    /// Recalls of write leases on files that are not open yet.
    claims: Recalls,
    permitted: hot::Permitted,
    /// Pending access-time updates.
    pub(crate) accesses: Accesses,
    pub(crate) shared_memory: SharedMemory,
    pub(crate) reused: ReusedIds,
    inodes: Mutex<LruCache<InodeId, Known>>,
    /// Locked after `inodes`.
    fingerprints: Mutex<pages::Fingerprints>,
    names: Mutex<Names<Named>>,
    /// Locked after `names`.
    evicted: Mutex<Evicted>,
}

impl Attrs {
    /// Creates a cache that serves entries while `lease` is valid.
    pub(crate) fn new(
        lease: Arc<Lease>,
        time: Arc<MasterClock>,
        cache_holder: Arc<dyn CacheHolder>,
    ) -> Attrs {
        Attrs {
            lease,
            time,
            cache_holder,
            recalls: Recalls::default(),
            whole: Recalls::default(),
            claims: Recalls::default(),
            permitted: hot::Permitted::new(),
            accesses: Accesses::default(),
            reused: ReusedIds::default(),
            shared_memory: SharedMemory::new(),
            inodes: Mutex::new(LruCache::new(INODES_MAX)),
            fingerprints: Mutex::default(),
            names: Mutex::new(Names::new(NAMES_MAX)),
            evicted: Mutex::default(),
        }
    }

    /// Returns the remaining validity of an entry with this stamp and age, if any.
    fn left(&self, stamp: Option<u64>, at: Duration, now: Duration) -> Option<Duration> {
        let kept = stamp.is_some_and(|stamp| self.lease.keeps(stamp));
        let left = self
            .lease
            .left(now)
            .min((at + LEASE_USED_FOR).saturating_sub(now));
        (kept && !left.is_zero()).then_some(left)
    }

    /// Whether a reply about an inode, other than its attributes, may be cached.
    pub(crate) fn keeps(&self, inode: InodeId, source: Source, now: Duration) -> bool {
        let keeps = |stamp: &u64| self.recalls.keeps(inode, *stamp);
        self.left(source.stamp.filter(keeps), now, now).is_some()
    }

    /// Returns an inode's leased attributes and their remaining validity.
    pub(crate) fn attr(&self, inode: InodeId, now: Duration) -> Option<(Attr, Duration)> {
        let mut inodes = self.inodes.lock();
        let known = inodes.get(&inode)?;
        let left = self.left(known.stamp, known.at, now)?;
        Some((known.attr.clone(), left))
    }

    /// Returns an inode's attributes, even if stale.
    pub(crate) fn old_attr(&self, inode: InodeId) -> Option<Attr> {
        self.inodes.lock().peek(&inode).map(|k| k.attr.clone())
    }

    /// Returns the parent of directory `inode`, if cached and leased.
    pub(crate) fn parent(&self, inode: InodeId, now: Duration) -> Option<InodeId> {
        let mut inodes = self.inodes.lock();
        let known = inodes.get(&inode)?;
        self.left(known.stamp, known.at, now)?;
        known.parent
    }

    /// Records an inode's parent. Call right after caching its attributes.
    pub(crate) fn learn_parent(&self, inode: InodeId, parent: InodeId) {
        // An inode that was recalled in between may have moved.
        let mut inodes = self.inodes.lock();
        if let Some(known) = inodes
            .peek_mut(&inode)
            .filter(|known| known.stamp.is_some())
        {
            known.parent = Some(parent);
        }
    }

    /// Records the name under which the cache holder receives an inode.
    pub(crate) fn note_granted(&self, inode: InodeId, parent: InodeId, name: &Name) {
        if let Some(known) = self.inodes.lock().peek_mut(&inode) {
            let (all, links) = (&mut known.granted, known.attr.links as usize);
            if all
                .last()
                .is_none_or(|last| (last.0, &last.1) != (parent, name))
            {
                let is_directory = known.attr.kind == FileKind::Directory;
                let others = if is_directory {
                    0
                } else {
                    links.clamp(1, LINKS_MAX) - 1
                };
                all.retain(|other| (other.0, &other.1) != (parent, name));
                all.drain(..all.len().saturating_sub(others));
                all.reserve_exact(1);
                all.push((parent, name.clone()));
            }
        }
    }

    /// Records a name of an inode for which none is known.
    pub(crate) fn learn_place(&self, inode: InodeId, parent: InodeId, name: &Name) {
        if let Some(known) = self.inodes.lock().peek_mut(&inode)
            && known.granted.is_empty()
        {
            known.granted = vec![(parent, name.clone())];
        }
    }

    /// Returns a directory and name of an inode, even if stale.
    pub(crate) fn place(&self, inode: InodeId) -> Option<(InodeId, Name)> {
        self.inodes.lock().peek(&inode)?.granted.last().cloned()
    }

    /// Returns the existing inodes whose recall would concern one of these names of the cache holder.
    pub(crate) fn behind(&self, places: &HashSet<(InodeId, Name)>) -> BTreeSet<InodeId> {
        let inodes = self.inodes.lock();
        let is_named = |known: &Known| known.granted.iter().any(|one| places.contains(one));
        let named = inodes.iter().filter(|(_, known)| is_named(known));
        let parents = places.iter().map(|(parent, _)| *parent);
        let exists = |inode: &InodeId| inodes.peek(inode).is_none_or(|known| known.attr.links > 0);
        let all = named.map(|(inode, _)| *inode).chain(parents);
        all.filter(exists).collect()
    }

    /// Returns all cached inodes.
    pub(crate) fn inodes(&self) -> Vec<InodeId> {
        self.inodes.lock().iter().map(|(inode, _)| *inode).collect()
    }

    /// Returns each name that the cache holder may have, grouped by directory.
    pub(crate) fn names(&self) -> Vec<(InodeId, Vec<Name>)> {
        let (names, evicted) = (self.names.lock(), self.evicted.lock());
        let cached = names.iter().map(|((parent, name), _)| (*parent, name));
        let mut by_directory: HashMap<InodeId, Vec<Name>> = HashMap::new();
        for (parent, name) in cached.chain(evicted.iter()) {
            by_directory.entry(parent).or_default().push(name.clone());
        }
        by_directory.into_iter().collect()
    }

    /// Returns a directory and a name for each inode that has a cached one, even if stale.
    pub(crate) fn places(&self) -> HashMap<InodeId, (InodeId, Name)> {
        let names = self.names.lock();
        let oldest_first = names.iter().rev();
        let places = oldest_first.filter_map(|(place, named)| Some((named.inode?, place.clone())));
        places.collect()
    }

    /// Adds the cached names to each recall of a whole directory.
    pub(crate) fn add_names(&self, recalls: &mut [Recall]) {
        for recall in recalls.iter_mut().filter(|recall| recall.whole) {
            recall.names.extend(self.names_in(recall.inode));
        }
    }

    /// The names of a directory that the cache holder may have.
    pub(crate) fn names_in(&self, directory: InodeId) -> Vec<Name> {
        let (names, evicted) = (self.names.lock(), self.evicted.lock());
        let evicted = evicted.iter().filter(|(parent, _)| *parent == directory);
        let all = names.of(directory).chain(evicted.map(|(_, name)| name));
        all.cloned().collect()
    }

    /// Drops the names and attributes that have long expired, so that files that come and go fill no memory.
    /// Those of directories and of held files stay, because late changes need their paths.
    pub(crate) fn drop_expired(&self, now: Duration, is_held: impl Fn(InodeId) -> bool) {
        let is_old = |named: &Named| named.deferred == 0 && now > named.at + 2 * LEASE_USED_FOR;
        let mut old = {
            let names = self.names.lock();
            let old = names.iter().filter(|(_, named)| is_old(named));
            Vec::from_iter(old.map(|(place, named)| (place.clone(), named.inode)))
        };
        let is_file = |inode| {
            self.old_attr(inode)
                .is_some_and(|attr| attr.kind != FileKind::Directory)
        };
        old.retain(|(_, inode)| inode.is_none_or(|inode| is_file(inode) && !is_held(inode)));
        for (place, _) in old {
            let mut names = self.names.lock();
            if names.peek(&place).is_some_and(is_old) {
                names.remove(&place);
            }
        }
        // The attributes outlast the names, whose removal needs their kind.
        let is_old = |known: &Known| {
            known.deferred == 0
                && known.attr.kind != FileKind::Directory
                && now > known.learned + 3 * LEASE_USED_FOR
        };
        let old = {
            let inodes = self.inodes.lock();
            Vec::from_iter(inodes.iter().filter(|one| is_old(one.1)).map(|one| *one.0))
        };
        for inode in old.into_iter().filter(|inode| !is_held(*inode)) {
            let mut inodes = self.inodes.lock();
            if inodes.peek(&inode).is_some_and(is_old)
                && let Some(known) = inodes.pop(&inode)
            {
                self.accesses.forget_reported(inode);
                if known.attr.links > 0 {
                    self.fingerprints.lock().add(&known);
                }
            }
        }
    }

    /// Whether an entry predicts an unapplied change, which the reply from `source` may lack.
    fn outranks(&self, deferred: u64, source: Source) -> bool {
        source.deferred == 0 && deferred > self.lease.abandoned()
    }

    /// Returns an inode's leased attributes, if they reflect log index `index`.
    pub(crate) fn attr_from(&self, inode: InodeId, index: u64, now: Duration) -> Option<Attr> {
        let mut inodes = self.inodes.lock();
        let known = inodes.get(&inode).filter(|known| known.index >= index)?;
        self.left(known.stamp, known.at, now)?;
        Some(known.attr.clone())
    }

    /// Replaces a prediction with the master's `attr` after the batch that ends with change `last`.
    /// Invalidates the cache holder if the prediction was wrong.
    pub(crate) fn settle(&self, attr: &Attr, last: u64, source: Source, now: Duration) {
        let mut inodes = self.inodes.lock();
        let Some(known) = inodes
            .peek_mut(&attr.inode)
            .filter(|known| known.deferred <= last)
        else {
            return;
        };
        known.deferred = 0;
        // Reports of reads advance the access time at the master.
        let is_right = known.attr
            == Attr {
                atime: known.attr.atime,
                ..attr.clone()
            };
        if known.index > source.index {
            // An outranked reply was newer than the batch.
            known.stamp = None;
        } else {
            self.update(known, attr, source, now);
        }
        drop(inodes);
        if !is_right {
            tracing::debug!(inode = %attr.inode, "predicted attributes differ from the master's");
            self.cache_holder.forget_attributes(attr.inode);
        }
    }

    /// Like [`Attrs::settle`], for a name that a batch changed at log index `index`.
    pub(crate) fn settle_name(&self, parent: InodeId, name: &Name, last: u64, index: u64) {
        let mut names = self.names.lock();
        if let Some(named) = names.peek_mut(&(parent, name.clone()))
            && named.deferred <= last
        {
            (named.deferred, named.index) = (0, named.index.max(index));
        }
    }

    fn update(&self, known: &mut Known, attr: &Attr, source: Source, now: Duration) {
        let stamp = source
            .stamp
            .filter(|stamp| self.recalls.keeps(attr.inode, *stamp));
        // Several changes can share a log index, and their order is unknown.
        let unsure = source.deferred == 0 && known.index == source.index && known.attr != *attr;
        let leased = self.left(known.stamp, known.at, now).is_some();
        // Under an unbroken lease, only this session can have changed the inode.
        let only_ours = leased && stamp.is_some() && !unsure;
        self.accesses
            .learn(attr, only_ours.then_some(known.attr.ctime));
        known.attr.clone_from(attr);
        if source.deferred == 0 {
            known.born = Some(attr.btime);
        }
        known.index = known.index.max(source.index);
        (known.deferred, known.learned) = (source.deferred, now);
        known.stamp = stamp.filter(|_| !unsure);
        if known.stamp.is_some() {
            known.at = now;
        }
    }

    /// Caches attributes. Returns the cached ones instead if they are newer.
    pub(crate) fn learn(&self, attr: &Attr, source: Source, now: Duration) -> Option<Attr> {
        self.time.observe(attr.ctime, now);
        let mut inodes = self.inodes.lock();
        let born = inodes.peek(&attr.inode).and_then(|known| known.born);
        // A limited client's root changes with its rights.
        if attr.inode != InodeId::ROOT && born.is_some_and(|born| born != attr.btime) {
            self.reused.note(attr.inode);
        } else if let Some(known) = inodes.get_mut(&attr.inode) {
            let is_older = source.deferred == 0 && source.index < known.index;
            if is_older || self.outranks(known.deferred, source) {
                known.index = known.index.max(source.index);
                return Some(known.attr.clone());
            }
            self.update(known, attr, source, now);
            return None;
        }
        let stamp = source
            .stamp
            .filter(|stamp| self.recalls.keeps(attr.inode, *stamp));
        let known = Known {
            attr: attr.clone(),
            index: source.index,
            deferred: source.deferred,
            stamp,
            at: now,
            learned: now,
            born: (source.deferred == 0).then_some(attr.btime),
            pages: self.fingerprints.lock().take(attr),
            parent: None,
            granted: Vec::new(),
        };
        self.accesses.learn(attr, None);
        let gone = inodes.push(attr.inode, known);
        if let Some((gone, evicted)) = gone.filter(|(gone, _)| *gone != attr.inode) {
            self.fingerprints.lock().add(&evicted);
            drop(inodes);
            self.cache_holder.forget_attributes(gone);
        }
        None
    }

    /// Resolves a name, and returns how long the cache holder may use it. Returns `None` on a miss; the inner
    /// `None` is a negative entry.
    pub(crate) fn name(
        &self,
        parent: InodeId,
        name: &Name,
        now: Duration,
    ) -> Option<(Option<InodeId>, Duration)> {
        let named = *self.names.lock().get(&(parent, name.clone()))?;
        let whole = named.stamp.filter(|stamp| self.whole.keeps(parent, *stamp));
        let left = self.left(whole, named.at, now)?;
        match named.inode.filter(|_| named.is_of_file) {
            Some(file) => Some((
                Some(file),
                left.min(self.bound_for((parent, file), whole?, now)?),
            )),
            None => Some((named.inode, left)),
        }
    }

    /// Returns the inode that a name last resolved to, even if stale.
    pub(crate) fn old_name(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        let names = self.names.lock();
        names.peek(&(parent, name.clone()))?.inode
    }

    /// Caches the result of a lookup.
    pub(crate) fn learn_name(
        &self,
        parent: InodeId,
        name: &Name,
        inode: Option<InodeId>,
        source: Source,
        now: Duration,
    ) {
        self.shared_memory.learn(parent, name, inode);
        let key = (parent, name.clone());
        let mut names = self.names.lock();
        let known = names.peek(&key);
        let is_reply = source.deferred == 0;
        let is_newer =
            |known: &Named| known.index > source.index || self.outranks(known.deferred, source);
        if is_reply && known.is_some_and(is_newer) {
            return;
        }
        let same_place = |known: &Named| known.index == source.index && known.inode != inode;
        let unsure = is_reply && known.is_some_and(same_place);
        let keeps = |stamp: &u64| !unsure && self.recalls.keeps(parent, *stamp);
        let named = Named {
            inode,
            index: source.index,
            deferred: source.deferred,
            stamp: source.stamp.filter(keeps),
            is_of_file: false,
            at: now,
        };
        let gone = names.put(key, named);
        let due = gone.map(|(directory, gone)| self.evicted.lock().add(directory, gone));
        drop(names);
        for (directory, gone) in due.into_iter().flatten() {
            self.cache_holder.forget_names(directory, gone);
        }
    }

    /// Caches a negative entry under the directory's current lease.
    pub(crate) fn learn_absent(&self, parent: InodeId, name: &Name) {
        let directory = {
            let inodes = self.inodes.lock();
            let known = inodes.peek(&parent);
            known.map(|known| (known.index, known.stamp, known.at))
        };
        if let Some((index, stamp, at)) = directory {
            self.learn_name(
                parent,
                name,
                None,
                Source {
                    index,
                    stamp,
                    ..Source::default()
                },
                at,
            );
        }
    }

    /// Invalidates a name.
    pub(crate) fn forget_name(&self, parent: InodeId, name: &Name) {
        if let Some(named) = self.names.lock().peek_mut(&(parent, name.clone())) {
            named.stamp = None;
        }
    }

    /// Invalidates the recalled entries; the attributes remain for comparison only. Returns the
    /// cache holder's names for the inode if its owner may change, now or later without another recall.
    pub(crate) fn recall(&self, recall: &Recall) -> Option<Vec<(InodeId, Name)>> {
        let number = self.lease.recall();
        self.recalls.note(recall.inode, number);
        if recall.whole {
            self.whole.note(recall.inode, number);
        }
        for name in &recall.names {
            self.forget_name(recall.inode, name);
        }
        let mut inodes = self.inodes.lock();
        let known = inodes.peek_mut(&recall.inode)?;
        known.stamp = None;
        known.parent = None;
        (recall.whole || recall.names.is_empty()).then(|| std::mem::take(&mut known.granted))
    }

    /// Records a recall of the write lease on a file that is not open yet.
    pub(crate) fn share(&self, inode: InodeId) {
        self.claims.note(inode, self.lease.recall());
    }

    /// Whether a write lease granted in a reply with this stamp is still valid.
    pub(crate) fn keeps_claim(&self, inode: InodeId, stamp: u64) -> bool {
        self.claims.keeps(inode, stamp) && self.lease.keeps(stamp)
    }

    /// Whether an inode's lease needs renewal. Once it expires, the master no longer recalls the
    /// cached data.
    pub(crate) fn is_aging(&self, inode: InodeId, now: Duration) -> bool {
        let inodes = self.inodes.lock();
        let known = inodes.peek(&inode);
        known.is_none_or(|known| now > known.at + LEASE_USED_FOR / 2)
    }

    /// Invalidates everything, including replies in flight. Resets the log indexes, because a new
    /// session's may be lower.
    pub(crate) fn forget_all(&self) {
        self.lease.forget_all();
        self.names.lock().clear();
        for (_, known) in self.inodes.lock().iter_mut() {
            known.stamp = None;
            known.index = 0;
        }
    }
}

#[cfg(test)]
#[path = "attrs_tests.rs"]
pub(super) mod tests;
