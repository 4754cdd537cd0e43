//! Cache of directory listings, each complete or a prefix.
//!
//! A listing belongs to one data version of its directory. Callers use it only while the
//! directory's attributes are leased, so that the version is current. A deferred change edits a
//! small listing as the master will, so that `rm -r` and `git` need no round trip for it.

use crate::link::Lease;
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Change, Changed},
    id::InodeId,
    name::Name,
    view::{Cookie, Entry, Listing},
};
use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;

/// Maximum entries over all directories; beyond it, the least recently used listing is evicted.
const ENTRIES_MAX: usize = 262_144;

/// The memory of an empty listing, in entries.
const LISTING_WEIGHT: usize = 4;

/// The longest listing that deferred changes edit. Each edit searches all entries.
const EDITED_ENTRIES_MAX: usize = 1024;

/// The cookie of a new directory's first entry.
pub(crate) const FIRST_COOKIE: Cookie = 1;

#[derive(Debug, Default)]
struct Listed {
    version: u64,
    /// In the order of their cookies. An [`Entry`] would be four times as large.
    entries: Vec<(Cookie, Name, InodeId, FileKind)>,
    complete: bool,
    next: Cookie,
}

impl Listed {
    /// Points `name` at an inode. A new name goes to the end.
    fn put(&mut self, name: &Name, attr: &Attr, replaces: bool) {
        let mut entries = self.entries.iter_mut().take_while(|_| replaces);
        match entries.find(|entry| entry.1 == *name) {
            Some(entry) => (entry.2, entry.3) = (attr.inode, attr.kind),
            None => {
                let entry = (self.next, name.clone(), attr.inode, attr.kind);
                self.entries.push(entry);
                self.next += 1;
            }
        }
    }

    fn remove(&mut self, name: &Name) {
        if let Some(at) = self.entries.iter().position(|entry| entry.1 == *name) {
            self.entries.remove(at);
        }
    }
}

#[derive(Debug)]
struct State {
    directories: LruCache<InodeId, Listed>,
    entries: usize,
    /// See [`Lease::abandoned`].
    abandoned: u64,
}

impl State {
    /// Edits the listing that precedes this version of `directory`.
    fn edit(&mut self, directory: &Attr, edit: impl FnOnce(&mut Listed)) {
        let Some(listed) = self.directories.get_mut(&directory.inode) else {
            return;
        };
        let before = listed.entries.len();
        let is_previous = listed.complete && listed.version + 1 == directory.data_version;
        if is_previous && before < EDITED_ENTRIES_MAX {
            edit(listed);
            listed.version += 1;
            self.entries = self.entries + listed.entries.len() - before;
            self.evict();
        } else {
            self.put(directory.inode, None);
        }
    }

    /// Replaces a listing with an empty one, or drops it.
    fn put(&mut self, directory: InodeId, empty: Option<Listed>) {
        let gone = self.directories.pop(&directory);
        self.entries -= gone.map_or(0, |listed| listed.entries.len() + LISTING_WEIGHT);
        if let Some(empty) = empty {
            self.directories.put(directory, empty);
            self.entries += LISTING_WEIGHT;
        }
    }

    fn evict(&mut self) {
        while self.entries > ENTRIES_MAX
            && let Some((&oldest, _)) = self.directories.peek_lru()
        {
            self.put(oldest, None);
        }
    }
}

/// The listings.
#[derive(Debug)]
pub(crate) struct Listings {
    lease: Arc<Lease>,
    state: Mutex<State>,
}

impl Listings {
    pub(crate) fn new(lease: Arc<Lease>) -> Listings {
        let state = Mutex::new(State {
            directories: LruCache::unbounded(),
            entries: 0,
            abandoned: 0,
        });
        Listings { lease, state }
    }

