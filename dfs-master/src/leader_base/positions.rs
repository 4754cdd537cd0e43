//! Epoch-qualified log positions, which reveal whether a session saw entries that were later lost
//! (N6).
//!
//! A position packs the leader's epoch and the entries since its start into one increasing number.
//! A plain index is not enough: after a power cut loses the log's tail, new entries reuse its
//! indexes. The tables record where the log ended when each recent epoch began, so positions of all
//! those epochs can be checked.

use dfs_proto::id::COUNTER_BITS;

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
