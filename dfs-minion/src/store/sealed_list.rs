//! The file `sealed`, which lists a disk's sealed blocks, so that a start opens none of them.
//!
//! The list is only a hint. A start examines each block file that it omits, and the first use of a listed
//! block checks the entry. Records are appended without a sync, and the last one of a block counts.
//! A block leaves the list durably before its file changes.
//!
//! A record has the block id (8 bytes), the fields of `Entry` (4 each), and a checksum of the disk id and those
//! bytes (4).

use bytes::{Buf, BufMut};
use dfs_host::disk::{self, Disk, DiskFile};
use dfs_proto::{
    checksum::Crc32c,
    id::{BlockId, DiskId},
};
use std::{collections::HashMap, io, sync::Arc};

const FILE: &str = "sealed";
const FILE_NEW: &str = "sealed.new";
const RECORD_BYTES: usize = 24;
/// The records of one read.
const READ_RECORDS: usize = 1 << 15;
/// The list is rewritten once it has this many records beyond twice the disk's blocks.
const SLACK_RECORDS: u64 = if cfg!(test) { 8 } else { 4096 };

/// The facts about a sealed block that its minion reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Entry {
    /// Payload bytes.
    pub(super) length: u32,
    /// The file's size without its holes. 0 takes the block off the list.
    pub(super) file_bytes: u32,
    /// The number of its last punch.
    pub(super) punched: u32,
}

fn checksum(disk: DiskId, body: &[u8]) -> u32 {
    Crc32c::of_parts([&disk.0.to_le_bytes()[..], body]).0
}

fn encode(disk: DiskId, block: BlockId, entry: Entry) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(RECORD_BYTES);
    bytes.put_u64_le(block.0);
    bytes.put_u32_le(entry.length);
    bytes.put_u32_le(entry.file_bytes);
    bytes.put_u32_le(entry.punched);
    bytes.put_u32_le(checksum(disk, &bytes));
    bytes
}

fn decode(disk: DiskId, record: &[u8]) -> Option<(BlockId, Entry)> {
    let (mut body, mut crc) = record.split_at(RECORD_BYTES - 4);
    (checksum(disk, body) == crc.get_u32_le()).then(|| {
        let block = BlockId(body.get_u64_le());
        let entry = Entry {
            length: body.get_u32_le(),
            file_bytes: body.get_u32_le(),
            punched: body.get_u32_le(),
        };
        (block, entry)
    })
}

/// The list of one disk. All calls block.
pub(super) struct SealedList {
    id: DiskId,
    disk: Arc<dyn Disk>,
    /// The open file, and its number of records.
    file: Option<(Arc<dyn DiskFile>, u64)>,
}

impl SealedList {
    pub(super) fn new(id: DiskId, disk: Arc<dyn Disk>) -> SealedList {
        let file = None;
        SealedList { id, disk, file }
    }

    /// Reads the entries. It skips damaged records.
    pub(super) fn load(&mut self) -> io::Result<HashMap<BlockId, Entry>> {
        let (mut entries, mut records) = (HashMap::new(), 0);
        let file = match self.disk.open(FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(entries),
            opened => opened?,
        };
        let mut bytes = vec![0; READ_RECORDS * RECORD_BYTES];
        loop {
            let got = file.read_at(&mut bytes, records * RECORD_BYTES as u64)?;
            let whole = bytes[..got].chunks_exact(RECORD_BYTES);
            records += whole.len() as u64;
            entries.extend(whole.filter_map(|record| decode(self.id, record)));
            if got < bytes.len() {
                break;
            }
        }
        entries.retain(|_, entry| entry.file_bytes > 0);
        self.file = Some((file, records));
        Ok(entries)
    }

    /// Whether the list is missing, or has far more records than the disk has blocks.
    pub(super) fn needs_rewrite(&self, blocks: u64) -> bool {
        let file = self.file.as_ref();
        file.is_none_or(|(_, records)| *records > 2 * blocks + SLACK_RECORDS)
    }

    /// Replaces the list. After a failure the disk has none.
    pub(super) fn rewrite(
        &mut self,
        entries: impl Iterator<Item = (BlockId, Entry)>,
    ) -> io::Result<()> {
        let bytes =
            Vec::from_iter(entries.flat_map(|(block, entry)| encode(self.id, block, entry)));
        let replaced = disk::replace(&*self.disk, FILE, FILE_NEW, &[&bytes]);
        match replaced.and_then(|()| self.disk.open(FILE)) {
            Ok(file) => self.file = Some((file, (bytes.len() / RECORD_BYTES) as u64)),
            Err(_) => self.remove()?,
        }
        Ok(())
    }

    /// Appends a record. A failure only makes the next start examine the block.
    pub(super) fn add(&mut self, block: BlockId, entry: Entry) -> io::Result<()> {
        let (file, records) = self.file.as_mut().ok_or(io::ErrorKind::NotFound)?;
        let at = *records * RECORD_BYTES as u64;
        *records += 1;
        file.write_at(&[&encode(self.id, block, entry)], at)
    }

    /// Takes a block off the list durably, or else removes the list.
    pub(super) fn withdraw(&mut self, block: BlockId) -> io::Result<()> {
        let added = self.add(block, Entry::default());
        let synced = added.and_then(|()| self.file.iter().try_for_each(|(file, _)| file.sync()));
        synced.or_else(|_| self.remove())
    }

    fn remove(&mut self) -> io::Result<()> {
        self.file = None;
        disk::remove_if_there(&*self.disk, FILE_NEW)?;
        disk::remove_if_there(&*self.disk, FILE)?;
        self.disk.sync_folder("")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let entry = Entry {
            length: 0x0203,
            file_bytes: 0x0405,
            punched: 6,
        };
        let bytes = encode(DiskId(1), BlockId(0x2a), entry);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "2a000000000000000302000005040000060000007264a601");
        assert_eq!(decode(DiskId(1), &bytes), Some((BlockId(0x2a), entry)));
        assert_eq!(decode(DiskId(2), &bytes), None, "another disk's list");
    }
}
