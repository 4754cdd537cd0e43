//! The write-ahead log: appends and syncs checksummed records in segment files.
//!
//! The log has a single owner; [`super::journal`] adds a thread and a lock. It guarantees:
//! - After any crash the log is a prefix of the appended entries that includes all synced ones.
//! - A saved vote is never lost.
//! - If either cannot hold, opening fails and reports the damaged file and offset.
//!
//! An invalid record is damage if there is evidence that the log was synced beyond it, and a torn
//! tail otherwise. As evidence, every record stores the synced position at the time of its write. A
//! mark is an empty record, written for that purpose when the log goes idle.

use super::{
    fault::LogError,
    segment::{
        Anchor, FOLDER, VoteFile, begin_segment, prepare_spare, recycle, reserve_next,
        segment_name, write_anchor,
    },
};
use dfs_host::disk::{Disk, DiskFile};
use dfs_proto::{
    id::FilesystemId,
    log::record::{
        Header, Kind, Life, Place, SEGMENT_HEADER_BYTES, SegmentHeader, Spot, Vote, record_bytes,
        write_record,
    },
};
use parking_lot::Mutex;
use std::{collections::VecDeque, io, sync::Arc};

/// Maximum segment bytes retained for lagging standby minions.
const HELD_BYTES_MAX: u32 = 64 << 20;
/// Bytes of a mark.
const MARK_BYTES: u32 = 56;

/// An entry, as it is appended and as it is read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Stored {
    /// `Blank`, `Commands` or `Membership`.
    pub(crate) kind: Kind,
    /// The entry's id.
    pub(crate) place: Place,
    /// The encoded content.
    pub(crate) payload: Vec<u8>,
}

/// The location of an entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Located {
    pub(super) place: Place,
    pub(super) kind: Kind,
    pub(super) at: Spot,
    pub(super) payload_bytes: u32,
}

/// An open segment.
pub(super) struct Segment {
    pub(super) sequence: u32,
    /// Identifies the records written in this use of the file.
    pub(super) life: Life,
    pub(super) bytes: u32,
    pub(super) file: Arc<dyn DiskFile>,
    /// The end of its records, set when the next segment begins.
    pub(super) end: Option<u32>,
}

/// The log.
pub(crate) struct Log {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) segment_bytes: u32,
    pub(super) anchor: Anchor,
    /// All segments, oldest first; never empty.
    pub(super) segments: VecDeque<Segment>,
    /// The entries after the purged ones.
    pub(super) entries: VecDeque<Located>,
    /// Where the next record goes in the newest segment.
    pub(super) tail: u32,
    /// Checksum of the last record.
    pub(super) chain: u32,
    /// Everything before this is synced.
    pub(super) synced: Spot,
    /// The end of the log, if nothing but a mark is un-synced.
    resting: Option<Spot>,
    /// Memberships after the one in the anchor, oldest first.
    pub(super) memberships: Vec<(Place, Vec<u8>)>,
    /// The first segment that a standby minion still needs. Retention is bounded.
    pub(super) held_from: u32,
    /// Whether a spare segment is known to exist. Locked while one is created, taken or recycled.
    spare: Arc<Mutex<bool>>,
    buffer: Vec<u8>,
    /// Holds the vote instead of the anchor, once the master has been in a group.
    pub(super) votes: Option<VoteFile>,
}

/// A pending sync: the file and the position that it makes durable.
pub(crate) struct Unsynced {
    /// The file.
    pub(crate) file: Arc<dyn DiskFile>,
    /// How far the log is synced afterwards.
    pub(crate) upto: Spot,
}

impl Log {
    /// Creates a log for this file system in a folder that has none.
    pub(crate) fn create(
        disk: Arc<dyn Disk>,
        filesystem: FilesystemId,
        segment_bytes: u32,
    ) -> Result<Log, LogError> {
        disk.create_folder(FOLDER)
            .map_err(|source| LogError::io("make", FOLDER, source))?;
        let header = SegmentHeader {
            sequence: 1,
            bytes: segment_bytes,
            before: 0,
            filesystem,
            marks: true,
        };
        let (file, chain) = begin_segment(&*disk, &header)
            .map_err(|source| LogError::io("make", &segment_name(1), source))?;
        let start = Spot {
            segment: 1,
            offset: SEGMENT_HEADER_BYTES,
        };
        let anchor = Anchor {
            filesystem,
            oldest: 1,
            newest: 1,
            vote: None,
            purged: None,
            membership: None,
            synced: start,
        };
        let first = Segment {
            sequence: 1,
            life: header.life(chain),
            bytes: segment_bytes,
            file,
            end: None,
        };
        let log = Log::of(disk, segment_bytes, anchor, first, chain);
        log.save_anchor()?;
        Ok(log)
    }

