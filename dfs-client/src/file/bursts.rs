//! Distinguishes a program that builds a tree from one that claims a name, as with a lock directory. Pure.
//!
//! Two mounts can both acknowledge a deferred creation of one name if a link fails. A program that relies
//! on the failure of the second must therefore wait for the master. Only a *burst* is deferred.

use dfs_proto::{id::InodeId, name::Name};
use lru::LruCache;
use std::{collections::VecDeque, num::NonZeroUsize, time::Duration};

const THREADS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("is not zero");

/// The credit from which a thread is in a burst. Each new name earns one.
const CREDIT_MIN: u32 = 8;
/// The most credit, with which a burst outlasts a pause of a second.
const CREDIT_MAX: u32 = 18;
/// The pause that costs one credit. It counts from the reply, so that a distant master ends no burst.
/// A worker that claims a few jobs in a second thus never has any.
const PAUSE: Duration = Duration::from_millis(100);
/// The names that are remembered. A loop that takes a lock repeats one of them.
const NAMES_MAX: usize = 64;

/// The last names that a thread has created, newest first.
#[derive(Debug, Default)]
struct Created {
    names: VecDeque<(InodeId, Name)>,
    credit: u32,
    at: Duration,
}

impl Created {
    fn position(&self, entry: (InodeId, &Name)) -> Option<usize> {
        self.names.iter().position(|one| (one.0, &one.1) == entry)
    }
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
        let created = self.0.get_or_insert_mut(thread, Created::default);
        match created.position((parent, name)) {
            Some(known) => _ = created.names.remove(known),
            None => created.credit = CREDIT_MAX.min(created.credit + 1),
        }
        created.at = now;
        created.names.truncate(NAMES_MAX - 1);
        created.names.push_front((parent, name.clone()));
    }

    /// Begins the creation of a name, and returns whether it continues a burst.
    pub(crate) fn begin(&mut self, thread: u32, entry: (InodeId, &Name), now: Duration) -> bool {
        let created = self.0.get_or_insert_mut(thread, Created::default);
        let pauses = now.saturating_sub(created.at).as_millis() / PAUSE.as_millis();
        created.credit = (created.credit).saturating_sub(u32::try_from(pauses).unwrap_or(u32::MAX));
        created.at = now;
        created.credit >= CREDIT_MIN && created.position(entry).is_none()
    }

    /// Whether a name is among the last that a thread has created.
    pub(crate) fn has_created(&self, thread: u32, entry: (InodeId, &Name)) -> bool {
        (self.0.peek(&thread)).is_some_and(|created| created.position(entry).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(number: u32) -> Name {
        Name::new(number.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn a_burst_has_many_new_names_of_one_thread_without_a_pause() {
        let (mut bursts, root, start) = (Bursts::default(), InodeId::ROOT, Duration::ZERO);
        for number in 0..CREDIT_MIN {
            assert!(!bursts.begin(1, (root, &name(number)), start));
            bursts.note(1, (root, &name(number)), start);
            bursts.note(2, (root, &name(0)), start);
        }
        let (new, later) = (name(CREDIT_MIN), 20 * PAUSE);
        assert!(bursts.begin(1, (root, &new), start));
        assert!(!bursts.begin(1, (root, &name(0)), start), "a repetition");
        assert!(!bursts.begin(2, (root, &new), start), "another thread");
        bursts.note(1, (root, &name(100)), later);
        assert!(bursts.begin(1, (root, &new), later), "a slow reply");
        assert!(!bursts.begin(1, (root, &new), 2 * later), "a pause");
    }

    #[test]
    fn a_steady_program_is_in_no_burst() {
        let mut bursts = Bursts::default();
        for number in 0..100 {
            let (entry, now) = ((InodeId::ROOT, &name(number)), number * PAUSE);
            assert!(!bursts.begin(1, entry, now));
            bursts.note(1, entry, now);
        }
    }
}
