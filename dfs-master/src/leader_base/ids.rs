//! The numbers that derive from the leader's epoch: new ids, and log positions that reveal lost entries (N6).
//!
//! Inode ids fit in 32 bits while such ids last, because 32-bit programs get EOVERFLOW for larger
//! ones. The leader reserves them in batches, and syncs each reservation before using it (N6).
//!
//! A position packs the leader's epoch and the entries since its start into one increasing number.
//! A plain index is not enough: after a power cut loses the log's tail, new entries reuse its
//! indexes. The tables record where the log ended when each recent epoch began, so positions of all
//! those epochs can be checked.

use dfs_proto::{
    cold::{STRIPE_IDS, StripeId},
    id::{BlockId, COUNTER_BITS, InodeId, SessionId},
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

/// Converts and checks the log positions of recent epochs. Pure.
#[derive(Clone, Debug)]
pub struct LogPositions {
    /// The epochs in ascending order, each with the log's last index at its start. This leader's is
    /// last.
    epochs: Vec<(u64, u64)>,
}

impl LogPositions {
    /// Creates the mapping for the leader of the last of these epochs.
    pub fn of(epochs: Vec<(u64, u64)>) -> LogPositions {
        LogPositions { epochs }
    }

    /// Returns the position of `index`. The index of a cached reply may belong to an earlier epoch.
    pub fn position(&self, index: u64) -> u64 {
        let mut before = self.epochs.iter().rev();
        let by = before.find(|(_, base)| *base < index);
        by.map_or(0, |(epoch, base)| epoch << COUNTER_BITS | (index - base))
    }

    /// Whether a log that ends at index `last` contains all entries up to the position `upto`.
    pub fn has(&self, upto: u64, last: u64) -> bool {
        if upto == 0 {
            return true;
        }
        let (epoch, count) = (upto >> COUNTER_BITS, upto & ((1 << COUNTER_BITS) - 1));
        let mut known = self.epochs.iter();
        let Some((_, base)) = known.find(|(one, _)| *one == epoch) else {
            // The epoch is too old to be recorded, or lies in the future.
            return false;
        };
        // Entries present when the next epoch began are durable: its first entry was synced after
        // them.
        let end = known.next().map_or(last, |(_, end)| *end);
        base + count <= end
    }

    /// Whether this log contains all of a log that reached `index` in an earlier `epoch`. An epoch
    /// before all recorded ones counts as an ancestor.
    pub fn continues(&self, epoch: u64, index: u64) -> bool {
        let mut known = self.epochs.iter();
        match known.find(|(one, _)| *one == epoch) {
            Some(_) => known.next().is_some_and(|(_, end)| index <= *end),
            None => self.epochs.first().is_some_and(|(first, _)| epoch < *first),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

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

    #[test]
    fn a_recovered_log_continues_only_the_copies_up_to_its_source() {
        let recovered = LogPositions::of(vec![(2, 10), (3, 50), (5000, 80), (5001, 83)]);
        for (epoch, index) in [(1, 9), (2, 50), (3, 50), (3, 80)] {
            assert!(recovered.continues(epoch, index), "{epoch} {index}");
        }
        for (epoch, index) in [(3, 81), (4, 90), (4500, 60)] {
            assert!(!recovered.continues(epoch, index), "{epoch} {index}");
        }
    }

    #[test]
    fn a_lost_log_tail_is_detected_several_epochs_later() {
        let first = LogPositions::of(vec![(1, 0)]);
        let (kept, lost) = (first.position(90), first.position(91));
        // A power cut left 90 entries. The second leader reached 150, the third 300.
        let third = LogPositions::of(vec![(1, 0), (2, 90), (3, 150)]);
        assert!(third.has(kept, 300));
        assert!(!third.has(lost, 300));
        let second = LogPositions::of(vec![(1, 0), (2, 90)]);
        assert!(third.has(second.position(150), 300));
        assert!(!third.has(second.position(151), 300));
        assert!(third.has(third.position(300), 300));
        assert!(!third.has(third.position(301), 300));
        assert!(third.has(0, 0));
        assert_eq!(
            third.position(90),
            kept,
            "a cached reply retains its position"
        );
        let forgetful = LogPositions::of(vec![(2, 90), (3, 150)]);
        assert!(!forgetful.has(kept, 300));
    }

    proptest! {
        /// The oracle records every entry ever logged, with its epoch.
        #[test]
        fn a_position_is_accepted_exactly_if_its_entry_survived(
            leaders in prop::collection::vec((1u64..20, 0u64..25), 1..6),
        ) {
            let mut log: Vec<(u64, u64)> = Vec::new();
            let mut epochs: Vec<(u64, u64)> = Vec::new();
            let mut seen: Vec<(u64, (u64, u64))> = Vec::new();
            for (number, (logged, lost)) in (1u64..).zip(leaders) {
                epochs.push((number, log.len() as u64));
                // The epoch's first entry is synced, so a power cut loses nothing before it.
                log.push((number, 0));
                let synced = log.len();
                let now = LogPositions::of(epochs.clone());
                for entry in 1..=logged {
                    log.push((number, entry));
                    seen.push((now.position(log.len() as u64), (number, entry)));
                }
                log.truncate(synced.max(log.len().saturating_sub(usize::try_from(lost).unwrap())));
            }
            epochs.push((epochs.len() as u64 + 1, log.len() as u64));
            log.push((epochs.len() as u64, 0));
            let last = LogPositions::of(epochs);
            for (upto, entry) in seen {
                prop_assert_eq!(last.has(upto, log.len() as u64), log.contains(&entry));
            }
        }
    }
}
