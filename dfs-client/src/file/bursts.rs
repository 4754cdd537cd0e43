//! Distinguishes a program that builds a tree from one that claims a name, as with a lock directory. Pure.
//!
//! Two mounts can both acknowledge a deferred creation of one name if a link fails. A program that relies
//! on the failure of the second must therefore wait for the master. Only a *burst* is deferred.

use dfs_proto::{id::InodeId, name::Name};
use lru::LruCache;
use std::{collections::VecDeque, num::NonZeroUsize, time::Duration};

const THREADS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("is not zero");

/// The new names in a row after which a thread is in a burst.
const NAMES_MIN: usize = 8;
/// The names that are remembered. A loop that takes a lock repeats one of them.
const NAMES_MAX: usize = 64;
/// A longer pause ends a burst. It counts from the reply, so that a distant master ends none.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The last names that a thread has created without a pause, newest first.
#[derive(Debug, Default)]
struct Created {
    names: VecDeque<(InodeId, Name)>,
    at: Duration,
}

/// The recent creations of each thread.
#[derive(Debug)]
pub(crate) struct Bursts(LruCache<u32, Created>);

impl Default for Bursts {
    fn default() -> Bursts {
        Bursts(LruCache::new(THREADS_MAX))
    }
}

impl Bursts {
    /// Records that a thread has created a name.
    pub(crate) fn note(&mut self, thread: u32, (parent, name): (InodeId, &Name), now: Duration) {
        let Created { names, at } = self.0.get_or_insert_mut(thread, Created::default);
        *at = now;
        names.retain(|one| (one.0, &one.1) != (parent, name));
        names.truncate(NAMES_MAX - 1);
        names.push_front((parent, name.clone()));
    }

    /// Begins the creation of a name, and returns whether it continues a burst.
    pub(crate) fn begin(&mut self, thread: u32, entry: (InodeId, &Name), now: Duration) -> bool {
        let Created { names, at } = self.0.get_or_insert_mut(thread, Created::default);
        if now > *at + PAUSE_MAX {
            names.clear();
        }
        names.len() >= NAMES_MIN && names.iter().all(|one| (one.0, &one.1) != entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_has_many_new_names_of_one_thread_without_a_pause() {
        let (mut bursts, root, start) = (Bursts::default(), InodeId::ROOT, Duration::ZERO);
        let name = |number: usize| Name::new(number.to_string().as_bytes()).unwrap();
        for number in 0..NAMES_MIN {
            assert!(!bursts.begin(1, (root, &name(number)), start));
            bursts.note(1, (root, &name(number)), start);
            bursts.note(2, (root, &name(0)), start);
        }
        let (new, later) = (name(NAMES_MIN), 2 * PAUSE_MAX);
        assert!(bursts.begin(1, (root, &new), start));
        assert!(!bursts.begin(1, (root, &name(0)), start), "a repetition");
        assert!(!bursts.begin(2, (root, &new), start), "another thread");
        bursts.note(1, (root, &name(100)), later);
        assert!(bursts.begin(1, (root, &new), later), "a slow reply");
        assert!(!bursts.begin(1, (root, &new), 2 * later), "a pause");
    }
}
