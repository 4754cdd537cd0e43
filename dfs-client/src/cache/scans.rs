//! Detects a program that stats the entries of a directory in order, as `du` does. Pure.
//!
//! One listing with attributes then replaces thousands of lookups. A listing that does not help
//! doubles the misses that the next one takes, so random lookups waste little.

use dfs_proto::{id::InodeId, view::Cookie};
use lru::LruCache;
use std::num::NonZeroUsize;

/// Maximum tracked directories.
const DIRECTORIES_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");

/// The fewest lookups that trigger a listing. They cost about as much as the listing.
const MISSES_MIN: u32 = 16;

#[derive(Debug)]
struct Scan {
    misses: u32,
    misses_needed: u32,
    /// The start of the next listing; `None` while one is in flight.
    after: Option<Cookie>,
}

/// The recent cache misses, by directory.
#[derive(Debug)]
pub(crate) struct Scans(LruCache<InodeId, Scan>);

impl Default for Scans {
    fn default() -> Scans {
        Scans(LruCache::new(DIRECTORIES_MAX))
    }
}

impl Scans {
    /// Counts a lookup that went to the master. Returns the cookie after which to list, if it is time.
    pub(crate) fn missed(&mut self, directory: InodeId) -> Option<Cookie> {
        let first = || Scan {
            misses: 0,
            misses_needed: MISSES_MIN,
            after: Some(0),
        };
        let scan = self.0.get_or_insert_mut(directory, first);
        scan.misses = scan.misses.saturating_add(1);
        let is_due = scan.misses >= scan.misses_needed;
        scan.after.take_if(|_| is_due)
    }

    /// Records the end of a listing. The next one starts `after` this cookie.
    pub(crate) fn listed(&mut self, directory: InodeId, after: Cookie, has_helped: bool) {
        if let Some(scan) = self.0.peek_mut(&directory) {
            scan.misses = 0;
            scan.misses_needed = match has_helped {
                true => MISSES_MIN,
                false => scan.misses_needed.saturating_mul(2),
            };
            scan.after = Some(after);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn useless_listings_become_rare() {
        let listings = |has_helped| {
            let (mut scans, mut count) = (Scans::default(), 0);
            for _ in 0..100 * MISSES_MIN {
                if let Some(after) = scans.missed(InodeId::ROOT) {
                    assert_eq!((after, scans.missed(InodeId::ROOT)), (count, None));
                    count += 1;
                    scans.listed(InodeId::ROOT, count, has_helped);
                }
            }
            count
        };
        assert_eq!((listings(true), listings(false)), (100, 6));
    }
}
