//! The log's files: preallocated segments, the anchor that lists them, and the vote of a group's member (G9).
//!
//! A segment such as `log/0000002a.seg` is written to its full size before use. A synced append
//! into written space costs half as much as one that grows the file. A purged segment is recycled
//! as `log/spare` and becomes the next one. A 64-byte header precedes a segment's records.
//!
//! `log/anchor` makes a lost segment detectable. It is atomically replaced and synced when the
//! vote, the last purged membership or the set of segments changes.
//!
//! A member's file of votes has two slots that are written in turns. A save thus takes one sync, needs no
//! free space, and leaves the previous vote intact if it is torn.
//!
//! The anchor holds `dfsAnch1`, the body's checksum (4 bytes), its length (4) and the body in postcard. A new segment
//! starts only after the previous one is synced, and files that the anchor does not name are removed. A vote's slot
//! of 4,096 bytes holds the term (8), the member id (4), whether a majority has granted the vote (1), and their
//! checksum (4). The higher intact vote counts.

use super::fault::LogError;
use dfs_host::disk::{self, Disk, DiskFile};
use dfs_proto::{
    checksum::Crc32c,
    id::FilesystemId,
    log::record::{Place, SegmentHeader, Spot, Vote},
};
use std::{io, sync::Arc};

/// Folder of the log on the master's disk.
pub(crate) const FOLDER: &str = "log";
const SPARE: &str = "log/spare";
const SPARE_NEW: &str = "log/spare.new";
const ANCHOR: &str = "log/anchor";
const ANCHOR_NEW: &str = "log/anchor.new";
const ANCHOR_MAGIC: [u8; 8] = *b"dfsAnch1";
/// Write size for filling a spare. The page cache holds each write in one folio, and ext4 visits
/// all of a folio's blocks on every append. A 450-byte append took 3.4 us with 1 MiB writes, and
/// takes 1.4 us with these.
const FILL_BYTES: usize = 64 << 10;

/// The log's metadata file.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Anchor {
    /// The file system, so that a foreign log is recognised.
    pub(crate) filesystem: FilesystemId,
    /// Sequence of the oldest segment.
    pub(crate) oldest: u32,
    /// Sequence of the newest segment.
    pub(crate) newest: u32,
    /// The vote.
    pub(crate) vote: Option<Vote>,
    /// The last entry that was purged.
    pub(crate) purged: Option<Place>,
    /// The last membership at or before it, encoded.
    pub(crate) membership: Option<(Place, Vec<u8>)>,
    /// The synced position when this anchor was written.
    pub(crate) synced: Spot,
}

/// Name of a segment's file.
pub(crate) fn segment_name(sequence: u32) -> String {
    format!("{FOLDER}/{sequence:08x}.seg")
}

/// The sequence in a segment's file name (without the folder).
pub(crate) fn segment_of(name: &str) -> Option<u32> {
    let digits = name
        .strip_suffix(".seg")
        .filter(|digits| digits.len() == 8)?;
    u32::from_str_radix(digits, 16).ok()
}

/// Space for an anchor, whose membership has a few addresses.
const ANCHOR_BYTES: u64 = 8 << 10;

fn open_or_create(disk: &dyn Disk, name: &str) -> io::Result<Arc<dyn DiskFile>> {
    match disk.open(name) {
        Err(absent) if absent.kind() == io::ErrorKind::NotFound => disk.create(name),
        opened => opened,
    }
}

/// Allocates the space that the next segment and its anchor need, as far as the disk has it. Another
/// program can fill the disk faster than the master turns read-only.
pub(crate) fn reserve_next(disk: &dyn Disk, bytes: u32) {
    let spare = (!has_spare(disk)).then_some((SPARE_NEW, bytes.into()));
    for (name, bytes) in [(ANCHOR_NEW, ANCHOR_BYTES)].into_iter().chain(spare) {
        let reserved = open_or_create(disk, name).and_then(|file| file.reserve(0, bytes));
        if reserved.is_err() {
            // A partial allocation would take the last free bytes.
            let _ = disk.remove(name);
        }
    }
}

