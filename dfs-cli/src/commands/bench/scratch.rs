//! The benchmark's file operations in its own folder, bounded by time and by free space.

use nix::{
    fcntl::{PosixFadviseAdvice, posix_fadvise},
    sys::statvfs::statvfs,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{
    fs::{self, File},
    io::{self, Read, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Size of one access to the large file.
const MIB: usize = 1 << 20;
/// Size of a small file, and of a synced write.
const SMALL_BYTES: usize = 4096;
/// Maximum size of the large file: many times a mount's cache.
const LARGE_MIB_MAX: u64 = 4096;
/// The large file is synced at this interval, so that the last sync cannot take minutes.
const SYNC_INTERVAL_MIB: u64 = 256;
/// Maximum files or synced writes of one workload, which bounds the time of the cleanup.
const FILES_MAX: u64 = 50_000;

/// The operations that a workload completed, at least one, and their total duration.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) count: u64,
    pub(super) took: Duration,
}

/// The folder under test. Each count starts as a limit, and then follows the existing files.
pub(super) struct Scratch {
    folder: PathBuf,
    /// The time for one workload.
    time: Duration,
    stop: CancellationToken,
    /// Random bytes, which no layer can compress.
    data: Vec<u8>,
    large_mib: u64,
    small_files: u64,
    empty_files: u64,
}

impl Scratch {
    /// Plans to use a quarter of the free space for the large file, and less for all the rest.
    pub(super) fn new(
        folder: &Path,
        time: Duration,
        stop: CancellationToken,
    ) -> io::Result<Scratch> {
        // If the master is slow, a mount repeats its last answer, and has none for the new folder.
        let space = statvfs(folder.parent().unwrap_or(folder))?;
        let free = space
            .blocks_available()
            .saturating_mul(space.fragment_size());
        // Some file systems do not count inodes.
        let inodes = if space.files() == 0 {
            u64::MAX
        } else {
            space.files_available()
        };
        let large_mib = LARGE_MIB_MAX.min(free / 4 / MIB as u64);
        let files = FILES_MAX
            .min(inodes / 4)
            .min(free / 16 / SMALL_BYTES as u64);
        if large_mib == 0 || files == 0 {
            let why = "less than 4 MiB or 4 inodes are free; make room, or name another directory";
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        let mut data = vec![0; MIB];
        StdRng::seed_from_u64(free).fill(&mut data[..]);
        let folder = folder.to_owned();
        Ok(Scratch {
            folder,
            time,
            stop,
            data,
            large_mib,
            small_files: files,
            empty_files: files,
        })
    }

    pub(super) fn write_large(&mut self) -> io::Result<Sample> {
        let mut file = File::create_new(self.path("large", 0))?;
        let started = Instant::now();
        let Sample { count, .. } = self.repeat(self.large_mib, |n| {
            if n > 0 && n.is_multiple_of(SYNC_INTERVAL_MIB) {
                file.sync_all()?;
            }
            file.write_all(&self.data)
        })?;
        file.sync_all()?;
        self.large_mib = count;
        Ok(Sample {
            count,
            took: started.elapsed(),
        })
    }

    pub(super) fn read_large(&mut self) -> io::Result<Sample> {
        let mut file = open_evicted(&self.path("large", 0))?;
        let mut buffer = vec![0; MIB];
        self.repeat(self.large_mib, |_| file.read_exact(&mut buffer))
    }

    /// Overwrites random pages of the large file, as a database does.
    pub(super) fn fsync(&mut self) -> io::Result<Sample> {
        let file = File::options().write(true).open(self.path("large", 0))?;
        let pages = self.large_mib * (MIB / SMALL_BYTES) as u64;
        let mut random = StdRng::seed_from_u64(pages);
        // In dfs an overwrite takes new space, as a small file does.
        self.repeat(self.small_files, |_| {
            let offset = random.random_range(0..pages) * SMALL_BYTES as u64;
            file.write_all_at(&self.data[..SMALL_BYTES], offset)?;
            file.sync_all()
        })
    }

    pub(super) fn write_small(&mut self) -> io::Result<Sample> {
        let sample = self.repeat(self.small_files, |n| {
            let mut file = File::create_new(self.path("small", n))?;
            file.write_all(&self.data[..SMALL_BYTES])?;
            // Dropping the file would hide an error of the flush.
            Ok(nix::unistd::close(file)?)
        })?;
        self.small_files = sample.count;
        Ok(sample)
    }

    pub(super) fn read_small(&mut self) -> io::Result<Sample> {
        let mut buffer = [0; SMALL_BYTES];
        self.repeat(self.small_files, |n| {
            open_evicted(&self.path("small", n))?.read_exact(&mut buffer)
        })
    }

    pub(super) fn create(&mut self) -> io::Result<Sample> {
        let create = |n| File::create_new(self.path("empty", n)).map(drop);
        let sample = self.repeat(self.empty_files, create)?;
        self.empty_files = sample.count;
        Ok(sample)
    }

    pub(super) fn rename(&mut self) -> io::Result<Sample> {
        let rename = |n| fs::rename(self.path("empty", n), self.path("renamed", n));
        let sample = self.repeat(self.empty_files, rename)?;
        self.empty_files = sample.count;
        Ok(sample)
    }

    pub(super) fn delete(&mut self) -> io::Result<Sample> {
        self.repeat(self.empty_files, |n| {
            fs::remove_file(self.path("renamed", n))
        })
    }

    fn path(&self, kind: &str, number: u64) -> PathBuf {
        self.folder.join(format!("{kind}-{number}"))
    }

    /// Repeats an operation until the limit or the end of the workload's time.
    fn repeat(
        &self,
        limit: u64,
        mut operation: impl FnMut(u64) -> io::Result<()>,
    ) -> io::Result<Sample> {
        let started = Instant::now();
        let mut count = 0;
        while !self.stop.is_cancelled() {
            operation(count)?;
            count += 1;
            let took = started.elapsed();
            if count >= limit || took >= self.time {
                return Ok(Sample { count, took });
            }
        }
        Err(io::ErrorKind::Interrupted.into())
    }
}

/// Opens a file, and evicts its clean pages from this machine's page cache.
fn open_evicted(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    Ok(file)
}
