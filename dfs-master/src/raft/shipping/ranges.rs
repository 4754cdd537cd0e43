//! Serves raw synced log bytes to standby minions, and detects diverged standby copies.
//!
//! Synced bytes never change while their segment exists, so they are read without the journal's
//! lock. The segment may be recycled during a read, so the reader must check afterwards that it
//! still exists.

use crate::raft::{
    fault::LogError,
    log::{Log, Segment},
    segment::segment_name,
};
use dfs_host::disk::DiskFile;
use dfs_proto::log::record::{SEGMENT_HEADER_BYTES, SegmentHeader, Spot};
use std::sync::Arc;

/// A synced byte range of one segment.
pub(crate) struct Stretch {
    /// The start position. Offset 0 includes the segment header.
    pub(crate) at: Spot,
    /// The length within this segment.
    pub(crate) bytes: u32,
    /// The segment's file.
    pub(crate) file: Arc<dyn DiskFile>,
}

/// How a standby copy relates to this log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kinship {
    /// The copy matches and can continue from the retained segments.
    GoesOn,
    /// The copy may end before the oldest retained segment.
    Older,
    /// The copy has diverged: it has records that this log lacks, although only synced records are
    /// copied.
    Stranger,
}

impl Log {
    fn segment(&self, sequence: u32) -> Option<&Segment> {
        let oldest = self.segments.front()?.sequence;
        let slot = usize::try_from(sequence.checked_sub(oldest)?).ok()?;
        self.segments.get(slot)
    }

    /// Where the synced records of a segment end.
    fn synced_end(&self, segment: &Segment) -> u32 {
        match segment.end {
            Some(end) => end,
            None if self.synced.segment == segment.sequence => self.synced.offset,
            None => SEGMENT_HEADER_BYTES,
        }
    }

    /// Whether a segment is still retained.
    pub(crate) fn has_segment(&self, sequence: u32) -> bool {
        self.segment(sequence).is_some()
    }

    /// The segment with the entry after `index`; the newest if there is none yet.
    pub(crate) fn segment_after(&self, index: u64) -> u32 {
        let newest = self.segments.back().expect("there is always a segment");
        let first = self.entries.get(
            self.entries
                .partition_point(|entry| entry.place.index <= index),
        );
        first.map_or(newest.sequence, |entry| entry.at.segment)
    }

    /// Classifies a copy whose last record ends at `at` with checksum `chain`, and whose last entry
    /// is `index`.
    pub(crate) fn kinship(&self, at: Spot, chain: u32, index: u64) -> Result<Kinship, LogError> {
        let oldest = self.segments.front().map_or(0, |oldest| oldest.sequence);
        if at.segment < oldest || at.offset < SEGMENT_HEADER_BYTES {
            // Missing segments were purged. A log that ended before its tables restarts after them,
            // and lacks any later entries.
            let purged = self.purged().map_or(0, |purged| purged.index);
            return Ok(match index > purged {
                true => Kinship::Stranger,
                false => Kinship::Older,
            });
        }
        let Some(segment) = self.segment(at.segment) else {
            return Ok(Kinship::Stranger);
        };
        let end = self.synced_end(segment);
        if at.offset > end {
            return Ok(match at.offset > segment.end.unwrap_or(self.tail) {
                true => Kinship::Stranger,
                false => Kinship::Older,
            });
        }
        let same = self.checksum_before(segment, at, end)? == Some(chain);
        Ok(match same {
            true => Kinship::GoesOn,
            false => Kinship::Stranger,
        })
    }

    /// Returns the end of the synced records, with the checksum of the last one.
    pub(crate) fn synced_chain(&self) -> Result<Option<(Spot, u32)>, LogError> {
        let Some(segment) = self.segment(self.synced.segment) else {
            return Ok(None);
        };
        let chain = self.checksum_before(segment, self.synced, self.synced_end(segment))?;
        Ok(chain.map(|chain| (self.synced, chain)))
    }

    /// Returns the checksum of the record that ends at `at`, if any. The segment is synced up to
    /// `end`.
    fn checksum_before(
        &self,
        segment: &Segment,
        at: Spot,
        end: u32,
    ) -> Result<Option<u32>, LogError> {
        let next = self.segment(at.segment + 1);
        // The next record or segment header stores the checksum.
        let (file, offset) = match next {
            Some(next) if at.offset == end => (next, 0),
            _ if at.offset == self.tail && next.is_none() => return Ok(Some(self.chain)),
            _ => (segment, u64::from(at.offset)),
        };
        let mut head = [0; 64];
        let name = segment_name(file.sequence);
        let read = file.file.read_at(&mut head, offset);
        read.map_err(|source| LogError::io("read", &name, source))?;
        Ok(match offset {
            0 => SegmentHeader::decode(&head).map(|(header, _)| header.before),
            _ => Some(u32::from_le_bytes(
                head[8..12].try_into().expect("four bytes"),
            )),
        })
    }

