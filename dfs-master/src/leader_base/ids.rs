//! Allocates inode, block, session and identity ids from the leader's epoch and a counter.
//!
//! Inode ids fit in 32 bits while such ids last, because 32-bit programs get EOVERFLOW for larger
//! ones. The leader reserves them in batches, and syncs each reservation before using it (N6).

use dfs_proto::{
    cold::{STRIPE_IDS, StripeId},
    id::{BlockId, InodeId, SessionId},
};
use dfs_trust::IdentityId;
use parking_lot::Mutex;
use std::{
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
};

/// Inode ids in one reservation. A reservation costs one sync; a restart skips its unused rest.
const BATCH: u64 = 1 << 16;
/// The fewest reservations that a leader leaves out if it may be from the past.
const SKIPPED_MIN: u64 = 64;
/// The end of the small inode ids. FUSE uses this value for an unknown inode.
const SMALL_END: u64 = 0xffff_ffff;

/// One leader's id allocator.
#[derive(Debug)]
pub struct Ids {
    epoch: u64,
    /// Small inode ids that are reserved and unused.
    small: Mutex<Range<u64>>,
    inodes: AtomicU64,
    blocks: AtomicU64,
    sessions: AtomicU64,
    identities: AtomicU64,
}

impl Ids {
    /// Creates the allocator for `epoch`, which must be synced to the log before any id is used
    /// (N6). `reserved` is the end of earlier reservations; if it is unknown, no small id is safe.
    pub fn of(epoch: u64, reserved: Option<u64>) -> Ids {
        let next = reserved.map_or(SMALL_END, |until| until.max(BATCH));
        let first = || AtomicU64::new(1);
        Ids {
            epoch,
            small: Mutex::new(next..next),
            inodes: first(),
            blocks: first(),
            sessions: first(),
            identities: first(),
        }
    }

    /// Starts the counters at a `random` place. After a rollback two histories have the same epoch,
    /// and an id of one must not pass for one of the other.
    pub fn scattered(self, random: u64) -> Ids {
        Ids {
            inodes: AtomicU64::new(1 + (random >> 26)),
            blocks: AtomicU64::new(1 + (random >> 26)),
            sessions: AtomicU64::new(1 + (random >> 44)),
            ..self
        }
    }

    /// Leaves out a `random` number of reservations, which another history may have used.
    pub fn skip_small(&self, random: u64) {
        let mut small = self.small.lock();
        let next = SMALL_END.min(small.end + BATCH * (SKIPPED_MIN + random % SKIPPED_MIN));
        *small = next..next;
    }

    /// This leader's epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Up to `count` consecutive reserved 32-bit inode ids, if any is left.
    pub fn small_inodes(&self, count: u64) -> Option<Range<u64>> {
        let mut small = self.small.lock();
        let taken = small.start..small.end.min(small.start + count);
        small.start = taken.end;
        (!taken.is_empty()).then_some(taken)
    }

    /// `count` consecutive inode ids of this epoch.
    pub fn large_inodes(&self, count: u64) -> Range<u64> {
        let first = InodeId::of(self.epoch, self.inodes.fetch_add(count, Ordering::Relaxed));
        first.0..first.0 + count
    }

    /// The end of the next reservation; `None` once all small ids are reserved.
    pub fn next_reservation(&self) -> Option<u64> {
        let end = self.small.lock().end;
        (end < SMALL_END).then(|| SMALL_END.min(end + BATCH))
    }

    /// Makes the ids of a synced reservation available.
    pub fn reserved(&self, until: u64) {
        let mut small = self.small.lock();
        small.end = small.end.max(until);
    }

    /// A new inode id: a small one if any is reserved.
    pub fn inode(&self) -> InodeId {
        let ids = self.small_inodes(1).unwrap_or_else(|| self.large_inodes(1));
        InodeId(ids.start)
    }

    /// A new block id.
    pub fn block(&self) -> BlockId {
        BlockId::of(self.epoch, self.blocks.fetch_add(1, Ordering::Relaxed))
    }

    /// A new stripe id. Twice its share of block ids contains an aligned run.
    pub fn stripe(&self) -> StripeId {
        let first = self.blocks.fetch_add(2 * STRIPE_IDS, Ordering::Relaxed);
        StripeId::around(BlockId::of(self.epoch, first + STRIPE_IDS))
    }

    /// A new identity number.
    pub fn identity(&self) -> IdentityId {
        IdentityId::of(self.epoch, self.identities.fetch_add(1, Ordering::Relaxed))
    }

    /// A new session id.
    pub fn session(&self) -> SessionId {
        SessionId::of(self.epoch, self.sessions.fetch_add(1, Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_inode_ids_need_a_reservation_and_large_ones_follow_them() {
        let ids = Ids::of(3, Some(SMALL_END - 1));
        assert_eq!(ids.small_inodes(1), None);
        ids.reserved(ids.next_reservation().unwrap());
        assert_eq!(ids.inode(), InodeId(SMALL_END - 1));
        assert_eq!(ids.next_reservation(), None);
        assert_eq!(ids.inode(), InodeId::of(3, 1));
        assert_eq!(Ids::of(3, None).next_reservation(), None);
    }
}
