//! Learns which programs look up the entries that they list, as `du` does and `find` does not.
//!
//! Attributes in a listing save a request per entry. They also cost a lease and a kernel inode each.
//! The kernel's own guess misses a program that reads a whole directory before its first stat.

use dfs_proto::id::InodeId;
use lru::LruCache;
use parking_lot::Mutex;
use std::{num::NonZeroUsize, time::Duration};

/// Maximum tracked threads.
const CALLERS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");

/// The lookups that reveal a scan. A program that opens a few of the listed files makes fewer.
const LOOKUPS_MIN: u32 = 32;

/// How long a scan gets attributes. No request shows that it has ended, and thread ids are reused.
const SCAN_TIME: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Caller {
    /// The last directory that it listed without attributes.
    directory: InodeId,
    lookups: u32,
    /// When that listing began.
    since: Duration,
}

/// The threads that have listed a long directory, by id.
#[derive(Debug)]
pub(crate) struct Callers(Mutex<LruCache<u32, Caller>>);

impl Default for Callers {
    fn default() -> Callers {
        Callers(Mutex::new(LruCache::new(CALLERS_MAX)))
    }
}

impl Callers {
    /// Whether the rest of a long listing for thread `caller` should carry attributes.
    pub(crate) fn wants_attrs(&self, caller: u32, directory: InodeId, now: Duration) -> bool {
        let new = || Caller {
            directory,
            lookups: 0,
            since: now,
        };
        let mut callers = self.0.lock();
        let known = callers.get_or_insert_mut(caller, new);
        // All threads outside the mount's pid namespace have the id 0.
        let scans = known.lookups >= LOOKUPS_MIN && caller != 0;
        if known.since + SCAN_TIME <= now || !scans && known.directory != directory {
            *known = new();
        }
        known.lookups >= LOOKUPS_MIN
    }

    /// Records the start of a long listing. Returns whether it follows another one, of which the caller
    /// has looked up few entries. Even its first page then needs no attributes.
    pub(crate) fn only_walks(&self, caller: u32, directory: InodeId, now: Duration) -> bool {
        let is_next = |last: &Caller| last.directory != directory && now < last.since + SCAN_TIME;
        let follows = caller != 0 && self.0.lock().peek(&caller).is_some_and(is_next);
        !self.wants_attrs(caller, directory, now) && follows
    }

    /// Counts a lookup of thread `caller`.
    pub(crate) fn note_lookup(&self, caller: u32, directory: InodeId) {
        if let Some(known) = self.0.lock().peek_mut(&caller)
            && known.directory == directory
        {
            known.lookups = known.lookups.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_walk_without_lookups_gets_no_attributes_after_its_first_directory() {
        let callers = Callers::default();
        let walks = |number| callers.only_walks(1, InodeId(number), Duration::ZERO);
        assert_eq!([5, 5, 6, 7].map(walks), [false, false, true, true]);
        (0..LOOKUPS_MIN).for_each(|_| callers.note_lookup(1, InodeId(7)));
        assert_eq!([8, 9].map(walks), [false, false]);
    }

    #[test]
    fn only_a_caller_that_looks_up_its_listing_gets_attributes() {
        let (callers, first, second) = (Callers::default(), InodeId(5), InodeId(6));
        let scans = [
            (1, first, LOOKUPS_MIN),
            (2, first, 3),
            (3, second, 99),
            (0, first, 99),
        ];
        let wanted = scans.map(|(caller, directory, lookups)| {
            assert!(!callers.wants_attrs(caller, first, Duration::ZERO));
            (0..lookups).for_each(|_| callers.note_lookup(caller, directory));
            callers.wants_attrs(caller, second, Duration::ZERO)
        });
        assert_eq!(wanted, [true, false, false, false]);
        assert!(!callers.wants_attrs(1, second, SCAN_TIME));
    }
}
