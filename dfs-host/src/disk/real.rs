//! The `Disk` implementation backed by a directory of the local file system.
//!
//! It continues short reads and writes, retries interrupted calls, and adds the path to errors. It
//! never retries a failed sync: the kernel reports the failure once and may have dropped the bytes.

use super::{Btrfs, Disk, DiskFile, DiskSpace, device, syscalls};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use parking_lot::Mutex;
use std::{
    fs::{self, File, OpenOptions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

/// A read of this size, or this close behind the last one, gains from the kernel's read-ahead.
const SEQUENTIAL_BYTES: u64 = 256 << 10;
/// The bytes after which a client turns to another replica.
const TURN_BYTES: u64 = 4 << 20;

/// btrfs frees an extent only with its last byte, so holes and truncations need small extents.
const BTRFS_EXTENT_BYTES: usize = 256 << 10;

/// The files below one directory of the machine.
pub struct RealDisk {
    root: PathBuf,
    volume: Option<u64>,
    btrfs: Option<Btrfs>,
    /// The files that may still be open; `None` after the release.
    open: Mutex<Option<Vec<Weak<RealFile>>>>,
}

impl RealDisk {
    /// Opens an existing directory as a disk.
    pub fn open(path: &Path) -> io::Result<Arc<dyn Disk>> {
        let root = fs::canonicalize(path).map_err(named("open", path))?;
        if !root.is_dir() {
            let why = io::Error::from(io::ErrorKind::NotADirectory);
            return Err(named("open", path)(why));
        }
        let btrfs = File::open(&root).ok().as_ref().and_then(Btrfs::of);
        let volume = volume_of(&root, btrfs);
        let open = Mutex::new(Some(Vec::new()));
        Ok(Arc::new(RealDisk {
            root,
            volume,
            btrfs,
            open,
        }))
    }

    /// Fails after the release, when the directory may be a bare mount point or another disk.
    fn path(&self, name: &str) -> io::Result<PathBuf> {
        let is_held = self.open.lock().is_some();
        is_held.then(|| self.root.join(name)).ok_or_else(released)
    }

    fn file(
        &self,
        name: &str,
        options: &OpenOptions,
        verb: &'static str,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.path(name)?;
        let file = Arc::new(RealFile {
            file: open_quietly(options, &path).map_err(named(verb, &path))?,
            path,
            is_btrfs: self.btrfs.is_some(),
            sync_failed: Mutex::new(false),
            reads: Mutex::default(),
        });
        let mut open = self.open.lock();
        let open = open.as_mut().ok_or_else(released)?;
        if open.len() == open.capacity() {
            open.retain(|file| file.strong_count() > 0);
            open.reserve(open.len());
        }
        open.push(Arc::downgrade(&file));
        Ok(file)
    }
}

/// Opens a file so that reads write no access time. Only its owner may ask for that.
fn open_quietly(options: &OpenOptions, path: &Path) -> io::Result<File> {
    match options.clone().custom_flags(libc::O_NOATIME).open(path) {
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => options.open(path),
        opened => opened,
    }
}

fn released() -> io::Error {
    io::Error::other("the disk is released")
}

/// Replaces each descriptor with one on which all I/O fails. Closing may block on a hung disk.
fn detach(files: Vec<Weak<RealFile>>) -> io::Result<()> {
    let inert = File::options()
        .read(true)
        .custom_flags(libc::O_PATH)
        .open("/")?;
    let mut open = files.iter().filter_map(Weak::upgrade);
    open.try_for_each(|one| syscalls::redirect(one.file.as_raw_fd(), &inert))
}

impl Disk for RealDisk {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        self.file(name, &options, "create")
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true);
        self.file(name, &options, "open")
    }

    fn open_to_lend(&self, name: &str) -> io::Result<File> {
        let file = open_quietly(File::options().read(true), &self.path(name)?)?;
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM)?;
        Ok(file)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let path = self.path(from)?;
        fs::rename(&path, self.path(to)?).map_err(named("rename", &path))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path(name)?;
        fs::remove_file(&path).map_err(named("remove", &path))
    }

    fn create_folder(&self, name: &str) -> io::Result<()> {
        let path = self.path(name)?;
        match fs::DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
            made => made.map_err(named("create folder", &path))?,
        }
        self.sync_folder("")
    }

    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        self.list_slowly(folder, &|| {})
    }

    fn list_slowly(&self, folder: &str, progress: &dyn Fn()) -> io::Result<Vec<String>> {
        let path = self.path(folder)?;
        let mut names = Vec::new();
        for entry in fs::read_dir(&path).map_err(named("list", &path))? {
            let entry = entry.map_err(named("list", &path))?;
            progress();
            if entry.file_type().map_err(named("list", &path))?.is_file() {
                // Skip names that are not UTF-8: no daemon creates them.
                names.extend(entry.file_name().into_string());
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn sync_folder(&self, folder: &str) -> io::Result<()> {
        let path = self.path(folder)?;
        let opened = File::open(&path).map_err(named("sync", &path))?;
        opened.sync_all().map_err(named("sync", &path))
    }

    fn space(&self) -> io::Result<DiskSpace> {
        syscalls::space(&self.root).map_err(named("measure", &self.root))
    }

    fn volume(&self) -> Option<u64> {
        self.volume
    }

    fn is_rotational(&self) -> bool {
        device::is_rotational(&self.root, self.btrfs)
    }

    fn overwrite_in_place(&self, name: &str) -> bool {
        let disable = || syscalls::disable_copy_on_write(&File::open(self.path(name)?)?);
        // The flag also ends the checksums by which btrfs chooses between its mirrors.
        self.btrfs
            .is_none_or(|btrfs| btrfs.devices == 1 && disable().unwrap_or(false))
    }

    fn release(&self) {
        let Some(files) = self.open.lock().take() else {
            return;
        };
        let root = self.root.display().to_string();
        let closing = std::thread::Builder::new().spawn(move || {
            if let Err(error) = detach(files) {
                tracing::warn!("cannot close the files of {root}: {error}; restart the daemon");
            }
        });
        if let Err(error) = closing {
            tracing::warn!("cannot release a disk: {error}; restart the daemon");
        }
    }
}

/// Combines the file system's number with the kernel's boot id, which the containers of a machine share.
fn volume_of(path: &Path, btrfs: Option<Btrfs>) -> Option<u64> {
    let device = fs::metadata(path).ok()?.dev();
    Some(crate::boot::id()? ^ btrfs.map_or(device, |btrfs| btrfs.id[0] ^ btrfs.id[1]))
}

/// Fills `into` from the page cache only. A miss starts the disk read, and fails with `WouldBlock`.
pub(crate) fn read_cached_at(file: &File, into: &mut [u8], offset: u64) -> io::Result<usize> {
    fill(into, offset, |rest, at| {
        match syscalls::read_nowait(file, rest, at)? {
            // Linux 5.9 and 5.10 also return 0 for a miss (readv(2), BUGS).
            0 if at < file.metadata()?.len() => Err(io::ErrorKind::WouldBlock.into()),
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            read => Ok(read),
        }
    })
}

struct RealFile {
    file: File,
    path: PathBuf,
    is_btrfs: bool,
    /// Whether a sync has failed. The kernel reports the failure once and lets the next sync
    /// succeed.
    sync_failed: Mutex<bool>,
    reads: Mutex<Reads>,
}

/// The pattern of a file's reads. Pure.
#[derive(Default)]
struct Reads {
    last: u64,
    /// The target of the last jump over another replica's turn.
    turn: Option<u64>,
    is_scattered: bool,
}

impl Reads {
    /// Records a read. Returns whether the reads are scattered, if that has changed.
    fn note(&mut self, offset: u64, len: u64) -> Option<bool> {
        let last = std::mem::replace(&mut self.last, offset);
        if offset.abs_diff(last) > TURN_BYTES {
            self.turn = Some(offset);
        }
        self.turn.take_if(|turn| offset > *turn + TURN_BYTES);
        let is_scattered = match len < SEQUENTIAL_BYTES {
            true => offset.wrapping_sub(last) > SEQUENTIAL_BYTES,
            false => self.turn.is_some(),
        };
        (offset != last && std::mem::replace(&mut self.is_scattered, is_scattered) != is_scattered)
            .then_some(is_scattered)
    }
}

impl RealFile {
    /// Turns read-ahead off for scattered reads, and for a stream of which this file serves only turns.
    fn advise(&self, offset: u64, len: usize) {
        let mut reads = self.reads.lock();
        if let Some(is_scattered) = reads.note(offset, len as u64) {
            let advice = match is_scattered {
                true => PosixFadviseAdvice::POSIX_FADV_RANDOM,
                false => PosixFadviseAdvice::POSIX_FADV_NORMAL,
            };
            // Without the advice, the read only costs more.
            let _ = posix_fadvise(&self.file, 0, 0, advice);
        }
    }
}

impl DiskFile for RealFile {
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        self.advise(offset, into.len());
        fill(into, offset, |rest, at| self.file.read_at(rest, at))
            .map_err(named("read", &self.path))
    }

    fn read_cached_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        self.advise(offset, into.len());
        // Only a blocking read may judge the file or the disk.
        read_cached_at(&self.file, into, offset).map_err(|_| io::ErrorKind::WouldBlock.into())
    }

    fn write_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        write_all(&self.file, parts, offset).map_err(named("write", &self.path))
    }

    fn sync(&self) -> io::Result<()> {
        let mut failed = self.sync_failed.lock();
        if *failed {
            let earlier = io::Error::other("an earlier sync of it failed");
            return Err(named("sync", &self.path)(earlier));
        }
        let synced = self.file.sync_data();
        *failed = synced.is_err();
        synced.map_err(named("sync", &self.path))
    }

    fn len(&self) -> io::Result<u64> {
        let metadata = self.file.metadata().map_err(named("measure", &self.path))?;
        Ok(metadata.len())
    }

    fn allocated(&self) -> Option<u64> {
        Some(self.file.metadata().ok()?.blocks() * 512)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len).map_err(named("cut", &self.path))
    }

    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        let end = offset + len;
        let reserved = match self.is_btrfs {
            true => (offset..end)
                .step_by(BTRFS_EXTENT_BYTES)
                .try_for_each(|at| {
                    syscalls::reserve(&self.file, at, (end - at).min(BTRFS_EXTENT_BYTES as u64))
                }),
            false => syscalls::reserve(&self.file, offset, len),
        };
        reserved.map_err(named("reserve", &self.path))
    }

    fn punch(&self, offset: u64, len: u64) -> io::Result<()> {
        syscalls::punch(&self.file, offset, len).map_err(named("punch", &self.path))
    }

    fn forget_cached(&self, offset: u64, len: u64) {
        syscalls::drop_cached(&self.file, offset, len);
    }
}

