//! Stores checkpoints in one LMDB file, `tables.mdb`, which nothing else writes.
//!
//! LMDB runs in its safest mode: a commit writes new pages beside the old ones, syncs them, then
//! syncs the meta page. Any crash leaves the last checkpoint or the one before it. Address space
//! for the maximum size is reserved at start, so the map never grows under a reader. The file
//! itself is only as large as its rows need.

use super::read::{Pair, Pairs};
use crate::tables::{
    damage::Damage,
    key::KeyRange,
    row::{self, Row},
    rows::PositionRow,
    txn::{
        cut,
        overlay::Overlay,
        read::Direction,
        read_ahead::{ReadAhead, UNIT_BYTES},
    },
};
use dfs_proto::checksum::Crc32c;
use heed::{
    CommitOrAbort, Database, Env, EnvFlags, EnvOpenOptions, MdbError, PutFlags, RoTxn, RwTxn,
    WithoutTls, types::Bytes,
};
use std::{
    fs, io,
    ops::Bound,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::fs::symlink,
    },
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

/// Maximum concurrent readers. Each has a slot in the lock file.
const READERS_MAX: u32 = 2048;

/// A failure to map this many bytes is final.
const MAP_BYTES_MIN: usize = 128 << 20;

/// Name of the file.
const FILE: &str = "tables.mdb";

type Map = Database<'static, Bytes, Bytes>;

/// The result of a write.
type Changed = Result<(), heed::Error>;

/// The file.
pub(super) struct LmdbBase {
    env: Env<WithoutTls>,
    map: Map,
    path: PathBuf,
    closing: Arc<Closing>,
}

/// The file as of one checkpoint.
pub(super) struct LmdbView {
    txn: RoTxn<'static, WithoutTls>,
    map: Map,
    path: PathBuf,
    /// Dropped after the transaction.
    _closing: Arc<Closing>,
}

/// Closes a removed file on another thread, after its last view. Freeing gigabytes takes seconds.
#[derive(Default)]
struct Closing(OnceLock<Env<WithoutTls>>);

impl Drop for Closing {
    fn drop(&mut self) {
        if let Some(env) = self.0.take() {
            // Without a new thread, this one closes the file.
            let _ = std::thread::Builder::new()
                .name("tables-close".to_owned())
                .spawn(move || drop(env));
        }
    }
}

/// Converts an LMDB error into a message with a remedy.
fn damage(path: &Path, what: &str, error: &heed::Error) -> Damage {
    let file = path.display();
    match error {
        heed::Error::Mdb(MdbError::MapFull) => Damage::Disk(format!(
            "{what} {file}: it has reached the largest size that was reserved for it; restart the \
             master with more address space (`ulimit -v`, or a kernel with 48-bit addresses)"
        )),
        // LMDB rejects every transaction after one failed write of a meta page.
        heed::Error::Mdb(MdbError::Panic) => Damage::Disk(format!(
            "{what} {file}: an earlier write to the disk failed (MDB_PANIC); the file is intact: \
             restart the master once the disk is repaired"
        )),
        heed::Error::Mdb(
            MdbError::Corrupted
            | MdbError::PageNotFound
            | MdbError::Invalid
            | MdbError::VersionMismatch,
        ) => Damage::Content(format!(
            "{what} {file}: {error}; the file is damaged: restore the master's folder from a copy, \
             together with its log"
        )),
        heed::Error::Io(io) if io.kind() == io::ErrorKind::StorageFull => Damage::Disk(format!(
            "{what} {file}: the disk is full; free space on it: nothing is lost"
        )),
        _ => Damage::Disk(format!("{what} {file}: {error}")),
    }
}

/// Creates the folder if it is missing, and makes its name durable.
fn make_folder(folder: &Path) -> Result<(), Damage> {
    if folder.is_dir() {
        return Ok(());
    }
    let made = fs::create_dir_all(folder);
    made.map_err(|error| Damage::Disk(format!("making {}: {error}", folder.display())))?;
    folder.parent().map_or(Ok(()), sync_folder)
}

