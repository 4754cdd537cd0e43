//! The recent replies that the kernel may not have applied yet. Pure.

use super::threads::{Proof, Receiver, Threads};
use dfs_proto::id::InodeId;
use std::{collections::HashMap, time::Duration};
use tokio::time::Instant;

/// Time that the kernel is assumed to need to apply a reply. Within it, invalidation is repeated.
pub(super) const APPLY_DELAY: Duration = Duration::from_millis(10);

/// Directories and inodes named in recent replies, in two generations.
#[derive(Debug, Default)]
pub(super) struct Replied {
    /// Start of the current generation, which lasts at most [`APPLY_DELAY`].
    since: Option<Instant>,
    now: HashMap<InodeId, Receiver>,
    /// The previous generation.
    before: HashMap<InodeId, Receiver>,
}

impl Replied {
    pub(super) fn note(
        &mut self,
        (threads, receiver): (&Threads, Receiver),
        inodes: impl IntoIterator<Item = InodeId>,
        now: Instant,
    ) {
        self.pass(now);
        for inode in inodes {
            let known = self.now.entry(inode).or_insert(receiver);
            *known = threads.merge(*known, receiver, Proof::Applied);
        }
    }

    /// Returns the receivers of the recent replies about these inodes.
    pub(super) fn receivers(
        &mut self,
        inodes: impl Iterator<Item = InodeId>,
        now: Instant,
    ) -> Vec<Receiver> {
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
    fn a_reply_names_its_thread_only_if_no_other_awaits_one() {
        let (mut replied, now, all) = (Replied::default(), Instant::now(), Threads::default());
        replied.note((&all, all.receiver(7)), [1, 2, 3].map(InodeId), now);
        replied.note((&all, all.receiver(8)), [InodeId(2)], now);
        all.note(7, Proof::Applied);
        replied.note((&all, all.receiver(8)), [2, 3].map(InodeId), now);
        let mut threads = |inode, now| {
            let receivers = replied.receivers([InodeId(inode)].into_iter(), now);
            Vec::from_iter(receivers.into_iter().map(Receiver::thread))
        };
        assert_eq!(threads(1, now + APPLY_DELAY), [Some(7)]);
        assert_eq!(threads(2, now + APPLY_DELAY), [None]);
        assert_eq!(threads(3, now + APPLY_DELAY), [Some(8)]);
        assert_eq!(threads(1, now + APPLY_DELAY * 2), []);
    }
}
