//! Chooses the timeouts of directory entries, and records until when the kernel may use each. Pure.
//!
//! The kernel expires an entry on request only under its directory's lock. A local call can hold that lock
//! while it waits for the mount that recalls the entry. The entry's own timeout needs no lock, so it ends
//! each such cycle without a stale answer. Timeouts are therefore short, and shorter where other mounts work.

use dfs_proto::{attr::FileKind, id::InodeId, name::Name};
use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The longest timeout, and so the longest time for which a locked directory delays another mount.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// The timeout of a subdirectory of a shared directory. Every path below it would otherwise cost a lookup.
const SHARED_TIMEOUT: Duration = Duration::from_millis(10);

/// A directory counts as shared for this time after another mount has changed a name in it.
const SHARED_FOR: Duration = Duration::from_secs(10);

/// The kernel rounds a timeout up to its ticks, which last at most 10 ms, and accepts the entry for one more.
const ROUNDING: Duration = Duration::from_millis(20);

/// The size at which a table of deadlines first drops the past ones.
const PRUNE_AT: usize = 1024;

/// Keys that disappear at their deadlines.
#[derive(Debug)]
pub(super) struct Deadlines<Key> {
    all: HashMap<Key, Instant>,
    prune_at: usize,
}

impl<Key> Default for Deadlines<Key> {
    fn default() -> Deadlines<Key> {
        Deadlines {
            all: HashMap::new(),
            prune_at: PRUNE_AT,
        }
    }
}

impl<Key: Hash + Eq> Deadlines<Key> {
    /// Retains a key at least `until` then.
    pub(super) fn extend(&mut self, key: Key, until: Instant, now: Instant) {
        if self.all.len() >= self.prune_at {
            self.all.retain(|_, until| now < *until);
            self.prune_at = PRUNE_AT.max(self.all.len() * 2);
            self.all.shrink_to(self.prune_at);
        }
        let known = self.all.entry(key).or_insert(until);
        *known = until.max(*known);
    }

    pub(super) fn get(&self, key: &Key, now: Instant) -> Option<Instant> {
        self.all.get(key).copied().filter(|until| now < *until)
    }
}

/// An entry that a reply lets the kernel cache.
#[derive(Debug, Clone, Copy)]
pub(super) struct Grant {
    place: u64,
    timeout: Duration,
}

impl Grant {
    pub(super) fn new(parent: InodeId, name: &Name, timeout: Duration) -> Grant {
        let place = hash(parent, name);
        Grant { place, timeout }
    }
}

fn hash(parent: InodeId, name: &Name) -> u64 {
    let mut hasher = DefaultHasher::new();
    (parent, name).hash(&mut hasher);
    hasher.finish()
}

/// The expiry of some entries of one directory, which a thread has asked for.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) parent: InodeId,
    pub(super) names: Vec<Name>,
    /// The time by which the entries have timed out.
    pub(super) until: Instant,
    pub(super) done: CancellationToken,
}

/// The entries that the kernel may use without a request.
#[derive(Debug, Default)]
pub(super) struct Entries {
    /// Without `FUSE_HAS_EXPIRE_ONLY` the kernel can only drop an entry. That detaches the mounts below the
    /// entry, and makes getcwd(2) fail there. Such a kernel gets no timeout at all.
    pub(super) can_expire: bool,
    cached: Deadlines<u64>,
    shared: Deadlines<InodeId>,
    all_shared_until: Option<Instant>,
}

impl Entries {
    /// The timeout of an entry whose lease lasts for `left`. A negative entry has no `kind`.
    pub(super) fn timeout(
        &self,
        (parent, kind): (InodeId, Option<FileKind>),
        left: Duration,
        now: Instant,
    ) -> Duration {
        let is_shared =
            self.all_shared_until > Some(now) || self.shared.get(&parent, now).is_some();
        left.min(match kind {
            _ if !self.can_expire => Duration::ZERO,
            _ if !is_shared => TIMEOUT_MAX,
            Some(FileKind::Directory) => SHARED_TIMEOUT,
            _ => Duration::ZERO,
        })
    }

    /// Records a grant whose timeout begins by `applied`.
    pub(super) fn note(&mut self, grant: Grant, applied: Instant, now: Instant) {
        let until = applied + grant.timeout + ROUNDING;
        self.cached.extend(grant.place, until, now);
    }

    /// Ends the record of an entry that the caller will expire. Returns when it would expire by itself.
    pub(super) fn take(&mut self, parent: InodeId, name: &Name, now: Instant) -> Option<Instant> {
        let until = self.cached.all.remove(&hash(parent, name));
        until.filter(|until| now < *until)
    }

    /// Records that an entry with this deadline has moved to a name.
    pub(super) fn put(&mut self, parent: InodeId, name: &Name, until: Instant, now: Instant) {
        self.cached.extend(hash(parent, name), until, now);
    }

    /// Records that another mount changes names in a directory. Returns whether that is new.
    pub(super) fn note_shared(&mut self, directory: InodeId, now: Instant) -> bool {
        let is_new = self.shared.get(&directory, now).is_none();
        self.shared.extend(directory, now + SHARED_FOR, now);
        is_new
    }

    /// Treats every directory as shared. Mounts that remove one tree together would otherwise meet in each.
    pub(super) fn note_all_shared(&mut self, now: Instant) {
        self.all_shared_until = Some(now + SHARED_FOR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(8);

    #[test]
    fn names_are_cached_only_where_the_kernel_can_expire_them_and_no_other_mount_works() {
        let (mut entries, now) = (Entries::default(), Instant::now());
        let timeouts = |entries: &Entries, parent, now| {
            [None, Some(FileKind::File), Some(FileKind::Directory)]
                .map(|kind| entries.timeout((InodeId(parent), kind), LEASE, now))
        };
        let shared = [Duration::ZERO, Duration::ZERO, SHARED_TIMEOUT];
        assert_eq!(timeouts(&entries, 7, now), [Duration::ZERO; 3]);
        entries.can_expire = true;
        assert!(entries.note_shared(InodeId(7), now) && !entries.note_shared(InodeId(7), now));
        assert_eq!(timeouts(&entries, 7, now), shared);
        assert_eq!(timeouts(&entries, 8, now), [TIMEOUT_MAX; 3]);
        entries.note_all_shared(now);
        assert_eq!(timeouts(&entries, 8, now), shared);
        assert_eq!(timeouts(&entries, 7, now + SHARED_FOR), [TIMEOUT_MAX; 3]);
    }

    #[test]
    fn only_past_deadlines_are_dropped() {
        let (mut deadlines, start) = (Deadlines::default(), Instant::now());
        for key in 0..20_000 {
            let now = start + Duration::from_millis(key);
            deadlines.extend(key, now + Duration::from_millis(100), now);
            assert!(deadlines.get(&key.saturating_sub(99), now).is_some());
            assert!(deadlines.all.len() <= PRUNE_AT);
        }
    }
}