/// Makes the names in a folder durable.
pub(super) fn sync_folder(folder: &Path) -> Result<(), Damage> {
    let synced = fs::File::open(folder).and_then(|folder| folder.sync_all());
    synced.map_err(|error| Damage::Disk(format!("syncing {}: {error}", folder.display())))
}

/// A temporary link from the name of LMDB's lock file to a file in memory. Each reader writes to the
/// mapped lock file, which would block on a frozen file system (M11).
struct LockInMemory {
    link: PathBuf,
    _file: OwnedFd,
}

impl LockInMemory {
    #[expect(unsafe_code, reason = "the standard library lacks memfd_create")]
    fn link(folder: &Path, name: &str) -> io::Result<LockInMemory> {
        let link = folder.join(format!("{name}-lock"));
        // A name that remains fails the link below.
        let _ = fs::remove_file(&link);
        // SAFETY: the name is a C string, and the new descriptor has no other owner.
        let file = unsafe {
            match libc::memfd_create(c"tables-lock".as_ptr(), libc::MFD_CLOEXEC) {
                -1 => return Err(io::Error::last_os_error()),
                descriptor => OwnedFd::from_raw_fd(descriptor),
            }
        };
        // After a crash, a link through `self` would lead an earlier build to one of its own files.
        let target = fs::canonicalize("/proc/self/fd")?.join(file.as_raw_fd().to_string());
        fs::File::options().read(true).write(true).open(&target)?;
        symlink(target, &link)?;
        Ok(LockInMemory { link, _file: file })
    }
}

impl Drop for LockInMemory {
    fn drop(&mut self) {
        // The next start removes a leftover.
        let _ = fs::remove_file(&self.link);
    }
}

/// Opens the file with a map of `map_bytes`.
#[expect(unsafe_code, reason = "LMDB maps its file into memory")]
fn open_env(path: &Path, map_bytes: usize) -> Result<Env<WithoutTls>, heed::Error> {
    let mut options = EnvOpenOptions::new().read_txn_without_tls();
    options.map_size(map_bytes).max_readers(READERS_MAX);
    // SAFETY: NO_SUB_DIR only makes the path name the file itself. No other process changes the
    // mapped file: the daemon holds the folder's lock and opens the file once, and the folder must
    // not be on a network file system. No flag that weakens syncing is set.
    unsafe {
        options.flags(EnvFlags::NO_SUB_DIR | EnvFlags::NO_READ_AHEAD);
        options.open(path)
    }
}

/// Opens the file, with a smaller map if the address space cannot hold `map_bytes`: on kernels with
/// 39-bit addresses, or under `ulimit -v`.
fn open_fitting(path: &Path, map_bytes: usize) -> Result<Env<WithoutTls>, heed::Error> {
    let mut bytes = map_bytes;
    loop {
        match open_env(path, bytes) {
            Err(heed::Error::Io(error))
                if error.kind() == io::ErrorKind::OutOfMemory && bytes > MAP_BYTES_MIN =>
            {
                bytes /= 2
            }
            Ok(env) if bytes < map_bytes => {
                // The largest possible map could leave no addresses for the heap.
                drop(env);
                let map_bytes = bytes / 2;
                tracing::info!(map_bytes, "the address space limits the size of the tables");
                return open_env(path, map_bytes);
            }
            opened => return opened,
        }
    }
}

impl LmdbBase {
    /// Opens or creates the file in `folder`. `map_bytes` is its maximum size.
    pub(super) fn open(folder: &Path, map_bytes: usize) -> Result<LmdbBase, Damage> {
        LmdbBase::named(folder, FILE, map_bytes)
    }