/// Ensures that a fully written and synced spare file of size `bytes` exists.
pub(crate) fn prepare_spare(disk: &dyn Disk, bytes: u32) -> io::Result<()> {
    if let Ok(file) = disk.open(SPARE)
        && file.len()? == u64::from(bytes)
    {
        return Ok(());
    }
    let file = open_or_create(disk, SPARE_NEW)?;
    let zeros = vec![0u8; FILL_BYTES];
    let mut at = 0u64;
    while at < u64::from(bytes) {
        let part = usize::try_from(u64::from(bytes) - at).map_or(FILL_BYTES, |n| n.min(FILL_BYTES));
        if let Err(full) = file.write_at(&[&zeros[..part]], at) {
            drop(file);
            disk.remove(SPARE_NEW)?;
            return Err(full);
        }
        at += part as u64;
    }
    file.sync()?;
    disk.rename(SPARE_NEW, SPARE)?;
    disk.sync_folder(FOLDER)
}

/// Whether a spare exists.
fn has_spare(disk: &dyn Disk) -> bool {
    disk.open(SPARE).is_ok()
}

/// The free bytes that new segments of size `bytes` need for so many bytes of records.
pub(crate) fn space_needed(disk: &dyn Disk, bytes: u32, records: u64) -> u64 {
    let segments = records.next_multiple_of(bytes.into());
    match has_spare(disk) || disk.open(SPARE_NEW).is_ok() {
        true if records <= u64::from(bytes) => 0,
        // A larger record cannot use the spare.
        _ => segments + ANCHOR_BYTES,
    }
}

/// Turns the spare into a segment: writes the header and syncs the file and its name.
pub(crate) fn begin_segment(
    disk: &dyn Disk,
    header: &SegmentHeader,
) -> io::Result<(Arc<dyn DiskFile>, u32)> {
    prepare_spare(disk, header.bytes)?;
    let file = disk.open(SPARE)?;
    let (head, crc) = header.encode();
    file.write_at(&[&head], 0)?;
    file.sync()?;
    disk.rename(SPARE, &segment_name(header.sequence))?;
    disk.sync_folder(FOLDER)?;
    Ok((file, crc))
}

/// Turns an obsolete segment into the spare, or removes it if a spare exists or its space cannot be
/// overwritten. Returns whether a spare exists now.
pub(crate) fn recycle(disk: &dyn Disk, sequence: u32) -> io::Result<bool> {
    let (name, had_spare) = (segment_name(sequence), has_spare(disk));
    if had_spare || !disk.overwrite_in_place(&name) {
        disk.remove(&name).map(|()| had_spare)
    } else {
        disk.rename(&name, SPARE).map(|()| true)
    }
}

/// Replaces the anchor; durable when this returns.
pub(crate) fn write_anchor(disk: &dyn Disk, anchor: &Anchor) -> io::Result<()> {
    let body = postcard::to_stdvec(anchor).map_err(io::Error::other)?;
    let crc = Crc32c::of(&body).0.to_le_bytes();
    let length = u32::try_from(body.len())
        .map_err(io::Error::other)?
        .to_le_bytes();
    let parts: [&[u8]; 4] = [&ANCHOR_MAGIC, &crc, &length, &body];
    disk::replace(disk, ANCHOR, ANCHOR_NEW, &parts)
}

/// The anchor, or `None` where there is none.
pub(crate) fn read_anchor(disk: &dyn Disk) -> Result<Option<Anchor>, LogError> {
    let file = match disk.open(ANCHOR) {
        Ok(file) => file,
        Err(absent) if absent.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(LogError::io("open", ANCHOR, source)),
    };
    let bytes = read_all(&*file).map_err(|source| LogError::io("read", ANCHOR, source))?;
    let damaged = |why: &str| LogError::damaged(ANCHOR, 0, why);
    let (head, body) = bytes
        .split_at_checked(16)
        .ok_or_else(|| damaged("it is too short"))?;
    let word = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes"));
    let length = usize::try_from(word(12)).expect("32 bits");
    if head[..8] != ANCHOR_MAGIC || body.len() != length || Crc32c::of(body).0 != word(8) {
        return Err(damaged("its checksum is wrong"));
    }
    postcard::from_bytes(body)
        .map(Some)
        .map_err(|_| damaged("it cannot be decoded"))
}

/// All bytes of a file.
pub(crate) fn read_all(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let length = usize::try_from(file.len()?).map_err(io::Error::other)?;
    let mut bytes = vec![0u8; length];
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(bytes)
}