    pub(super) fn of(
        disk: Arc<dyn Disk>,
        segment_bytes: u32,
        anchor: Anchor,
        first: Segment,
        chain: u32,
    ) -> Log {
        let start = Spot {
            segment: first.sequence,
            offset: SEGMENT_HEADER_BYTES,
        };
        Log {
            disk,
            segment_bytes,
            anchor,
            segments: VecDeque::from([first]),
            entries: VecDeque::new(),
            tail: SEGMENT_HEADER_BYTES,
            chain,
            synced: start,
            resting: None,
            memberships: Vec::new(),
            held_from: u32::MAX,
            spare: Arc::default(),
            buffer: Vec::new(),
            votes: None,
        }
    }

    /// The last entry, or the last one purged.
    pub(crate) fn last(&self) -> Option<Place> {
        self.entries
            .back()
            .map(|entry| entry.place)
            .or(self.anchor.purged)
    }

    /// The index of the last entry with commands, or of the last one purged. No later entry in this
    /// log was ever exposed to a client.
    pub(crate) fn last_commands(&self) -> u64 {
        let mut commands = self.entries.iter().rev();
        let last = commands.find(|entry| matches!(entry.kind, Kind::Commands));
        last.map(|entry| entry.place)
            .or(self.anchor.purged)
            .map_or(0, |place| place.index)
    }

    /// The last entry that was purged.
    pub(crate) fn purged(&self) -> Option<Place> {
        self.anchor.purged
    }

