//! The files of the disk cache: one for each block and tag, with records in the order of their arrival. Blocks.
//!
//! A record is its offset in the block, its length, a checksum and the bytes. Nothing is synced: the
//! checksum also covers the file's name, and a file with a bad record is removed.

use dfs_proto::checksum::Crc32c;
use lru::LruCache;
use nix::{
    sys::{stat::futimens, statvfs::fstatvfs, time::TimeSpec},
    unistd::{AccessFlags, access},
};
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, Permissions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

const HEADER_BYTES: u64 = 12;
const RECORD_BYTES_MAX: u32 = 128 << 10;

/// The most records whose positions stay in memory.
const RECORDS_MAX: usize = 1 << 18;

/// The cache leaves a tenth of its disk free, or this much.
const SPARED_BYTES_MAX: u64 = 1 << 30;

/// The time after which an unused file is removed.
const UNUSED_MAX: Duration = Duration::from_secs(14 * 86_400);

/// A block's id and tag.
pub(super) type Tagged = (u64, u64);

/// The length and the position in the file of each record, by its offset in the block.
type Index = BTreeMap<u32, (u32, u64)>;

/// A locked folder.
pub(super) struct Folder {
    path: PathBuf,
    lock: File,
    /// The length of each file.
    files: LruCache<Tagged, u64>,
    indexes: LruCache<Tagged, Index>,
    records: usize,
    bytes: u64,
    bytes_max: u64,
}

fn name_of((block, tag): Tagged) -> String {
    format!("{block:016x}-{tag:016x}")
}

fn parse(name: &str) -> Option<Tagged> {
    let (block, tag) = name.split_once('-')?;
    let parsed = u64::from_str_radix(block, 16)
        .ok()
        .zip(u64::from_str_radix(tag, 16).ok());
    parsed.filter(|block| name_of(*block) == name)
}

fn checksum(block: Tagged, start: u32, bytes: &[u8]) -> u32 {
    Crc32c::of_parts([name_of(block).as_bytes(), &start.to_le_bytes(), bytes]).0
}

fn on_disk(length: u64) -> u64 {
    length.next_multiple_of(4096)
}

fn header(file: &File, position: u64) -> io::Result<[u32; 3]> {
    let mut words = [[0; 4]; 3];
    file.read_exact_at(words.as_flattened_mut(), position)?;
    Ok(words.map(u32::from_le_bytes))
}

/// Adds a record, unless a longer one has its offset.
fn add(index: &mut Index, start: u32, record: (u32, u64)) {
    let known = index.entry(start).or_insert(record);
    *known = record.max(*known);
}

/// The record that reaches farthest from `at`.
fn covering(index: &Index, at: u32) -> Option<(u32, u32, u64)> {
    let near = index.range(at.saturating_sub(RECORD_BYTES_MAX)..=at);
    let records = near.map(|(start, (length, position))| (*start, start + length, *position));
    records
        .filter(|(_, end, _)| *end > at)
        .max_by_key(|(_, end, _)| *end)
}