    /// Like [`LmdbBase::open`], with another name.
    pub(super) fn named(folder: &Path, name: &str, map_bytes: usize) -> Result<LmdbBase, Damage> {
        let path = folder.join(name);
        make_folder(folder)?;
        cut::refuse(&path)?;
        let lock = LockInMemory::link(folder, name)
            .inspect_err(|error| tracing::info!("the tables' lock file stays on disk: {error}"));
        let env = open_fitting(&path, map_bytes);
        drop(lock);
        let env = env.map_err(|error| damage(&path, "opening", &error))?;
        // LMDB does not sync a new file, and the next start would reject a torn one. The name must
        // be durable too, because the log is purged after a checkpoint.
        env.force_sync()
            .map_err(|error| damage(&path, "syncing", &error))?;
        sync_folder(folder)?;
        let map = open_map(&env).map_err(|error| damage(&path, "opening", &error))?;
        Ok(LmdbBase {
            env,
            map,
            path,
            closing: Arc::default(),
        })
    }

    /// The size of the file's pages, which is that of the machine that created it.
    pub(super) fn page_bytes(&self) -> Result<usize, Damage> {
        let stat = self.env.read_txn().and_then(|txn| self.map.stat(&txn));
        stat.map(|stat| stat.page_size as usize)
            .map_err(|error| damage(&self.path, "measuring", &error))
    }

    /// The file's maximum size.
    pub(super) fn map_bytes(&self) -> usize {
        self.env.info().map_size
    }

    /// Renames the file to `tables.mdb`.
    pub(super) fn promote(&mut self) -> Result<(), Damage> {
        let path = self.path.with_file_name(FILE);
        fs::rename(&self.path, &path).map_err(|error| damage(&path, "replacing", &error.into()))?;
        self.path = path;
        Ok(())
    }

    /// Records that the file has lost its name.
    pub(super) fn retire(&self) {
        self.closing.0.get_or_init(|| self.env.clone());
    }

    /// Removes the file.
    pub(super) fn remove(self) {
        // The next start removes a leftover.
        let _ = fs::remove_file(&self.path);
        self.retire();
    }

    /// The file as of its last checkpoint.
    pub(super) fn view(&self) -> Result<LmdbView, Damage> {
        let txn = self.env.clone().static_read_txn();
        Ok(LmdbView {
            txn: txn.map_err(|error| damage(&self.path, "reading", &error))?,
            map: self.map,
            path: self.path.clone(),
            _closing: Arc::clone(&self.closing),
        })
    }

    /// The bytes of the file that rows use, and those that new rows can use.
    pub(super) fn file_bytes(&self) -> Result<(u64, u64), Damage> {
        let measure = || {
            let stat = self.map.stat(&*self.env.read_txn()?)?;
            let pages = stat.branch_pages + stat.leaf_pages + stat.overflow_pages;
            let used = pages as u64 * u64::from(stat.page_size);
            Ok((used, self.env.real_disk_size()?.saturating_sub(used)))
        };
        measure().map_err(|error| damage(&self.path, "measuring", &error))
    }

    /// Writes changes and their log position in one synced transaction, but no key after `last`.
    pub(super) fn write(
        &self,
        changes: &Overlay,
        position: &PositionRow,
        last: Option<&[u8]>,
    ) -> Result<(), Damage> {
        let mut scratch = Vec::new();
        let is_wanted = |key: &[u8]| last.is_none_or(|last| key <= last);
        self.checkpoint(&mut |txn| {
            for (key, slot) in changes.iter().take_while(|(key, _)| is_wanted(key)) {
                match slot.value() {
                    Some(value) => {
                        self.map
                            .put(txn, key, with_checksum(key, value, &mut scratch))?
                    }
                    None => drop(self.map.delete(txn, key)?),
                }
            }
            let key = PositionRow::key(()).bytes();
            if is_wanted(&key) {
                let value = row::encode(position, Vec::new());
                self.map
                    .put(txn, &key, with_checksum(&key, &value, &mut scratch))?;
            }
            Ok(())
        })
    }

