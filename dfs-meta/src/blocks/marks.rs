//! Marks the stretches of files that get short extents, and decides when the leader visits them.
//!
//! A mark stays until a visit finds the stretch at rest and in order, so no failure loses the work.

use crate::tables::{
    damage::Damage,
    key::{Key, all},
    level::{self, Level},
    rows::{InodeRow, ScatteredRow, Stretch},
    txn::{Rows, Txn},
};
use dfs_proto::{extent::Extent, id::InodeId, time::Timestamp};
use std::time::Duration;

/// A file or stretch with so few extents is in order, whatever its size.
pub const FEW: u32 = 16;
/// Random writes of this size leave the four runs in each MiB that a stretch at rest may have.
const SHORT_BYTES: u32 = 512 << 10;
/// So many pages are an eighth of a stretch, which bounds the copied bytes for each written one.
const ADDED_MAX: u32 = 2048;
/// The time between the visits of a mark.
pub const DAY: Duration = Duration::from_secs(24 * 3600);
/// Writes that follow each other faster would scatter a copy at once. The visit waits for their end.
const BURST_PACE: Duration = Duration::from_millis(10);
const BURST_END: Duration = Duration::from_secs(30);

/// Whether `term` has passed. A time in the future stems from a wrong clock, and delays nothing.
pub fn has_passed(since: Timestamp, term: Duration, now: Timestamp) -> bool {
    since.after(term) <= now || since > now
}

impl ScatteredRow {
    /// Whether the stretch needs a visit.
    pub fn is_due(&self, now: Timestamp) -> bool {
        let is_calm = has_passed(self.changed, BURST_END, now)
            || has_passed(self.visited, BURST_PACE * self.added, now);
        has_passed(self.visited, DAY, now) || self.added >= ADDED_MAX && is_calm
    }

    /// Whether the writes have ended. A visit finds that within two days of the last one.
    pub fn is_resting(&self, now: Timestamp) -> bool {
        has_passed(self.changed, DAY / 2, now)
    }
}

/// Counts an extent that has not merged with a neighbour.
pub(super) fn note(
    txn: &mut Txn<'_>,
    (inode, file): (InodeId, &InodeRow),
    extent: &Extent,
) -> Result<(), Damage> {
    if extent.len < SHORT_BYTES && file.extents > FEW && level::has(txn, Level::GATHERING)? {
        let (stretch, now) = (Stretch::around(inode, extent.file_offset), txn.now());
        let known = txn.row::<ScatteredRow>(stretch)?;
        let row = ScatteredRow {
            visited: known.map_or(now, |known| known.visited),
            changed: now,
            added: known.map_or(0, |known| known.added).saturating_add(1),
        };
        txn.put(stretch, &row);
    }
    Ok(())
}

/// Deletes the first marks of a removed file. Their visits delete any others.
pub(super) fn forget(txn: &mut Txn<'_>, inode: InodeId, file: &InodeRow) -> Result<(), Damage> {
    if file.extents > FEW {
        let range = all::scattered_of(inode).prefix();
        for stretch in txn.page(range, FEW as usize, |key, _: ScatteredRow| stretch_of(key))? {
            txn.delete::<ScatteredRow>(stretch);
        }
    }
    Ok(())
}

/// Decodes the key of a mark.
pub fn stretch_of(key: Key<'_>) -> Stretch {
    match key {
        Key::Scattered(inode, offset) => Stretch { inode, offset },
        _ => unreachable!("the range is of scattered stretches"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_due_after_a_day_or_after_many_writes_that_are_no_burst() {
        let at = |seconds| Timestamp::EPOCH.after(Duration::from_secs(seconds));
        for (added, changed, now, is_due) in [
            (2047, 100, 86_499, false),
            (0, 100, 86_500, true),
            (2048, 121, 121, true),
            (20_000, 121, 150, false),
            (20_000, 121, 151, true),
            (1, 100, 99, true),
        ] {
            let row = ScatteredRow {
                visited: at(100),
                changed: at(changed),
                added,
            };
            assert_eq!(row.is_due(at(now)), is_due, "{row:?} at {now}");
        }
    }
}
