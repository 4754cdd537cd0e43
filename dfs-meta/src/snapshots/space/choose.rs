//! Chooses the files to evict from the snapshots: the largest first, and no more than needed. Pure.

use super::survey::{Held, Tally};
use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

/// Less space than this does not reopen a full cluster, so no file is evicted for it.
pub const USEFUL_BYTES_MIN: u64 = 4 << 20;
/// An eviction for a waiting write frees at least this much, or a tenth of the old contents.
const STEP_BYTES_MIN: u64 = 16 << 20;
/// Without a waiting write, a smaller lack of free space evicts nothing.
const CUSHION_BYTES_MIN: u64 = 64 << 20;
/// The garbage that steady overwrites maintain in the headroom of a full cluster.
const CHURN_BYTES: u64 = 48 << 20;
/// After this wait, that garbage evidently does not help the writer.
const CHURN_WAIT: Duration = Duration::from_secs(8);
/// Open blocks hide their garbage until they are sealed, which takes about this long.
const SEAL_WAIT: Duration = Duration::from_secs(2);
/// The old contents below a quota may take this multiple of its limit. A removal of all its files thus
/// fits beside as much earlier history.
pub(super) const QUOTA_FACTOR: u64 = 2;

/// Without a set floor, recent removals retain this percentage of the capacity.
const RECENT_PERCENT: u64 = 5;

/// The old contents that never give way, in file bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Floor {
    /// At least this much stays, of any age.
    pub any: u64,
    /// Recently removed files stay up to this size.
    pub recent: u64,
}

impl Floor {
    /// The floor for an administrator's setting, where 0 selects the default.
    pub fn of(set: u64, capacity: u64) -> Floor {
        let recent = match set {
            0 => capacity / 100 * RECENT_PERCENT,
            _ => set,
        };
        Floor { any: set, recent }
    }
}

/// The state of the minions' space, in file bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Need {
    /// The free space.
    pub free: u64,
    /// The space that garbage collection is about to return.
    pub garbage: u64,
    /// The old contents that never give way.
    pub floor: Floor,
    /// How long writes have waited for space, if any do.
    pub waited: Option<Duration>,
}

impl Need {
    /// Whether nothing can end the wait of the writes, given these [`evictable`] bytes.
    pub fn is_hopeless(&self, evictable: u64) -> bool {
        self.waited >= Some(SEAL_WAIT) && evictable.saturating_add(self.garbage) < USEFUL_BYTES_MIN
    }

    /// The bytes that one eviction should free.
    pub fn step(&self, held: u64) -> u64 {
        match self.waited {
            None => self.cushion(held),
            Some(_) => STEP_BYTES_MIN.max(held / 10),
        }
    }

    /// The bytes to free ahead of need, so that old contents leave a tenth of their space to repairs.
    pub fn cushion(&self, held: u64) -> u64 {
        let lacking = (held.saturating_add(self.free) / 10).saturating_sub(self.free);
        match lacking.saturating_sub(self.garbage) {
            lacking @ CUSHION_BYTES_MIN.. => lacking,
            _ => 0,
        }
    }
}

/// The files that give way on the minions.
pub fn for_space(tally: &Tally, need: Need) -> Vec<Held> {
    let held = tally.beyond(need.floor.recent).0;
    let wanted = match need.waited {
        None => need.cushion(held),
        Some(_) if held.saturating_add(need.garbage) < USEFUL_BYTES_MIN => 0,
        Some(waited) => {
            let churn = if waited < CHURN_WAIT { 0 } else { CHURN_BYTES };
            need.step(held)
                .saturating_sub(need.garbage.saturating_sub(churn))
        }
    };
    let mut chosen = largest(by_cause(tally, above_floor(tally, need.floor)), wanted);
    chosen.sort_unstable_by_key(|held| Reverse(*held));
    let is_early = need.waited.is_some_and(|waited| waited < SEAL_WAIT);
    match chosen.first() {
        Some(first) if is_early && first.bytes < STEP_BYTES_MIN => Vec::new(),
        _ => chosen,
    }
}

/// Orders files, which come largest first, so that the quota or other file with the most always gives way next.
fn by_cause(tally: &Tally, mut files: Vec<Held>) -> Vec<Held> {
    let (origins, mut sums, mut ranks) = (tally.origins(), BTreeMap::new(), BTreeMap::new());
    for held in files.iter().rev() {
        let cause = origins[&held.file].quota.unwrap_or(held.file);
        let sum = sums.entry(cause).or_insert(0);
        *sum += held.bytes;
        ranks.insert(held.file, *sum);
    }
    files.sort_by_cached_key(|held| Reverse(ranks[&held.file]));
    files
}

/// The bytes by which old contents exceed the bound of a quota of `limit` bytes, and the listed files
/// that give way for that. The newest removals stay within the limit, and the smallest also within the floor.
pub fn for_quota(tally: &Tally, limit: u64, floor: Floor) -> (u64, Vec<Held>) {
    let excess = tally
        .bytes
        .saturating_sub(limit.saturating_mul(QUOTA_FACTOR));
    let mut sum = 0;
    let stale = tally.removals.iter().rfind(|(_, bytes)| {
        sum += **bytes;
        sum > limit
    });
    let (origins, mut files) = (tally.origins(), tally.beyond(floor.recent.min(limit)).1);
    files.retain(|held| origins[&held.file].removed <= stale.map(|(removed, _)| *removed));
    (excess, largest(files, excess))
}