const FILE: &str = "log/vote";
const FILE_NEW: &str = "log/vote.new";
/// The slots lie in different pages.
const SLOT_BYTES: usize = 4096;
/// Term, id and flag. A checksum follows.
const VOTE_BYTES: usize = 13;

/// The open file.
pub(super) struct VoteFile {
    file: Arc<dyn DiskFile>,
    /// The slot with the earlier vote.
    next: usize,
}

fn encode(vote: Vote) -> Vec<u8> {
    let mut slot = [&vote.term.to_le_bytes()[..], &vote.node.to_le_bytes()].concat();
    slot.push(vote.committed.into());
    slot.extend(Crc32c::of(&slot).0.to_le_bytes());
    slot.resize(SLOT_BYTES, 0);
    slot
}

fn decode(slot: &[u8]) -> Option<Vote> {
    let (fields, rest) = slot.split_at_checked(VOTE_BYTES)?;
    (*rest.first_chunk()? == Crc32c::of(fields).0.to_le_bytes()).then_some(Vote {
        term: u64::from_le_bytes(*fields.first_chunk()?),
        node: u32::from_le_bytes(*fields[8..].first_chunk()?),
        committed: fields[12] != 0,
    })
}

impl VoteFile {
    /// Creates the file with this vote.
    pub(super) fn create(disk: &dyn Disk, vote: Vote) -> Result<VoteFile, LogError> {
        let slot = encode(vote);
        let made = disk::replace(disk, FILE, FILE_NEW, &[&slot, &slot]);
        let file = made.and_then(|()| disk.open(FILE));
        let file = file.map_err(|source| LogError::io("make", FILE, source))?;
        Ok(VoteFile { file, next: 0 })
    }

    /// Opens the file, if there is one, and returns its vote.
    pub(super) fn open(disk: &dyn Disk) -> Result<Option<(VoteFile, Vote)>, LogError> {
        let file = match disk.open(FILE) {
            Err(absent) if absent.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(|source| LogError::io("open", FILE, source))?,
        };
        // After a process crash, the later vote may exist only in the page cache.
        let bytes = file.sync().and_then(|()| read_all(&*file));
        let bytes = bytes.map_err(|source| LogError::io("read", FILE, source))?;
        let slots = bytes.chunks(SLOT_BYTES).take(2).zip(0..);
        let latest = slots
            .filter_map(|(slot, at)| Some((decode(slot)?, at)))
            .max();
        let (vote, at) = latest.ok_or_else(|| LogError::damaged(FILE, 0, "no slot is intact"))?;
        Ok(Some((VoteFile { file, next: 1 - at }, vote)))
    }

    /// Saves a vote durably.
    pub(super) fn save(&mut self, vote: Vote) -> Result<(), LogError> {
        let offset = (self.next * SLOT_BYTES) as u64;
        let written = self.file.write_at(&[&encode(vote)], offset);
        let synced = written.and_then(|()| self.file.sync());
        synced.map_err(|source| LogError::io("write", FILE, source))?;
        self.next = 1 - self.next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::disk::{Crash, Fault, SimulatedDisk};

    #[test]
    fn names_and_sequences() {
        assert_eq!(segment_name(42), "log/0000002a.seg");
        assert_eq!(segment_of("0000002a.seg"), Some(42));
        assert_eq!(segment_of("spare"), None);
    }

    #[test]
    fn a_vote_survives_a_full_disk_and_a_torn_successor() {
        let of = |term| Vote {
            term,
            node: 7,
            committed: false,
        };
        for seed in 0..20 {
            let disk = SimulatedDisk::new(seed, 1 << 20);
            disk.create_folder("log").unwrap();
            let mut file = VoteFile::create(&*disk, of(1)).unwrap();
            let space = disk.space().unwrap();
            disk.set_capacity(space.total - space.free);
            for term in 2..=seed + 2 {
                file.save(of(term)).unwrap();
            }
            disk.fail_after(0, Fault::SyncError);
            assert!(file.save(of(99)).is_err());
            disk.crash(Crash::Power);
            disk.clear_faults();
            let (_, vote) = VoteFile::open(&*disk).unwrap().unwrap();
            assert!([of(seed + 2), of(99)].contains(&vote), "{vote:?}");
        }
    }
}
