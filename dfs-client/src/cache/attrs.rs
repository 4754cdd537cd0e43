//! Lease-based cache of inode attributes and directory entries.
//!
//! An entry is served only while it is leased. Expired attributes are retained, so that the next
//! open can check whether the kernel's cache is still valid. Replies may be reordered: the larger
//! log index wins. A reply requested before a recall of its inode never counts as leased.

use super::{accesses::Accesses, recalls::Recalls, wal::WalIndexes};
use crate::{
    cache_holder::CacheHolder,
    link::{Lease, Source},
};
use dfs_proto::{attr::Attr, id::InodeId, name::Name, session::Recall};
use lru::LruCache;
use parking_lot::Mutex;
use std::{collections::HashMap, num::NonZeroUsize, sync::Arc, time::Duration};

/// Sized for the tree of a large project, because an eviction also invalidates the kernel's entry.
const INODES_MAX: NonZeroUsize = NonZeroUsize::new(262_144).expect("not zero");
const NAMES_MAX: NonZeroUsize = NonZeroUsize::new(262_144).expect("not zero");

/// Lifetime of a lease since its last grant; slightly shorter than at the master.
const LEASE_AGE: Duration = Duration::from_secs(270);

#[derive(Debug)]
struct Known {
    attr: Attr,
    index: u64,
    /// See [`Source::stamp`].
    stamp: Option<u64>,
    at: Duration,
    /// The data version for which the kernel's pages are valid.
    pages: Option<u64>,
    /// The directory of the last lookup. For a leased directory, this is its only parent.
    parent: Option<InodeId>,
    /// The name under which the cache holder last received the inode.
    granted: Option<(InodeId, Name)>,
}

#[derive(Debug, Clone, Copy)]
struct Named {
    inode: Option<InodeId>,
    index: u64,
    stamp: Option<u64>,
    at: Duration,
}

/// The validity of the kernel's cache at an open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reopened {
    /// Cached pages are valid.
    pub(crate) keep_pages: bool,
    /// Size or data version differs from the cached attributes.
    pub(crate) moved: bool,
}

/// The cache of attributes and names.
#[derive(Debug)]
pub(crate) struct Attrs {
    lease: Arc<Lease>,
    /// Receives an invalidation for each evicted entry.
    cache_holder: Arc<dyn CacheHolder>,
    /// Recalls of attributes and of single names.
    recalls: Recalls,
    /// Recalls of all names in a directory.
    whole: Recalls,
    /// Recalls of write leases on files that are not open yet.
    claims: Recalls,
    /// Pending access-time updates.
    pub(crate) accesses: Accesses,
    pub(crate) wal_indexes: WalIndexes,
    inodes: Mutex<LruCache<InodeId, Known>>,
    names: Mutex<LruCache<(InodeId, Name), Named>>,
}

impl Attrs {
    /// Creates a cache that serves entries while `lease` is valid.
    pub(crate) fn new(lease: Arc<Lease>, cache_holder: Arc<dyn CacheHolder>) -> Attrs {
        Attrs {
            lease,
            cache_holder,
            recalls: Recalls::default(),
            whole: Recalls::default(),
            claims: Recalls::default(),
            accesses: Accesses::default(),
            wal_indexes: WalIndexes::new(),
            inodes: Mutex::new(LruCache::new(INODES_MAX)),
            names: Mutex::new(LruCache::new(NAMES_MAX)),
        }
    }