    /// Adds sorted rows after all others, in one synced transaction. They fill their pages.
    pub(super) fn append(&self, rows: &[Pair<'_>]) -> Result<(), Damage> {
        let mut scratch = Vec::new();
        self.checkpoint(&mut |txn| {
            rows.iter().try_for_each(|(key, value)| {
                let value = with_checksum(key, value, &mut scratch);
                self.map.put_with_flags(txn, PutFlags::APPEND, key, value)
            })
        })
    }

    /// Commits a checkpoint and extends the file to its stated length.
    fn checkpoint(&self, change: &mut dyn FnMut(&mut RwTxn<'_>) -> Changed) -> Result<(), Damage> {
        self.in_one_step(change)?;
        cut::lengthen(&self.path);
        Ok(())
    }

    /// Runs `change` in a transaction, and commits it unless it fails.
    fn in_one_step(&self, change: &mut dyn FnMut(&mut RwTxn<'_>) -> Changed) -> Result<(), Damage> {
        let mut run = || -> Changed {
            let mut txn = self.env.write_txn()?;
            change(&mut txn)?;
            txn.commit()
        };
        run().map_err(|error| damage(&self.path, "writing", &error))
    }
}

/// Appends a checksum of key and value to the value. LMDB has no checksums of its own.
fn with_checksum<'a>(key: &[u8], value: &[u8], scratch: &'a mut Vec<u8>) -> &'a [u8] {
    scratch.clear();
    scratch.extend_from_slice(value);
    scratch.extend_from_slice(&Crc32c::of_parts([key, value]).0.to_le_bytes());
    scratch
}

/// Verifies and strips a value's checksum.
fn verified<'a>(path: &Path, key: &[u8], stored: &'a [u8]) -> Result<&'a [u8], Damage> {
    let parts = stored.split_last_chunk();
    let right = parts
        .filter(|(value, crc)| Crc32c::of_parts([key, value]) == Crc32c(u32::from_le_bytes(**crc)));
    right.map(|(value, _)| value).ok_or_else(|| {
        Damage::Content(format!(
            "{}: the row at {} fails its checksum; restore the master's folder from a copy, \
             together with its log",
            path.display(),
            key.escape_ascii()
        ))
    })
}

/// Opens the file's database, creating it if needed.
fn open_map(env: &Env<WithoutTls>) -> Result<Map, heed::Error> {
    let txn = env.write_txn()?;
    let opened = env.create_databases_and_commit(txn, |opener, txn| {
        let map = opener.create_database::<Bytes, Bytes>(txn, None)?;
        Ok::<_, heed::Error>(CommitOrAbort::<_, ()>::Commit(map))
    })?;
    Ok(opened.unwrap_commit())
}

/// Asks the kernel to read a unit of the map in the background.
#[expect(unsafe_code, reason = "the standard library lacks madvise")]
fn request_unit(unit: usize) {
    let start = std::ptr::without_provenance_mut(unit * UNIT_BYTES);
    // SAFETY: this advice changes no memory, and fails harmlessly for addresses that are not mapped.
    unsafe { libc::madvise(start, UNIT_BYTES, libc::MADV_WILLNEED) };
}

