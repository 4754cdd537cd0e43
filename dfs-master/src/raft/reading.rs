//! Reads entries back from the log's segments.

use super::{
    fault::LogError,
    log::{Located, Log, Stored},
    segment::segment_name,
};
use dfs_host::disk::DiskFile;
use dfs_proto::log::record::{Life, read_record, record_bytes};
use std::{
    ops::{Bound, RangeBounds},
    sync::Arc,
};

/// An entry with its file, which can be read without the log.
pub(super) struct Found {
    entry: Located,
    file: Arc<dyn DiskFile>,
    life: Life,
}

impl Log {
    /// Reads the retained entries in `range`.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn read(&self, range: impl RangeBounds<u64>) -> Result<Vec<Stored>, LogError> {
        self.read_upto(range, usize::MAX)
    }

    /// Reads the retained entries in `range`, up to the one that reaches `bytes_max`.
    pub(crate) fn read_upto(
        &self,
        range: impl RangeBounds<u64>,
        bytes_max: usize,
    ) -> Result<Vec<Stored>, LogError> {
        self.find(range, bytes_max)
            .iter()
            .map(Found::read)
            .collect()
    }

    /// Locates the entries of [`Log::read_upto`].
    pub(super) fn find(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> Vec<Found> {
        let mut bytes = 0usize;
        let fits = |entry: &&Located| {
            let before = bytes;
            bytes += entry.payload_bytes as usize;
            before < bytes_max
        };
        let first = self.entries.front().map_or(0, |entry| entry.place.index);
        let from = match range.start_bound() {
            Bound::Included(&index) => index,
            Bound::Excluded(&index) => index + 1,
            Bound::Unbounded => 0,
        };
        let skipped = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
        let wanted = self
            .entries
            .iter()
            .skip(skipped)
            .take_while(|e| range.contains(&e.place.index));
        let oldest = self.segments.front().map_or(0, |segment| segment.sequence);
        let found = wanted.take_while(fits).map(|&entry| {
            let segment =
                &self.segments[usize::try_from(entry.at.segment - oldest).expect("32 bits")];
            Found {
                entry,
                file: Arc::clone(&segment.file),
                life: segment.life,
            }
        });
        found.collect()
    }
}

impl Found {
    /// Reads the entry. That also fails if its segment was recycled meanwhile.
    pub(super) fn read(&self) -> Result<Stored, LogError> {
        let (entry, name) = (&self.entry, segment_name(self.entry.at.segment));
        let payload_bytes = usize::try_from(entry.payload_bytes).expect("32 bits");
        let mut bytes = vec![0u8; record_bytes(payload_bytes)];
        let read = self.file.read_at(&mut bytes, u64::from(entry.at.offset));
        read.map_err(|source| LogError::io("read", &name, source))?;
        let good = read_record(&bytes, self.life)
            .filter(|found| found.header.place == entry.place)
            .ok_or_else(|| {
                let at = u64::from(entry.at.offset);
                LogError::damaged(&name, at, "a previously valid record is corrupt")
            })?;
        Ok(Stored {
            kind: entry.kind,
            place: entry.place,
            payload: good.payload.to_vec(),
        })
    }
}