    /// Returns the remaining validity of an entry with this stamp and age, if any.
    fn left(&self, stamp: Option<u64>, at: Duration, now: Duration) -> Option<Duration> {
        let kept = stamp.is_some_and(|stamp| self.lease.keeps(stamp));
        let left = self
            .lease
            .left(now)
            .min((at + LEASE_AGE).saturating_sub(now));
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
            let before = known.granted.as_ref();
            if before.is_none_or(|(there, known)| (*there, known) != (parent, name)) {
                known.granted = Some((parent, name.clone()));
            }
        }
    }

    /// Returns all cached inodes.
    pub(crate) fn inodes(&self) -> Vec<InodeId> {
        self.inodes.lock().iter().map(|(inode, _)| *inode).collect()
    }

    /// Returns all cached names, grouped by directory.
    pub(crate) fn names(&self) -> Vec<(InodeId, Vec<Name>)> {
        let mut by_directory: HashMap<InodeId, Vec<Name>> = HashMap::new();
        for ((parent, name), _) in self.names.lock().iter() {
            by_directory.entry(*parent).or_default().push(name.clone());
        }
        by_directory.into_iter().collect()
    }

    /// Returns the cached names of one directory.
    pub(crate) fn names_in(&self, directory: InodeId) -> Vec<Name> {
        let names = self.names.lock();
        let inside = names.iter().filter(|((parent, _), _)| *parent == directory);
        inside.map(|((_, name), _)| name.clone()).collect()
    }

    /// Caches attributes.
    pub(crate) fn learn(&self, attr: &Attr, source: Source, now: Duration) {
        let mut inodes = self.inodes.lock();
        let keeps = |stamp: &u64| self.recalls.keeps(attr.inode, *stamp);
        let stamp = source.stamp.filter(keeps);
        if let Some(known) = inodes.get_mut(&attr.inode) {
            if known.index <= source.index {
                // Several changes can share a log index, and their order is unknown.
                let unsure = known.index == source.index && known.attr != *attr;
                let leased = self.left(known.stamp, known.at, now).is_some();
                // Under an unbroken lease, only this session can have changed the inode.
                let only_ours = leased && stamp.is_some() && !unsure;
                let before = only_ours.then_some(known.attr.ctime);
                self.accesses.learn(attr, before);
                known.attr.clone_from(attr);
                known.index = source.index;
                known.stamp = stamp.filter(|_| !unsure);
                if known.stamp.is_some() {
                    known.at = now;
                }
            }
            return;
        }
        let known = Known {
            attr: attr.clone(),
            index: source.index,
            stamp,
            at: now,
            pages: None,
            parent: None,
            granted: None,
        };
        self.accesses.learn(attr, None);
        let gone = inodes.push(attr.inode, known);
        drop(inodes);
        if let Some((gone, _)) = gone.filter(|(gone, _)| *gone != attr.inode) {
            self.cache_holder.forget_attributes(gone);
        }
    }

    /// Caches the attributes after a local commit based on data version `base`. Valid pages stay
    /// valid, because the kernel has seen the same writes.
    pub(crate) fn learn_own(&self, attr: &Attr, base: u64, source: Source, now: Duration) {
        self.learn(attr, source, now);
        let mut inodes = self.inodes.lock();
        if let Some(known) = inodes.get_mut(&attr.inode) {
            let only_ours = attr.data_version == base + 1 || attr.data_version == base;
            if known.pages == Some(base) && only_ours {
                known.pages = Some(attr.data_version);
            }
        }
    }

    /// Caches a file's attributes at open, and checks the kernel's cache against them.
    pub(crate) fn open(&self, attr: &Attr, source: Source, now: Duration) -> Reopened {
        let before = {
            let inodes = self.inodes.lock();
            let known = inodes.peek(&attr.inode);
            known.map(|k| (k.attr.data_version, k.attr.size, k.pages))
        };
        let reopened = Reopened {
            keep_pages: before.is_some_and(|(_, _, pages)| pages == Some(attr.data_version)),
            moved: before
                .is_none_or(|(version, size, _)| (version, size) != (attr.data_version, attr.size)),
        };
        if !reopened.keep_pages {
            self.cache_holder.begins_anew(attr.inode);
        }
        self.open_anew(attr, source, now);
        reopened
    }

    /// Caches the attributes at open of a file that is new, or whose pages are about to be
    /// invalidated.
    pub(crate) fn open_anew(&self, attr: &Attr, source: Source, now: Duration) {
        self.learn(attr, source, now);
        if let Some(known) = self.inodes.lock().get_mut(&attr.inode) {
            known.pages = Some(attr.data_version);
        }
    }

    /// Like [`Attrs::open`], for a file that is held and leased, and thus unchanged. Returns `None`
    /// without a lease.
    pub(crate) fn reopen(&self, inode: InodeId, now: Duration) -> Option<Reopened> {
        let mut inodes = self.inodes.lock();
        let known = inodes.get_mut(&inode)?;
        self.left(known.stamp, known.at, now)?;
        let version = Some(known.attr.data_version);
        let keep_pages = known.pages == version;
        if !keep_pages {
            self.cache_holder.begins_anew(inode);
            known.pages = version;
        }
        let moved = false;
        Some(Reopened { keep_pages, moved })
    }

    /// Resolves a name and returns its remaining validity. Returns `None` on a miss; the inner
    /// `None` is a negative entry.
    pub(crate) fn name(
        &self,
        parent: InodeId,
        name: &Name,
        now: Duration,
    ) -> Option<(Option<InodeId>, Duration)> {
        let mut names = self.names.lock();
        let named = names.get(&(parent, name.clone()))?;
        let whole = named.stamp.filter(|stamp| self.whole.keeps(parent, *stamp));
        let left = self.left(whole, named.at, now)?;
        Some((named.inode, left))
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
        self.wal_indexes.learn(name, inode);
        let key = (parent, name.clone());
        let mut names = self.names.lock();
        let known = names.peek(&key);
        if known.is_some_and(|known| known.index > source.index) {
            return;
        }
        let same_place = |known: &Named| known.index == source.index && known.inode != inode;
        let unsure = known.is_some_and(same_place);
        let keeps = |stamp: &u64| !unsure && self.recalls.keeps(parent, *stamp);
        let named = Named {
            inode,
            index: source.index,
            stamp: source.stamp.filter(keeps),
            at: now,
        };
        let gone = names.push(key, named);
        drop(names);
        let gone = gone.filter(|((directory, gone), _)| (*directory, gone) != (parent, name));
        if let Some(((directory, gone), _)) = gone {
            self.cache_holder.forget_name(directory, &gone);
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
                    quota: None,
                },
                at,
            );
        }
    }

    /// Marks the kernel's pages as stale, so that the next open drops them.
    pub(crate) fn doubt_pages(&self, inode: InodeId) {
        if let Some(known) = self.inodes.lock().peek_mut(&inode) {
            known.pages = None;
        }
    }

    /// Like [`Attrs::doubt_pages`], for all inodes.
    pub(crate) fn doubt_all_pages(&self) {
        for (_, known) in self.inodes.lock().iter_mut() {
            known.pages = None;
        }
    }

    /// Invalidates a name.
    pub(crate) fn forget_name(&self, parent: InodeId, name: &Name) {
        if let Some(named) = self.names.lock().peek_mut(&(parent, name.clone())) {
            named.stamp = None;
        }
    }

    /// Invalidates the recalled entries; the attributes remain for comparison only. If only
    /// attributes changed, returns the name under which the cache holder knows the inode.
    pub(crate) fn recall(&self, recall: &Recall) -> Option<(InodeId, Name)> {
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
        let alone = !recall.content && !recall.whole && recall.names.is_empty();
        known.granted.take_if(|_| alone)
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
        known.is_none_or(|known| now > known.at + LEASE_AGE / 2)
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
pub(super) mod tests {
    use super::*;
    use dfs_proto::{attr::FileKind, time::Timestamp};

    pub(in crate::cache) fn attr(data_version: u64, size: u64) -> Attr {
        Attr {
            inode: FILE,
            kind: FileKind::File,
            mode: 0o644,
            uid: 0,
            gid: 0,
            links: 1,
            size,
            stored: 0,
            rdev: 0,
            atime: Timestamp::EPOCH,
            mtime: Timestamp::EPOCH,
            ctime: Timestamp::EPOCH,
            btime: Timestamp::EPOCH,
            data_version,
            truncations: 0,
            policy: None,
            xattrs: 0,
            acls: dfs_proto::attr::Acls::default(),
        }
    }

    const FILE: InodeId = InodeId(5);
    const DIR: InodeId = InodeId(6);
    const SECOND: Duration = Duration::from_secs(1);

    fn leased() -> (Arc<Lease>, Attrs) {
        let lease = Arc::new(Lease::default());
        lease.renew(Duration::ZERO, SECOND * 8, Duration::ZERO);
        let attrs = Attrs::new(lease.clone(), Arc::new(crate::cache_holder::NoCache));
        (lease, attrs)
    }

    fn source(lease: &Lease, index: u64) -> Source {
        let stamp = Some(lease.stamp());
        Source {
            index,
            stamp,
            quota: None,
        }
    }

    fn recall(inode: InodeId, names: Vec<Name>, whole: bool) -> Recall {
        Recall {
            inode,
            names,
            whole,
            content: false,
            writes: None,
        }
    }

    #[test]
    fn entries_are_served_while_leased_and_the_later_reply_wins() {
        let (lease, cache) = leased();
        cache.learn(&attr(2, 10), source(&lease, 7), SECOND);
        cache.learn(&attr(1, 5), source(&lease, 6), SECOND);
        let granted = cache.attr(FILE, SECOND).map(|(a, left)| (a.size, left));
        assert_eq!(granted, Some((10, SECOND * 7)));
        assert_eq!(cache.attr(FILE, SECOND * 9), None);
        assert_eq!(cache.old_attr(FILE).map(|a| a.size), Some(10));
        let (index, stamp) = (8, None);
        cache.learn(
            &attr(3, 11),
            Source {
                index,
                stamp,
                quota: None,
            },
            SECOND,
        );
        assert_eq!(cache.attr(FILE, SECOND), None, "not leased");
    }

    #[test]
    fn a_reply_requested_before_a_recall_is_not_cached() {
        let (lease, cache) = leased();
        let before = source(&lease, 7);
        cache.recall(&recall(FILE, Vec::new(), true));
        cache.learn(&attr(2, 10), before, SECOND);
        assert_eq!(cache.attr(FILE, SECOND), None);
        cache.learn(&attr(2, 10), source(&lease, 8), SECOND);
        assert!(cache.attr(FILE, SECOND).is_some());
        cache.forget_all();
        assert_eq!(cache.attr(FILE, SECOND), None);
    }

    #[test]
    fn a_recall_invalidates_only_the_recalled_names() {
        let (lease, cache) = leased();
        let name = |text: &str| Name::new(text.as_bytes()).expect("a name");
        let (one, two) = (name("one"), name("two"));
        cache.learn_name(DIR, &one, Some(FILE), source(&lease, 1), SECOND);
        cache.learn_name(DIR, &two, None, source(&lease, 1), SECOND);
        cache.recall(&recall(DIR, vec![one.clone()], false));
        assert_eq!(cache.name(DIR, &one, SECOND), None);
        assert_eq!(
            cache.name(DIR, &two, SECOND).map(|(named, _)| named),
            Some(None)
        );
        cache.learn_name(DIR, &one, None, source(&lease, 3), SECOND);
        cache.learn_name(DIR, &one, Some(FILE), source(&lease, 2), SECOND);
        assert_eq!(
            cache.name(DIR, &one, SECOND).map(|(named, _)| named),
            Some(None)
        );
        cache.recall(&recall(DIR, Vec::new(), true));
        assert_eq!(cache.name(DIR, &one, SECOND), None);
        assert_eq!(cache.name(DIR, &two, SECOND), None);
    }

    #[test]
    fn pages_survive_local_writes_but_not_remote_writes() {
        let (lease, cache) = leased();
        let open = |version, size, index| {
            let opened = cache.open(&attr(version, size), source(&lease, index), SECOND);
            (opened.keep_pages, opened.moved)
        };
        assert!(!open(1, 5, 1).0);
        assert_eq!(open(1, 5, 1), (true, false));
        cache.learn_own(&attr(2, 9), 1, source(&lease, 2), SECOND);
        assert_eq!(open(2, 9, 2), (true, false));
        assert_eq!(open(3, 9, 3), (false, true));
        cache.learn(&attr(4, 9), source(&lease, 4), SECOND);
        assert_eq!(open(4, 9, 4), (false, false));
    }
}