impl LmdbView {
    /// The value of a key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<&[u8]>, Damage> {
        let stored = self.map.get(&self.txn, key);
        stored
            .map_err(|error| damage(&self.path, "reading", &error))?
            .map(|stored| verified(&self.path, key, stored))
            .transpose()
    }

    /// Iterates over a range, whose bounds must not be empty.
    pub(super) fn range(
        &self,
        range: &KeyRange,
        direction: Direction,
    ) -> Result<Pairs<'_>, Damage> {
        self.between(range.bounds(), direction)
    }

    /// Like [`LmdbView::range`], for any keys.
    pub(super) fn between(
        &self,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        direction: Direction,
    ) -> Result<Pairs<'_>, Damage> {
        let failed = |error: heed::Error| damage(&self.path, "reading", &error);
        Ok(match direction {
            Direction::Up => {
                let pairs = self.map.range(&self.txn, &bounds).map_err(failed)?;
                let mut ahead = ReadAhead::default();
                Box::new(pairs.map(move |pair| {
                    if let Ok((_, value)) = &pair {
                        ahead.advance(value.as_ptr().addr()).for_each(request_unit);
                    }
                    self.checked(pair)
                }))
            }
            Direction::Down => {
                let pairs = self.map.rev_range(&self.txn, &bounds).map_err(failed)?;
                Box::new(pairs.map(move |pair| self.checked(pair)))
            }
        })
    }

    fn checked<'a>(&self, pair: Result<Pair<'a>, heed::Error>) -> Result<Pair<'a>, Damage> {
        let (key, stored) = pair.map_err(|error| damage(&self.path, "reading", &error))?;
        Ok((key, verified(&self.path, key, stored)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::StdRng};
    use std::collections::BTreeMap;

    /// LMDB does not write trailing pages that one checkpoint both allocates and frees.
    #[test]
    fn a_file_that_lacks_only_free_pages_is_intact() {
        let folder = tempfile::tempdir().expect("a folder");
        let base = LmdbBase::open(folder.path(), 1 << 30).expect("opens");
        let mut random = StdRng::seed_from_u64(7);
        let mut rows: BTreeMap<[u8; 4], usize> = BTreeMap::new();
        let mut rounds = 0;
        while !cut::is_short(&base.path) {
            rounds += 1;
            assert!(rounds < 20_000, "one in 200 is short");
            let done = base.in_one_step(&mut |txn| {
                for _ in 0..random.random_range(1..300) {
                    let key = random.random_range(0..400u32).to_be_bytes();
                    if random.random_bool(0.5) {
                        let len = random.random_range(1..9000);
                        let value = vec![7; len];
                        let value = with_checksum(&key, &value, &mut Vec::new()).to_vec();
                        base.map.put(txn, &key, &value)?;
                        rows.insert(key, len);
                    } else {
                        base.map.delete(txn, &key)?;
                        rows.remove(&key);
                    }
                }
                Ok(())
            });
            done.expect("is written");
        }
        let path = base.path.clone();
        drop(base);
        let base = LmdbBase::open(folder.path(), 1 << 30).expect("nothing is missing");
        let view = base.view().expect("is read");
        for (key, len) in &rows {
            let value = view.get(key).expect("is whole").expect("is there");
            assert_eq!(value.len(), *len);
        }
        drop((view, base));
        cut::lengthen(&path);
        assert!(!cut::is_short(&path));
        let file = fs::File::options().write(true).open(&path);
        let file = file.expect("is there");
        let half = file.metadata().expect("is there").len() / 2;
        file.set_len(half).expect("is cut");
        let refused = LmdbBase::open(folder.path(), 1 << 30).err();
        let refused = refused.expect("half of it is missing").to_string();
        assert!(refused.contains("was cut"), "{refused}");
    }

    #[test]
    fn a_map_larger_than_the_address_space_is_reduced() {
        let folder = tempfile::tempdir().expect("a folder");
        let base = LmdbBase::open(folder.path(), 1 << 62).expect("opens");
        base.append(&[(b"key", b"value")]).expect("is written");
        drop(base);
        let base = LmdbBase::open(folder.path(), 1 << 30).expect("opens with another map");
        let view = base.view().expect("is read");
        assert_eq!(view.get(b"key"), Ok(Some(&b"value"[..])));
    }

    #[test]
    fn a_failed_meta_page_write_asks_for_a_restart() {
        let damage = damage(Path::new(FILE), "writing", &MdbError::Panic.into());
        assert!(matches!(damage, Damage::Disk(_)));
        let text = dfs_proto::error::FsError::from(damage).to_string();
        assert!(text.contains("restart the master"), "{text}");
        assert!(
            !text.contains("restore") && !text.contains("damaged"),
            "{text}"
        );
    }
}