/// Calls `read` until the buffer is full or the file ends.
fn fill(
    into: &mut [u8],
    offset: u64,
    read: impl Fn(&mut [u8], u64) -> io::Result<usize>,
) -> io::Result<usize> {
    let mut done = 0;
    while done < into.len() {
        match read(&mut into[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(more) => done += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

fn write_all(file: &File, parts: &[&[u8]], mut offset: u64) -> io::Result<()> {
    let mut rest: Vec<&[u8]> = parts.iter().copied().filter(|p| !p.is_empty()).collect();
    let mut first = 0;
    while first < rest.len() {
        let mut written = match syscalls::write_vectored(file, &rest[first..], offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => written,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        offset += written as u64;
        while first < rest.len() && written >= rest[first].len() {
            written -= rest[first].len();
            first += 1;
        }
        if written > 0 {
            rest[first] = &rest[first][written..];
        }
    }
    Ok(())
}

/// An I/O error with the operation and the path.
#[derive(Debug, thiserror::Error)]
#[error("cannot {verb} {}: {source}", .path.display())]
struct Named {
    verb: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// Adds the path to an error. Preserves the kind, by which callers distinguish a full disk from a
/// failed one. An exhausted quota counts as a full disk.
fn named(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    let path = path.to_owned();
    move |source| {
        let kind = match source.kind() {
            io::ErrorKind::QuotaExceeded => io::ErrorKind::StorageFull,
            other => other,
        };
        io::Error::new(kind, Named { verb, path, source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_ahead_is_off_for_turns_and_on_for_a_whole_stream() {
        let changes = |mibs: &[u64]| {
            let mut reads = Reads::default();
            let mut note = |mib: &u64| reads.note(mib << 20, 1 << 20).map(|off| (*mib, off));
            Vec::from_iter(mibs.iter().filter_map(&mut note))
        };
        assert_eq!(changes(&[0, 2, 1, 3, 4, 5, 6]), []);
        assert_eq!(changes(&[0, 1, 2, 3, 12, 13, 14, 15, 24, 25]), [(12, true)]);
        assert_eq!(changes(&[8, 9, 10, 11, 12, 13]), [(8, true), (13, false)]);
    }

    #[test]
    fn an_exhausted_quota_is_a_full_disk() {
        let error = named("write", Path::new("f"))(io::Error::from_raw_os_error(libc::EDQUOT));
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn a_cached_read_is_never_short() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let disk = RealDisk::open(folder.path()).expect("is there");
        let file = disk.create("f").expect("creates");
        file.write_at(&[b"abc"], 0).expect("writes");
        let error = file.read_cached_at(&mut [0; 4], 0).expect_err("is short");
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    }
}