    /// Syncs all segments, including those that this log did not write.
    pub(crate) fn sync_segments(&self) -> Result<(), LogError> {
        for segment in &self.segments {
            let name = segment_name(segment.sequence);
            let synced = segment.file.sync();
            synced.map_err(|source| LogError::io("sync", &name, source))?;
        }
        Ok(())
    }

    /// Returns the synced range at `from`, or `None` if it is not yet synced or already purged.
    pub(crate) fn stretch(&self, from: Spot) -> Option<Stretch> {
        let segment = self.segment(from.segment)?;
        let end = self.synced_end(segment);
        if from.offset < end {
            return Some(Stretch {
                at: from,
                bytes: end - from.offset,
                file: Arc::clone(&segment.file),
            });
        }
        let next = self.segment(from.segment + 1)?;
        self.stretch(Spot {
            segment: next.sequence,
            offset: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::rebuild;
    use crate::raft::{
        log::Stored,
        shipping::{Copied, place_segment},
        types::position,
    };
    use dfs_host::disk::{Disk, SimulatedDisk};
    use dfs_proto::{
        id::FilesystemId,
        log::record::{Kind, Life, Place, read_record},
    };

    const FILESYSTEM: FilesystemId = FilesystemId(7);

    fn place(index: u64) -> Place {
        Place {
            term: 3,
            node: 1,
            index,
        }
    }

    fn entry(index: u64) -> Stored {
        let bytes = usize::try_from(index * 37 % 300).expect("small");
        Stored {
            kind: Kind::Blank,
            place: place(index),
            payload: vec![b'p'; bytes],
        }
    }

    fn log() -> (Arc<SimulatedDisk>, Log) {
        let disk = SimulatedDisk::new(1, 4 << 20);
        let log = Log::create(Arc::clone(&disk) as Arc<dyn Disk>, FILESYSTEM, 4096);
        (disk, log.expect("disk has space"))
    }

    /// A standby copy: its segments and its end.
    #[derive(Default)]
    struct StandbyMinion {
        segments: Vec<(u32, Vec<u8>)>,
        end: Spot,
        chain: u32,
        life: Life,
        index: u64,
    }

    impl StandbyMinion {
        fn kinship(&self, log: &Log) -> Kinship {
            let kinship = log.kinship(self.end, self.chain, self.index);
            kinship.expect("reads")
        }

        fn follow(&mut self, log: &Log) {
            while let Some(stretch) = log.stretch(self.end) {
                let mut bytes = vec![0; usize::try_from(stretch.bytes).expect("32 bits")];
                stretch
                    .file
                    .read_at(&mut bytes, u64::from(stretch.at.offset))
                    .expect("reads");
                let mut records = &bytes[..];
                if stretch.at.offset == 0 {
                    self.segments.push((stretch.at.segment, Vec::new()));
                    let (header, crc) = SegmentHeader::decode(&bytes).expect("a header");
                    (self.chain, self.life) = (crc, header.life(crc));
                    records = &bytes[64..];
                }
                while let Some(found) = read_record(records, self.life) {
                    assert_eq!(found.header.before, self.chain);
                    self.chain = found.crc;
                    self.index = found.header.place.index;
                    let whole = dfs_proto::log::record::record_bytes(found.payload.len());
                    records = &records[whole..];
                }
                assert!(records.is_empty(), "it ends with a record");
                let last = self.segments.last_mut().expect("begun");
                last.1.extend(&bytes);
                self.end = Spot {
                    offset: stretch.at.offset + stretch.bytes,
                    ..stretch.at
                };
                assert_eq!(self.kinship(log), Kinship::GoesOn);
                self.chain ^= 1;
                assert_eq!(self.kinship(log), Kinship::Stranger);
                self.chain ^= 1;
            }
        }
    }

    #[test]
    fn a_standby_copy_rebuilds_the_synced_log() {
        let (_, mut log) = log();
        let mut standby_minion = StandbyMinion {
            end: Spot {
                segment: 1,
                offset: 0,
            },
            ..StandbyMinion::default()
        };
        for index in 1..=60 {
            log.append(&[entry(index)]).expect("disk has space");
            if index % 7 == 0 {
                log.sync().expect("syncs");
                standby_minion.follow(&log);
            }
        }
        assert!(standby_minion.segments.len() > 2, "several segments");
        let disk = SimulatedDisk::new(1, 4 << 20);
        for (sequence, bytes) in &standby_minion.segments {
            let placed = place_segment(&*disk, *sequence, &bytes[..100]).expect("disk has space");
            let rest = placed.expect("a header").write_at(&[&bytes[100..]], 100);
            rest.expect("disk has space");
        }
        let before = position(place(4), None).expect("encodes");
        let copied = Copied {
            oldest: 1,
            end: standby_minion.end,
        };
        let there = Arc::clone(&disk) as Arc<dyn Disk>;
        let last = rebuild(there, FILESYSTEM, &before, Some(copied), 4096).expect("whole");
        assert_eq!(last, 56, "the last synced index");
        let there = Arc::clone(&disk) as Arc<dyn Disk>;
        let mut again = Log::open(there, FILESYSTEM, 4096).expect("whole");
        assert_eq!(
            again.read(..).expect("reads"),
            log.read(5..=56).expect("reads")
        );
        // The new master appends. A standby that reached the same end can follow it.
        again.append(&[entry(57)]).expect("disk has space");
        again.sync().expect("syncs");
        assert_eq!(standby_minion.kinship(&again), Kinship::GoesOn);
        log.sync().expect("syncs");
        standby_minion.follow(&log);
        assert_eq!(standby_minion.kinship(&again), Kinship::Stranger);
    }

    #[test]
    fn a_standby_copy_detects_a_rolled_back_log() {
        let (disk, mut log) = log();
        let mut standby_minion = StandbyMinion {
            end: Spot {
                segment: 1,
                offset: 0,
            },
            ..StandbyMinion::default()
        };
        log.append(&[entry(1)]).expect("disk has space");
        log.sync().expect("syncs");
        standby_minion.follow(&log);
        let early = (
            standby_minion.end,
            standby_minion.chain,
            standby_minion.index,
        );
        let before = disk.open(&segment_name(1)).expect("there");
        let mut bytes = vec![0; 4096];
        before.read_at(&mut bytes, 0).expect("reads");
        log.append(&[entry(2)]).expect("disk has space");
        log.sync().expect("syncs");
        standby_minion.follow(&log);
        drop(log);
        // Roll the file back, as restoring a machine snapshot would.
        before.write_at(&[&bytes], 0).expect("writes");
        let there = Arc::clone(&disk) as Arc<dyn Disk>;
        let mut log = Log::open(there, FILESYSTEM, 4096).expect("the rolled-back log opens");
        assert_eq!(standby_minion.kinship(&log), Kinship::Stranger);
        // Divergence is still detected after the log has grown.
        let other = Stored {
            payload: vec![b'q'; entry(2).payload.len()],
            ..entry(2)
        };
        log.append(&[other, entry(3)]).expect("disk has space");
        log.sync().expect("syncs");
        assert_eq!(standby_minion.kinship(&log), Kinship::Stranger);
        assert_eq!(
            log.kinship(early.0, early.1, early.2).expect("reads"),
            Kinship::GoesOn
        );
    }

    #[test]
    fn segments_are_retained_for_a_standby_until_released() {
        let (_, mut log) = log();
        let mut index = 0;
        let mut fill = |log: &mut Log, many: u64| {
            for _ in 0..many {
                index += 1;
                log.append(&[entry(index)]).expect("disk has space");
            }
            log.sync().expect("syncs");
            log.purge(place(index)).expect("purges");
        };
        fill(&mut log, 40);
        assert!(!log.has_segment(1), "no standby needs the segment");
        // A copy up to the purged index may just be old. One with more entries has diverged.
        let at = Spot {
            segment: 1,
            offset: SEGMENT_HEADER_BYTES,
        };
        for (upto, kinship) in [(40, Kinship::Older), (41, Kinship::Stranger)] {
            assert_eq!(log.kinship(at, 0, upto).expect("reads"), kinship);
        }
        let held = log.segment_after(0);
        log.hold(held);
        fill(&mut log, 60);
        assert!(log.has_segment(held));
        log.hold(u32::MAX);
        fill(&mut log, 10);
        assert!(!log.has_segment(held));
        log.hold(0);
        fill(&mut log, 60);
    }
}
