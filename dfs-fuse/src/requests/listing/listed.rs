//! Decides when the kernel may reuse its listing of a directory, and which programs get attributes with one.
//!
//! The kernel caches readdir replies in the directory's pages. An open without `FOPEN_KEEP_CACHE`
//! empties them. The pages are valid if every reply since then came from the current directory
//! version.
//!
//! Reuse is brief, because the entries themselves expire soon. Looking each one up is slower than
//! listing the directory again.
//!
//! Attributes in a listing save a request per entry. They also cost a lease and a kernel inode each.
//! The kernel's own guess misses a program that reads a whole directory before its first stat.

use dfs_proto::id::InodeId;
use lru::LruCache;
use parking_lot::Mutex;
use std::{num::NonZeroUsize, time::Duration};

/// Maximum number of tracked directories.
const DIRECTORIES_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");

/// How long a cached listing may be reused.
const TTL: Duration = Duration::from_secs(4);

#[derive(Debug)]
struct Filled {
    version: u64,
    /// When the pages were last emptied.
    since: Duration,
}

/// How the kernel caches the listing of an opened directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Names {
    /// The kernel does not cache the listing.
    Asked,
    /// The kernel fetches the listing and caches it.
    Kept,
    /// The kernel reuses its cached listing.
    Known,
}

/// The directory version of each listing that the kernel caches.
#[derive(Debug)]
pub(crate) struct Listed(Mutex<LruCache<InodeId, Filled>>);

impl Default for Listed {
    fn default() -> Listed {
        Listed(Mutex::new(LruCache::new(DIRECTORIES_MAX)))
    }
}

impl Listed {
    /// Chooses the cache mode for an opendir. `version` is the current version, if it is certain.
    pub(crate) fn opens(&self, directory: InodeId, version: Option<u64>, now: Duration) -> Names {
        let mut listed = self.0.lock();
        let Some(version) = version else {
            listed.pop(&directory);
            return Names::Asked;
        };
        let kept = listed.get(&directory).is_some_and(|filled| {
            filled.version == version && now.saturating_sub(filled.since) < TTL
        });
        if kept {
            return Names::Known;
        }
        let since = now;
        listed.put(directory, Filled { version, since });
        Names::Kept
    }

    /// Records a readdir reply. `version` is that of its entries, if it is certain.
    pub(crate) fn note_reply(&self, directory: InodeId, version: Option<u64>) {
        let mut listed = self.0.lock();
        let filled = listed.peek(&directory);
        if filled.is_some_and(|filled| version != Some(filled.version)) {
            listed.pop(&directory);
        }
    }
}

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

    const DIRECTORY: InodeId = InodeId(7);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_listing_of_the_current_version_is_reused() {
        let listed = Listed::default();
        let opens = |version, now| listed.opens(DIRECTORY, version, at(now));
        assert_eq!(opens(Some(1), 0), Names::Kept);
        listed.note_reply(DIRECTORY, Some(1));
        assert_eq!(opens(Some(1), 1), Names::Known);
        assert_eq!(listed.opens(InodeId(8), Some(1), at(1)), Names::Kept);
        assert_eq!(opens(Some(2), 1), Names::Kept, "it has changed");
        assert_eq!(opens(Some(2), 2), Names::Known);
        assert_eq!(opens(None, 2), Names::Asked);
        assert_eq!(opens(Some(2), 2), Names::Kept, "it was emptied");
    }

    #[test]
    fn a_reply_of_another_version_prevents_reuse() {
        for spoilt in [Some(1), None] {
            let listed = Listed::default();
            let opens = || listed.opens(DIRECTORY, Some(2), at(0));
            opens();
            // A reply to a listing that began earlier.
            listed.note_reply(DIRECTORY, spoilt);
            assert_eq!([opens(), opens()], [Names::Kept, Names::Known]);
        }
    }

    #[test]
    fn a_cached_listing_expires() {
        let listed = Listed::default();
        let opens = |now| listed.opens(DIRECTORY, Some(1), at(now));
        assert_eq!([opens(0), opens(3)], [Names::Kept, Names::Known]);
        assert_eq!([opens(4), opens(7)], [Names::Kept, Names::Known]);
    }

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
