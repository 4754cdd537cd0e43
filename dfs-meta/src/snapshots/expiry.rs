//! Finds the versions and endings that no retained snapshot contains.
//!
//! Their lifetimes lie within a *gap*: a run of expired snapshots. An expiry widens one gap, and only
//! the endings of that gap are read. Without a complete index, it costs a scan of all versions.

use super::{
    index::{self, Endings, Probe},
    query,
};
use crate::tables::{
    damage::Damage,
    key::{Class, Key, KeyBytes},
    rows::{EraRow, SnapshotsRow},
    txn::Rows,
};
use bytes::Bytes;
use std::collections::VecDeque;

/// The first number of a gap, and the first one after it.
type Gap = (u32, u32);

/// The progress of a leader's search.
#[derive(Clone, Debug, Default)]
pub struct Sweep {
    /// The gaps that are searched or being searched, least recent first.
    known: VecDeque<Gap>,
    /// Whether that search uses the index.
    is_indexed: bool,
    scans: Vec<Endings>,
    /// The last key of a scan of all versions.
    after: Option<KeyBytes>,
}

fn gaps(read: &impl Rows) -> Result<Vec<Gap>, Damage> {
    let history = read.row::<SnapshotsRow>(())?.unwrap_or_default();
    let next = read.row::<EraRow>(())?.unwrap_or_default().next;
    let numbers = history.snapshots.iter().map(|one| one.number);
    let starts = [0]
        .into_iter()
        .chain(numbers.clone().map(|number| number + 1));
    let all = starts.zip(numbers.chain([next]));
    Ok(all.filter(|(start, end)| start < end).collect())
}

impl Sweep {
    /// Whether a search has begun and not ended.
    pub fn is_running(&self) -> bool {
        self.after.is_some() || !self.scans.is_empty()
    }

    /// Whether [`Sweep::step`] has work. Reads only singleton rows.
    pub fn is_due(&self, read: &impl Rows) -> Result<bool, Damage> {
        Ok(self.is_running()
            || self.is_indexed != index::is_complete(read)?
            || gaps(read)?.iter().any(|gap| !self.known.contains(gap)))
    }

    /// Continues or begins a search, and reads about `limit` rows. Returns the keys to collect.
    pub fn step(&mut self, read: &impl Rows, limit: usize) -> Result<Vec<Bytes>, Damage> {
        if !self.is_running() {
            self.begin(read)?;
        }
        let mut keys = Vec::new();
        if !self.is_indexed {
            (keys, self.after) = query::expired(read, self.after, limit)?;
        }
        for _ in 0..limit {
            let Some(scan) = self.scans.last_mut() else {
                break;
            };
            match scan.probe(read)? {
                Probe::Found(id) => keys.push(Bytes::copy_from_slice(&Key::Ending(id).bytes())),
                Probe::Skipped => {}
                Probe::End => drop(self.scans.pop()),
            }
        }
        Ok(keys)
    }

    fn begin(&mut self, read: &impl Rows) -> Result<(), Damage> {
        let (mut gaps, is_indexed) = (gaps(read)?, index::is_complete(read)?);
        self.known
            .retain(|gap| gaps.contains(gap) && is_indexed == self.is_indexed);
        self.is_indexed = is_indexed;
        // A compaction or the last close of a removed file can save a version into an old gap.
        self.known.pop_front();
        gaps.retain(|gap| !self.known.contains(gap));
        for &(start, end) in gaps.iter().filter(|_| is_indexed) {
            let scan = |class| Endings::new(class, start..=end, start + 1..=end);
            self.scans
                .extend([Class::Compared, Class::Other, Class::Extent].map(scan));
        }
        self.known.extend(gaps);
        Ok(())
    }
}
