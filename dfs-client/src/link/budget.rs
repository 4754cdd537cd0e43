//! A token bucket that limits hedged reads to a small share of all reads, and read counters.
//!
//! Without a limit, hedging could double the load on an overloaded cluster.

use std::sync::atomic::{AtomicU64, Ordering};

/// Reads that earn one extra read (5 %).
const READS_FOR_EXTRA: u64 = 20;

/// Maximum burst of extra reads.
const EXTRA_AT_ONCE: u64 = 16;

/// The extra reads that are allowed, counted in twentieths of one.
#[derive(Debug)]
pub(crate) struct Budget {
    saved: u64,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget {
            saved: EXTRA_AT_ONCE * READS_FOR_EXTRA,
        }
    }
}

impl Budget {
    /// Credits one started read.
    pub(crate) fn earn(&mut self) {
        self.saved = (self.saved + 1).min(EXTRA_AT_ONCE * READS_FOR_EXTRA);
    }

    /// Takes an extra read, if one is allowed now.
    pub(crate) fn take(&mut self) -> bool {
        match self.saved.checked_sub(READS_FOR_EXTRA) {
            Some(left) => {
                self.saved = left;
                true
            }
            None => false,
        }
    }

    /// Takes the whole budget for one extra read, if it allows one. [`Budget::refund`] returns it.
    pub(crate) fn stake(&mut self) -> Option<u64> {
        self.take().then(|| std::mem::take(&mut self.saved))
    }

    /// Returns a stake, because its read was of use.
    pub(crate) fn refund(&mut self, stake: u64) {
        self.saved = (self.saved + stake).min(EXTRA_AT_ONCE * READS_FOR_EXTRA);
    }

    /// Takes a low-priority extra read, if the bucket stays at least half full.
    pub(crate) fn take_spare(&mut self) -> bool {
        let half = EXTRA_AT_ONCE / 2 * READS_FOR_EXTRA;
        self.saved >= half + READS_FOR_EXTRA && self.take()
    }
}

/// Read counters, for logs and tests.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) reads: AtomicU64,
    /// Reads hedged because the first replica was late.
    pub(crate) hedged: AtomicU64,
    /// Hedged reads that the second replica won.
    pub(crate) won: AtomicU64,
    /// Reads sent to another replica because the first was unresponsive.
    pub(crate) passed: AtomicU64,
    /// Probe reads sent to a slow minion to detect its recovery.
    pub(crate) trials: AtomicU64,
}

/// A snapshot of the read counters.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) reads: u64,
    pub(crate) hedged: u64,
    pub(crate) won: u64,
    pub(crate) passed: u64,
    pub(crate) trials: u64,
}

impl Counts {
    /// Increments a counter.
    pub(crate) fn count(which: &AtomicU64) {
        which.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns a snapshot.
    pub(crate) fn tally(&self) -> Tally {
        let of = |which: &AtomicU64| which.load(Ordering::Relaxed);
        Tally {
            reads: of(&self.reads),
            hedged: of(&self.hedged),
            won: of(&self.won),
            passed: of(&self.passed),
            trials: of(&self.trials),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn low_priority_reads_leave_half_of_the_budget() {
        let mut budget = Budget::default();
        let spare = (0..100).filter(|_| budget.take_spare()).count();
        let rest = (0..100).filter(|_| budget.take()).count();
        assert_eq!((spare, rest), (8, 8));
    }

    proptest! {
        /// In any window, extra reads are at most 5 % of the reads plus 16. One is refused only if
        /// it would exceed that limit.
        #[test]
        fn extra_reads_keep_their_share(steps in prop::collection::vec(any::<bool>(), 0..300)) {
            let mut budget = Budget::default();
            let mut past: Vec<(bool, bool)> = Vec::new();
            for read in steps {
                let taken = match read {
                    true => { budget.earn(); false }
                    false => budget.take(),
                };
                past.push((read, taken));
                let (mut reads, mut extra, mut full) = (0u64, 0u64, false);
                for (read, taken) in past.iter().rev() {
                    reads += u64::from(*read);
                    extra += u64::from(*taken);
                    let allowed = EXTRA_AT_ONCE * READS_FOR_EXTRA + reads;
                    prop_assert!(extra * READS_FOR_EXTRA <= allowed);
                    full |= (extra + 1) * READS_FOR_EXTRA > allowed;
                }
                if !read {
                    prop_assert!(taken || full);
                }
            }
        }
    }
}