fn scan(file: &File, file_length: u64) -> io::Result<Index> {
    let (mut index, mut position) = (Index::new(), 0);
    while position < file_length {
        let [start, length, _] = header(file, position)?;
        add(&mut index, start, (length, position));
        position += HEADER_BYTES + u64::from(length);
        if !(1..=RECORD_BYTES_MAX).contains(&length)
            || start.checked_add(length).is_none()
            || position > file_length
        {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    Ok(index)
}

/// Fails if this process could not make or write the folder. Changes nothing.
pub(super) fn check(path: &Path) -> io::Result<()> {
    let nearest = path.ancestors().find(|above| above.exists());
    let wanted = AccessFlags::W_OK | AccessFlags::X_OK;
    Ok(access(
        &nearest.unwrap_or(Path::new(".")).join("."),
        wanted,
    )?)
}

impl Folder {
    pub(super) fn open(path: &Path, bytes_max: u64) -> io::Result<Folder> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        let lock = File::options()
            .read(true)
            .custom_flags(nix::libc::O_NOFOLLOW)
            .open(path)?;
        if lock.metadata()?.uid() != nix::unistd::geteuid().as_raw() {
            return Err(io::Error::other(
                "it belongs to another user; choose another cache-dir",
            ));
        }
        lock.try_lock()
            .map_err(|_| io::Error::other("another mount uses it; give each its own cache-dir"))?;
        lock.set_permissions(Permissions::from_mode(0o700))?;
        let mut found = Vec::new();
        for entry in fs::read_dir(path)?.flatten() {
            if let (Some(block), Ok(file)) =
                (entry.file_name().to_str().and_then(parse), entry.metadata())
                && file.is_file()
            {
                found.push((file.modified()?, block, file.len()));
            }
        }
        found.sort_unstable();
        let mut folder = Folder {
            path: path.to_owned(),
            lock,
            files: LruCache::unbounded(),
            indexes: LruCache::unbounded(),
            records: 0,
            bytes: 0,
            bytes_max,
        };
        for (_, block, length) in found {
            folder.set_length(block, length);
        }
        folder.shrink_to(bytes_max).map(|()| folder)
    }

    /// Returns `[start, end)` of a block, if all of it is cached.
    pub(super) fn read(
        &mut self,
        block: Tagged,
        start: u32,
        end: u32,
    ) -> io::Result<Option<Vec<u8>>> {
        self.assemble(block, start, end)
            .or_else(|_| self.remove(block).map(|()| None))
    }

    fn assemble(&mut self, block: Tagged, mut at: u32, end: u32) -> io::Result<Option<Vec<u8>>> {
        let Some(&length) = self.files.get(&block) else {
            return Ok(None);
        };
        let file = File::open(self.path.join(name_of(block)))?;
        while self.records > RECORDS_MAX
            && let Some((_, index)) = self.indexes.pop_lru()
        {
            self.records -= index.len();
        }
        let index = self.indexes.try_get_or_insert(block, || {
            scan(&file, length).inspect(|new| self.records += new.len())
        })?;
        let (mut all, mut record) = (Vec::with_capacity((end - at) as usize), Vec::new());
        while at < end {
            let Some((from, until, position)) = covering(index, at) else {
                return Ok(None);
            };
            record.resize((until - from) as usize, 0);
            file.read_exact_at(&mut record, position + HEADER_BYTES)?;
            if header(&file, position)?[2] != checksum(block, from, &record) {
                return Err(io::ErrorKind::InvalidData.into());
            }
            all.extend_from_slice(&record[(at - from) as usize..(until.min(end) - from) as usize]);
            at = until;
        }
        futimens(&file, &TimeSpec::UTIME_OMIT, &TimeSpec::UTIME_NOW)?;
        Ok(Some(all))
    }

    /// The bytes that the cache may have now.
    pub(super) fn room(&self) -> io::Result<u64> {
        let disk = fstatvfs(&self.lock)?;
        let spared = SPARED_BYTES_MAX.min(disk.blocks() * disk.fragment_size() / 10);
        let usable = self.bytes + disk.blocks_available() * disk.fragment_size();
        Ok(usable.saturating_sub(spared).min(self.bytes_max))
    }

    /// Adds bytes of a block, in place of the files that were unused for longest.
    pub(super) fn write(&mut self, block: Tagged, mut start: u32, bytes: &[u8]) -> io::Result<()> {
        let room = self.room()?;
        let others = room.checked_sub(on_disk(bytes.len() as u64) + on_disk(HEADER_BYTES));
        self.files.promote(&block);
        self.shrink_to(others.unwrap_or(room))?;
        if others.is_none() {
            return Ok(());
        }
        let mut file = File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(self.path.join(name_of(block)))?;
        let (mut position, metadata) = (file.metadata()?.len(), self.lock.metadata()?);
        if metadata.nlink() == 0 {
            return Err(io::ErrorKind::NotFound.into());
        }
        for chunk in bytes.chunks(RECORD_BYTES_MAX as usize) {
            let length = u32::try_from(chunk.len()).expect("a record");
            file.write_all(
                [start, length, checksum(block, start, chunk)]
                    .map(u32::to_le_bytes)
                    .as_flattened(),
            )?;
            file.write_all(chunk)?;
            if let Some(index) = self.indexes.peek_mut(&block) {
                self.records += usize::from(!index.contains_key(&start));
                add(index, start, (length, position));
            }
            (start, position) = (start + length, position + HEADER_BYTES + u64::from(length));
        }
        self.set_length(block, position);
        Ok(())
    }

    /// Removes the files beyond so many bytes, and those that are too old.
    pub(super) fn shrink_to(&mut self, bytes: u64) -> io::Result<()> {
        while let Some((&block, _)) = self.files.peek_lru() {
            let age = || {
                fs::metadata(self.path.join(name_of(block)))
                    .ok()?
                    .modified()
                    .ok()?
                    .elapsed()
                    .ok()
            };
            if self.bytes <= bytes && age() < Some(UNUSED_MAX) {
                break;
            }
            self.remove(block)?;
        }
        Ok(())
    }

    fn set_length(&mut self, block: Tagged, length: u64) {
        self.bytes += on_disk(length);
        self.bytes -= self.files.put(block, length).map_or(0, on_disk);
    }

    fn remove(&mut self, block: Tagged) -> io::Result<()> {
        self.bytes -= self.files.pop(&block).map_or(0, on_disk);
        self.records -= self.indexes.pop(&block).map_or(0, |index| index.len());
        match fs::remove_file(self.path.join(name_of(block))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const BYTES_MAX: u64 = 1 << 20;

    fn content((block, tag): Tagged, start: u32, end: u32) -> Vec<u8> {
        (start..end)
            .map(|at| (u64::from(at % 251) + block * 2 + tag).to_le_bytes()[0])
            .collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn a_read_is_right_or_a_miss_whatever_happens_to_the_files(
            steps in prop::collection::vec((0..8, (0..2u64, 0..2u64), 0..100_000u32, 1..150_000u32), 1..40),
        ) {
            let place = tempfile::tempdir().unwrap();
            let mut folder = Folder::open(place.path(), BYTES_MAX).unwrap();
            for (step, block, start, length) in steps {
                let (path, end) = (place.path().join(name_of(block)), start + length);
                let file = File::options().write(true).open(&path);
                match step {
                    0 => drop(file.and_then(|file| file.write_all_at(b"rot", u64::from(start) % file.metadata()?.len().max(1)))),
                    1 => drop(file.and_then(|file| file.set_len(file.metadata()?.len() / 2))),
                    2 => {
                        drop((folder, fs::rename(place.path().join(name_of((0, 0))), path)));
                        folder = Folder::open(place.path(), BYTES_MAX).unwrap();
                    }
                    3 => {}
                    _ => folder.write(block, start, &content(block, start, end)).unwrap(),
                }
                prop_assert!(folder.read(block, start, end).unwrap().is_none_or(|read| read == content(block, start, end)));
                let files = fs::read_dir(place.path()).unwrap();
                prop_assert!(files.map(|file| file.unwrap().metadata().unwrap().len()).sum::<u64>() <= BYTES_MAX);
            }
        }
    }

    #[test]
    fn overlapping_records_serve_the_next_owner_until_they_are_old() {
        let (place, block) = (tempfile::tempdir().unwrap(), (1, 1));
        let open = || Folder::open(place.path(), BYTES_MAX);
        let mut folder = open().unwrap();
        for (start, end) in [(150_000, 400_000), (0, 200_000), (10, 20)] {
            folder
                .write(block, start, &content(block, start, end))
                .unwrap();
        }
        assert!(open().is_err());
        drop(folder);
        assert_eq!(
            open().unwrap().read(block, 15, 399_999).unwrap(),
            Some(content(block, 15, 399_999))
        );
        File::open(place.path().join(name_of(block)))
            .unwrap()
            .set_modified(std::time::UNIX_EPOCH)
            .unwrap();
        assert_eq!(open().unwrap().read(block, 15, 16).unwrap(), None);
    }
}