    /// Locks the state, and drops it if a session has ended with the changes that it predicts.
    fn lock(&self) -> MutexGuard<'_, State> {
        let (mut state, abandoned) = (self.state.lock(), self.lease.abandoned());
        if std::mem::replace(&mut state.abandoned, abandoned) != abandoned {
            state.directories.clear();
            state.entries = 0;
        }
        state
    }

    /// Returns up to `limit` entries after a cookie, for this version of the directory. Returns
    /// `None` on a miss.
    pub(crate) fn part(&self, directory: &Attr, after: Cookie, limit: usize) -> Option<Listing> {
        let mut state = self.lock();
        let listed = state.directories.get(&directory.inode)?;
        if listed.version != directory.data_version {
            return None;
        }
        let from = listed
            .entries
            .partition_point(|(cookie, ..)| *cookie <= after);
        let rest = &listed.entries[from..];
        let some = &rest[..rest.len().min(limit)];
        let complete = listed.complete && some.len() == rest.len();
        let entry = |(cookie, name, inode, kind)| Entry {
            cookie,
            name,
            inode,
            kind,
            attr: None,
        };
        (complete || !some.is_empty()).then(|| Listing {
            entries: some.iter().cloned().map(entry).collect(),
            complete,
            next: listed.next,
        })
    }

    /// Invalidates all listings.
    pub(crate) fn forget_all(&self) {
        let mut state = self.lock();
        state.directories.clear();
        state.entries = 0;
    }

    /// Caches the entries after a cookie, for this version of the directory.
    pub(crate) fn learn(&self, directory: &Attr, after: Cookie, reply: &Listing) {
        let mut state = self.lock();
        let inode = directory.inode;
        let known = state.directories.get(&inode);
        let goes_on = known.is_some_and(|listed| {
            let last = listed.entries.last().map_or(0, |(cookie, ..)| *cookie);
            listed.version == directory.data_version && last == after
        });
        if !goes_on {
            if after != 0 {
                return;
            }
            let fresh = Listed {
                version: directory.data_version,
                next: reply.next,
                ..Listed::default()
            };
            state.put(inode, Some(fresh));
        }
        state.entries += reply.entries.len();
        if let Some(listed) = state.directories.get_mut(&inode) {
            let bare = reply
                .entries
                .iter()
                .map(|one| (one.cookie, one.name.clone(), one.inode, one.kind));
            listed.entries.extend(bare);
            listed.complete = reply.complete;
        }
        state.evict();
    }

    /// Caches the empty listing of a directory that this client has just made.
    pub(crate) fn made(&self, directory: &Attr) {
        let empty = Listed {
            version: directory.data_version,
            complete: true,
            next: FIRST_COOKIE,
            entries: Vec::new(),
        };
        let mut state = self.lock();
        state.put(directory.inode, Some(empty));
        state.evict();
    }

    /// Applies a deferred change with its predicted reply.
    pub(crate) fn deferred(&self, change: &Change, predicted: &Changed) {
        let mut state = self.lock();
        match (change, predicted) {
            (
                Change::Make { name, .. } | Change::Link { name, .. },
                Changed::Made { attr, parent },
            ) => state.edit(parent, |listed| listed.put(name, attr, false)),
            (
                Change::Unlink { name, .. }
                | Change::Rmdir { name, .. }
                | Change::Remove { name, .. },
                Changed::Removed { attr, parent },
            ) => {
                state.edit(parent, |listed| listed.remove(name));
                state.put(attr.inode, None);
            }
            (
                Change::Rename { name, new_name, .. },
                Changed::Renamed {
                    attr,
                    parent,
                    new_parent,
                    other,
                },
            ) => {
                let stays = parent.inode == new_parent.inode;
                if !stays {
                    state.edit(parent, |listed| listed.remove(name));
                }
                state.edit(new_parent, |listed| {
                    if stays {
                        listed.remove(name);
                    }
                    listed.put(new_name, attr, other.is_some());
                });
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::attrs::tests::attr;
    use dfs_proto::{attr::FileKind, name::Name};
    use proptest::prelude::*;

    fn entry(cookie: Cookie) -> Entry {
        Entry {
            cookie,
            name: Name::new(format!("n{cookie}").as_bytes()).expect("a name"),
            inode: InodeId(cookie),
            kind: FileKind::File,
            attr: None,
        }
    }

    /// The oracle: the master's reply.
    fn part(all: &[Entry], after: Cookie, limit: usize) -> Listing {
        let rest: Vec<Entry> = all.iter().filter(|e| e.cookie > after).cloned().collect();
        Listing {
            complete: rest.len() <= limit,
            entries: rest.into_iter().take(limit).collect(),
            next: 200,
        }
    }

    proptest! {
        /// However it was filled, the cache returns the master's reply or a prefix of it.
        #[test]
        fn a_cached_listing_matches_the_masters(
            cookies in prop::collection::btree_set(1_u64..200, 0..60),
            asked in prop::collection::vec((0_u64..200, 1_usize..20), 1..40),
        ) {
            let all: Vec<Entry> = cookies.into_iter().map(entry).collect();
            let listings = Listings::new(Arc::default());
            let directory = attr(7, 0);
            let mut next = 0;
            for (after, limit) in asked {
                let reply = part(&all, next, limit);
                listings.learn(&directory, next, &reply);
                next = reply.entries.last().map_or(next, |last| last.cookie);
                prop_assert!(listings.part(&attr(8, 0), after, limit).is_none());
                if let Some(found) = listings.part(&directory, after, limit) {
                    let wanted = part(&all, after, limit);
                    prop_assert!(wanted.entries.starts_with(&found.entries));
                    prop_assert!(!found.complete || found == wanted);
                }
            }
        }
    }

    #[test]
    fn lost_changes_leave_no_listing() {
        let lease = Arc::new(Lease::default());
        let (listings, directory) = (Listings::new(lease.clone()), attr(1, 0));
        listings.made(&directory);
        assert!(listings.part(&directory, 0, 10).is_some());
        lease.abandon(1);
        assert!(listings.part(&directory, 0, 10).is_none());
    }

    #[test]
    fn the_least_recently_used_listing_is_evicted() {
        let listings = Listings::new(Arc::default());
        let of = |inode| Attr {
            inode: InodeId(inode),
            ..attr(1, 0)
        };
        let many = Listing {
            entries: (1..=100_000).map(entry).collect(),
            complete: true,
            next: 100_001,
        };
        for inode in 1..=3 {
            listings.learn(&of(inode), 0, &many);
        }
        assert!(listings.part(&of(1), 0, 10).is_none());
        assert!(listings.part(&of(2), 0, 10).is_some());
        assert!(
            listings
                .part(&of(3), 100_000, 10)
                .is_some_and(|end| end.complete)
        );
    }
}
