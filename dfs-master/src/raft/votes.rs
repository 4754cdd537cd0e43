//! The file with the vote of a group's member (G9).
//!
//! The file has two slots that are written in turns. A save thus takes one sync, needs no free
//! space, and leaves the previous vote intact if it is torn.

use super::{fault::LogError, segment::read_all};
use dfs_host::disk::{self, Disk, DiskFile};
use dfs_proto::{checksum::Crc32c, log::record::Vote};
use std::{io, sync::Arc};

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
