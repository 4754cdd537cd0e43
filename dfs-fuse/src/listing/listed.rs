//! Decides when the kernel may reuse its cached listing of a directory.
//!
//! The kernel caches readdir replies in the directory's pages. An open without `FOPEN_KEEP_CACHE`
//! empties them. The pages are valid if every reply since then came from the current directory
//! version.
//!
//! Reuse is brief, because the entries themselves expire soon. Looking each one up is slower than
//! listing the directory again.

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
}