    /// The vote.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.anchor.vote
    }

    /// The last membership at or before `index`.
    pub(crate) fn membership_at(&self, index: u64) -> Option<&(Place, Vec<u8>)> {
        let later = self
            .memberships
            .iter()
            .rev()
            .find(|(place, _)| place.index <= index);
        later.or(self
            .anchor
            .membership
            .as_ref()
            .filter(|(place, _)| place.index <= index))
    }

    /// The id of the entry at `index`, which may be the last one purged.
    pub(crate) fn place_at(&self, index: u64) -> Option<Place> {
        let first = self.entries.front().map(|entry| entry.place.index);
        let slot = first.and_then(|first| usize::try_from(index.checked_sub(first)?).ok());
        let known = slot.and_then(|slot| self.entries.get(slot));
        let purged = self.anchor.purged.filter(|purged| purged.index == index);
        known.map(|entry| entry.place).or(purged)
    }

    pub(super) fn newest(&self) -> &Segment {
        self.segments.back().expect("there is always a segment")
    }

    fn end(&self) -> Spot {
        Spot {
            segment: self.newest().sequence,
            offset: self.tail,
        }
    }

    /// The bytes left in the newest segment. A mark must always fit behind the last entry.
    pub(super) fn room(&self) -> u32 {
        (self.newest().bytes - self.tail).saturating_sub(MARK_BYTES)
    }

    /// Appends entries; they are in the files afterwards, but not synced.
    pub(crate) fn append(&mut self, entries: &[Stored]) -> Result<(), LogError> {
        let mut from = 0;
        while from < entries.len() {
            let free = self.room();
            let mut taken = 0usize;
            let mut upto = from;
            while let Some(next) = entries.get(upto) {
                let bytes = record_bytes(next.payload.len());
                if taken + bytes > usize::try_from(free).expect("32 bits") {
                    break;
                }
                taken += bytes;
                upto += 1;
            }
            if upto == from {
                self.roll(record_bytes(entries[from].payload.len()))?;
                continue;
            }
            self.write(&entries[from..upto])?;
            from = upto;
        }
        Ok(())
    }

    fn write(&mut self, entries: &[Stored]) -> Result<(), LogError> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        let (mut chain, start) = (self.chain, self.tail);
        let (segment, life) = (self.newest().sequence, self.newest().life);
        let mut located = Vec::with_capacity(entries.len());
        for entry in entries {
            let offset = start + u32::try_from(buffer.len()).expect("fits a segment");
            let at = Spot { segment, offset };
            let Stored {
                kind,
                place,
                ref payload,
            } = *entry;
            let header = Header {
                kind,
                place,
                life,
                before: chain,
                synced: self.synced,
            };
            chain = write_record(&mut buffer, &header, payload);
            let payload_bytes = u32::try_from(payload.len()).expect("fits a segment");
            located.push(Located {
                place,
                kind,
                at,
                payload_bytes,
            });
        }
        let written = self.newest().file.write_at(&[&buffer], u64::from(start));
        let name = segment_name(segment);
        written.map_err(|source| LogError::io("write", &name, source))?;
        self.tail = start + u32::try_from(buffer.len()).expect("fits a segment");
        self.chain = chain;
        buffer.shrink_to(1 << 20);
        self.buffer = buffer;
        for (entry, at) in entries.iter().zip(located) {
            self.note(at, &entry.payload);
        }
        Ok(())
    }

    /// Adds a written record to the in-memory index.
    pub(super) fn note(&mut self, at: Located, payload: &[u8]) {
        match at.kind {
            Kind::Truncate => {
                let keeps = |index: u64| index <= at.place.index;
                while self
                    .entries
                    .back()
                    .is_some_and(|last| !keeps(last.place.index))
                {
                    self.entries.pop_back();
                }
                self.memberships.retain(|(place, _)| keeps(place.index));
            }
            Kind::Mark => {}
            Kind::Blank | Kind::Commands => self.entries.push_back(at),
            Kind::Membership => {
                self.memberships.push((at.place, payload.to_vec()));
                self.entries.push_back(at);
            }
        }
    }

    /// Starts a segment that fits a record of `record` bytes. The previous one is synced first, so
    /// that only the newest can have a torn tail.
    fn roll(&mut self, record: usize) -> Result<(), LogError> {
        let old = self.newest();
        let old_name = segment_name(old.sequence);
        let sequence = old.sequence + 1;
        old.file
            .sync()
            .map_err(|source| LogError::io("sync", &old_name, source))?;
        self.synced = self.end();
        let needed = u32::try_from(record).expect("an entry is far below 4 GiB");
        let bytes = self
            .segment_bytes
            .max(SEGMENT_HEADER_BYTES + needed + MARK_BYTES);
        let filesystem = self.anchor.filesystem;
        let header = SegmentHeader {
            sequence,
            bytes,
            before: self.chain,
            filesystem,
            marks: true,
        };
        let spare = Arc::clone(&self.spare);
        let mut held = spare.lock();
        *held = false;
        let begun = begin_segment(&*self.disk, &header);
        drop(held);
        let (file, chain) =
            begun.map_err(|source| LogError::io("begin", &segment_name(sequence), source))?;
        self.segments.back_mut().expect("there is always one").end = Some(self.tail);
        self.segments.push_back(Segment {
            sequence,
            life: header.life(chain),
            bytes,
            file,
            end: None,
        });
        self.tail = SEGMENT_HEADER_BYTES;
        self.chain = chain;
        self.synced = self.end();
        self.anchor.newest = sequence;
        self.anchor.synced = self.synced;
        self.save_anchor()
    }

    fn save_anchor(&self) -> Result<(), LogError> {
        write_anchor(&*self.disk, &self.anchor)
            .map_err(|source| LogError::io("replace", "log/anchor", source))?;
        // A spare that is being prepared has its space already.
        if let Some(_no_preparation) = self.spare.try_lock() {
            reserve_next(&*self.disk, self.segment_bytes);
        }
        Ok(())
    }

    /// Returns the sync that would make all appended entries durable, or `None` if they are.
    pub(crate) fn unsynced(&self) -> Option<Unsynced> {
        let upto = self.end();
        let file = Arc::clone(&self.newest().file);
        (self.synced < upto && self.resting != Some(upto)).then_some(Unsynced { file, upto })
    }

    /// Records that the file of an [`Unsynced`] has been synced.
    pub(crate) fn note_synced(&mut self, upto: Spot) {
        self.synced = self.synced.max(upto);
    }

    /// Appends an unsynced mark with the synced position. Later damage to the last entry is then
    /// not mistaken for a torn tail.
    pub(crate) fn mark(&mut self) -> Result<(), LogError> {
        let place = self.last().unwrap_or(Place {
            term: 0,
            node: 0,
            index: 0,
        });
        let mark = Stored {
            kind: Kind::Mark,
            place,
            payload: Vec::new(),
        };
        let free = self.newest().bytes - self.tail;
        if free < MARK_BYTES {
            return Ok(());
        }
        let resting = self.unsynced().is_none();
        self.write(&[mark])?;
        // Losing a mark loses no data, so it needs no sync.
        self.resting = resting.then(|| self.end());
        Ok(())
    }

    /// Removes every entry after `index`, durably.
    pub(crate) fn truncate_after(&mut self, index: u64) -> Result<(), LogError> {
        if self.last().is_none_or(|last| last.index <= index) {
            return Ok(());
        }
        let place = self.place_at(index).unwrap_or(Place {
            term: 0,
            node: 0,
            index,
        });
        self.append(&[Stored {
            kind: Kind::Truncate,
            place,
            payload: Vec::new(),
        }])?;
        self.sync()
    }

    /// Syncs everything appended, in the caller's thread.
    pub(crate) fn sync(&mut self) -> Result<(), LogError> {
        if let Some(unsynced) = self.unsynced() {
            let name = segment_name(unsynced.upto.segment);
            let synced = unsynced.file.sync();
            synced.map_err(|source| LogError::io("sync", &name, source))?;
            self.note_synced(unsynced.upto);
        }
        Ok(())
    }

    /// Syncs the newest segment, marks included.
    pub(crate) fn sync_all(&mut self) -> Result<(), LogError> {
        self.resting = None;
        self.sync()
    }

    /// Saves a vote durably.
    pub(crate) fn save_vote(&mut self, vote: Vote) -> Result<(), LogError> {
        self.anchor.vote = Some(vote);
        if let Some(votes) = &mut self.votes {
            return votes.save(vote);
        }
        self.anchor.synced = self.synced;
        self.save_anchor()
    }

    /// Drops the entries up to `place`, which a checkpoint covers, and recycles or deletes emptied
    /// segments. `place` may lie beyond the log's end, if a power cut lost entries that the tables
    /// have.
    pub(crate) fn purge(&mut self, place: Place) -> Result<(), LogError> {
        if self.anchor.purged.is_some_and(|purged| purged >= place) {
            return Ok(());
        }
        let jumps = self.last().map_or(0, |last| last.index) < place.index;
        if jumps {
            // The tables are ahead of the log, so the next entry will not follow the last record.
            self.roll(0)?;
        }
        let membership = self.membership_at(place.index).cloned();
        while self
            .entries
            .front()
            .is_some_and(|first| first.place.index <= place.index)
        {
            self.entries.pop_front();
        }
        self.entries.shrink_to(self.entries.len() * 4 + 4096);
        self.memberships.retain(|(at, _)| at.index > place.index);
        self.anchor.purged = Some(place);
        self.anchor.membership = membership;
        let oldest = self
            .entries
            .front()
            .map_or(self.newest().sequence, |entry| entry.at.segment);
        let held = self.held_from.max(self.least_held());
        let oldest = match jumps {
            true => oldest,
            false => oldest.min(held.max(self.anchor.oldest)),
        };
        if oldest == self.anchor.oldest {
            return Ok(());
        }
        // The anchor's purged position must not exceed the durable log.
        self.sync()?;
        let before = std::mem::replace(&mut self.anchor.oldest, oldest);
        self.anchor.synced = self.synced;
        match self.save_anchor() {
            // Space may become free later. The log continues without releasing these segments.
            Err(LogError::Io { source, .. })
                if source.kind() == io::ErrorKind::StorageFull && !jumps =>
            {
                self.anchor.oldest = before;
                return Ok(());
            }
            saved => saved?,
        }
        let spare = Arc::clone(&self.spare);
        let mut there = spare.lock();
        while self
            .segments
            .front()
            .is_some_and(|segment| segment.sequence < oldest)
        {
            let gone = self.segments.pop_front().expect("seen above");
            let recycled = recycle(&*self.disk, gone.sequence);
            *there = matches!(recycled, Ok(true));
            let name = segment_name(gone.sequence);
            recycled.map_err(|source| LogError::io("recycle", &name, source))?;
        }
        Ok(())
    }

    /// Moves the vote to its own file, as a member of a group needs it.
    pub(crate) fn prepare_votes(&mut self) -> Result<(), LogError> {
        if self.votes.is_none() {
            let vote = self.vote().unwrap_or_default();
            self.votes = Some(VoteFile::create(&*self.disk, vote)?);
        }
        Ok(())
    }

    /// Drops all entries unless the log has the tables' last entry (G2).
    pub(crate) fn align(&mut self, applied: Place) -> Result<(), LogError> {
        if self.place_at(applied.index) == Some(applied) {
            return Ok(());
        }
        self.truncate_after(self.purged().map_or(0, |purged| purged.index))?;
        self.purge(applied)
    }

    /// The oldest segment that may be retained for standby minions.
    fn least_held(&self) -> u32 {
        let most = (HELD_BYTES_MAX / self.segment_bytes).max(1);
        self.newest().sequence.saturating_sub(most)
    }

    /// Retains segments from `from` on for standby minions.
    pub(crate) fn hold(&mut self, from: u32) {
        self.held_from = from;
    }

    /// Returns a job for another thread that preallocates the next segment. Returns `None` if a
    /// spare exists or is not needed soon.
    pub(crate) fn preparation(
        &self,
    ) -> Option<impl FnOnce() -> Result<(), LogError> + Send + 'static> {
        let is_there = |spare: &Mutex<bool>| spare.try_lock().is_none_or(|there| *there);
        if self.newest().bytes / 2 > self.tail || is_there(&self.spare) {
            return None;
        }
        let (disk, spare) = (Arc::clone(&self.disk), Arc::clone(&self.spare));
        let bytes = self.segment_bytes;
        Some(move || {
            let mut there = spare.lock();
            let prepared = prepare_spare(&*disk, bytes);
            *there = prepared.is_ok();
            prepared.map_err(|source| LogError::io("write", "log/spare", source))
        })
    }
}