/// The listed files that can leave, largest first. A file leaves whole, so it must fit above the floor.
fn above_floor(tally: &Tally, floor: Floor) -> Vec<Held> {
    let mut room = tally.bytes.saturating_sub(floor.any);
    let mut files = tally.beyond(floor.recent).1;
    files.retain(|held| {
        room.checked_sub(held.bytes)
            .map(|left| room = left)
            .is_some()
    });
    files
}

/// The old contents that can give way to writes.
pub fn evictable(tally: &Tally, floor: Floor) -> u64 {
    match floor.any {
        0 => tally.beyond(floor.recent).0,
        _ => above_floor(tally, floor)
            .iter()
            .map(|held| held.bytes)
            .sum(),
    }
}

/// The fewest listed files that hold `bytes`, or all of them.
fn largest(listed: Vec<Held>, mut bytes: u64) -> Vec<Held> {
    let is_needed = |held: &Held| {
        let lacking = bytes;
        bytes = bytes.saturating_sub(held.bytes);
        lacking > 0
    };
    listed.into_iter().take_while(is_needed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshots::space::survey::Origin;
    use dfs_proto::id::InodeId;

    const MIB: u64 = 1 << 20;

    fn tally(sizes: &[u64]) -> Tally {
        let mut tally = Tally::default();
        for (file, size) in (1..).map(InodeId).zip(sizes) {
            let bytes = size * MIB;
            tally.add(Held { bytes, file }, Origin::default(), 10);
        }
        tally
    }

    fn sizes(chosen: Vec<Held>) -> Vec<u64> {
        chosen.iter().map(|held| held.bytes / MIB).collect()
    }

    #[test]
    fn only_the_largest_files_that_a_write_needs_give_way() {
        // Old contents, free space, garbage and floor in MiB; the wait in seconds; the evicted files.
        type Case = (&'static [u64], [u64; 3], Option<u64>, &'static [u64]);
        let cases: [Case; 13] = [
            (&[1, 400, 30], [0, 0, 0], Some(0), &[400]),
            (&[1, 400, 30], [0, 0, 0], None, &[]),
            // The space of the last eviction is on its way.
            (&[1, 30], [0, 400, 0], Some(30), &[]),
            (&[1, 30], [0, 40, 0], Some(3), &[]),
            (&[1, 30], [0, 40, 0], Some(9), &[30]),
            (&[9, 1, 8], [0, 0, 0], Some(1), &[]),
            (&[9, 1, 8], [0, 0, 0], Some(3), &[9, 8]),
            (&[1, 2], [0, 0, 0], Some(30), &[]),
            (&[9, 1, 8], [0, 0, 10], Some(3), &[8]),
            (&[151], [0, 0, 132], Some(3), &[]),
            (&[1, 400], [0, 0, 401], Some(3), &[]),
            (&[9000, 500], [200, 0, 0], None, &[9000]),
            (&[9000, 500], [8000, 0, 0], None, &[]),
        ];
        for (held, figures, waited, expected) in cases {
            let [free, garbage, floor] = figures.map(|size| size * MIB);
            let waited = waited.map(Duration::from_secs);
            let need = Need {
                free,
                garbage,
                floor: Floor::of(floor, 0),
                waited,
            };
            let chosen = sizes(for_space(&tally(held), need));
            assert_eq!(chosen, expected, "{held:?} {need:?}");
        }
    }

    #[test]
    fn the_smallest_recent_removals_stay_within_the_floor() {
        let mut tally = tally(&[2, 3]);
        for (file, size) in (10..).map(InodeId).zip([4, 5, 6]) {
            let bytes = size * MIB;
            let (removed, quota) = (Some(1), None);
            tally.add(Held { bytes, file }, Origin { removed, quota }, 10);
        }
        let cases: [(u64, u64, &[u64]); 3] = [
            (0, 1000, &[3, 2]),
            (0, 200, &[6, 3, 2]),
            (1, 1000, &[6, 5, 4, 3]),
        ];
        for (set, capacity, expected) in cases {
            let (floor, waited) = (Floor::of(set, capacity * MIB), Some(CHURN_WAIT));
            let need = Need {
                floor,
                waited,
                ..Need::default()
            };
            assert_eq!(sizes(for_space(&tally, need)), expected);
            assert_eq!(evictable(&tally, floor) / MIB, expected.iter().sum::<u64>());
        }
        let floor = Floor::of(0, 1000 * MIB);
        assert_eq!(sizes(for_quota(&tally, 4 * MIB, floor).1), [6, 5, 3]);
    }

    #[test]
    fn the_small_files_of_a_large_quota_give_way_before_a_larger_file() {
        let (mut tally, removed, quota) = (tally(&[20]), None, Some(InodeId(9)));
        for file in (10..15).map(InodeId) {
            let bytes = 8 * MIB;
            tally.add(Held { bytes, file }, Origin { removed, quota }, 10);
        }
        let need = Need {
            waited: Some(CHURN_WAIT),
            ..Need::default()
        };
        assert_eq!(sizes(for_space(&tally, need)), [8, 8]);
    }

    #[test]
    fn a_quota_retains_twice_its_limit() {
        assert_eq!(
            for_quota(&tally(&[10, 10]), 10 * MIB, Floor::default()),
            (0, Vec::new())
        );
        assert_eq!(
            sizes(for_quota(&tally(&[6, 9, 6]), 10 * MIB, Floor::default()).1),
            [9]
        );
    }
}
