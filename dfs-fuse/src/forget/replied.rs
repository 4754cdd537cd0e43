//! The recent replies that the kernel may not have applied yet. Pure.

use dfs_proto::id::InodeId;
use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};
use tokio::time::Instant;

/// Time that the kernel is assumed to need to apply a reply. Within it, invalidation is repeated.
pub(super) const APPLY_DELAY: Duration = Duration::from_millis(10);

/// The thread that receives a reply; `None` if it is unknown, or if there are several.
type Thread = Option<u32>;

/// Directories and inodes named in recent replies, in two generations.
#[derive(Debug, Default)]
pub(super) struct Replied {
    /// Start of the current generation, which lasts at most [`APPLY_DELAY`].
    since: Option<Instant>,
    now: HashMap<InodeId, Thread>,
    /// The previous generation.
    before: HashMap<InodeId, Thread>,
}

impl Replied {
    pub(super) fn note(
        &mut self,
        thread: Thread,
        inodes: impl IntoIterator<Item = InodeId>,
        now: Instant,
    ) {
        self.pass(now);
        for inode in inodes {
            let known = self.now.entry(inode).or_insert(thread);
            *known = thread.filter(|_| *known == thread);
        }
    }

    /// Returns the receivers of the recent replies about these inodes.
    pub(super) fn threads(
        &mut self,
        inodes: impl Iterator<Item = InodeId>,
        now: Instant,
    ) -> BTreeSet<Thread> {
        self.pass(now);
        let both = inodes.flat_map(|inode| [self.now.get(&inode), self.before.get(&inode)]);
        both.flatten().copied().collect()
    }

    fn pass(&mut self, now: Instant) {
        let age = now.saturating_duration_since(*self.since.get_or_insert(now));
        if age >= APPLY_DELAY {
            std::mem::swap(&mut self.before, &mut self.now);
            self.now.clear();
            self.since = Some(now);
        }
        if age >= APPLY_DELAY * 2 {
            self.before.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_names_its_thread_only_if_no_other_has_one() {
        let (mut replied, now) = (Replied::default(), Instant::now());
        replied.note(Some(7), [1, 2].map(InodeId), now);
        replied.note(Some(8), [InodeId(2)], now);
        replied.note(Some(8), [InodeId(2)], now);
        let mut threads =
            |inode, now| Vec::from_iter(replied.threads([InodeId(inode)].into_iter(), now));
        assert_eq!(threads(1, now + APPLY_DELAY), [Some(7)]);
        assert_eq!(threads(2, now + APPLY_DELAY), [None]);
        assert_eq!(threads(1, now + APPLY_DELAY * 2), []);
    }
}
