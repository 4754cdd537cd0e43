//! The disk cache of block data. One thread does its I/O, and any failure or delay is a miss.
//!
//! A cluster that returns to an image of its disks or memory repeats block ids, offsets, inode ids and
//! data versions with other bytes. It does not repeat the nanosecond of a change. A tag therefore
//! covers the file's ctime, and also the extent's position, because a gather moves bytes without a change.
//!
//! Each extent has a file `FILESYSTEM/BLOCK-TAG`. Whole files are evicted by their last use.

mod folder;

use super::Run;
use crate::link::Master;
use bytes::Bytes;
use dfs_proto::{
    attr::Attr,
    extent::Extent,
    id::{BlockId, FilesystemId},
    mount::DiskCacheReport,
};
use folder::Folder;
use std::{
    io,
    num::NonZeroU64,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc::{self, Receiver, RecvTimeoutError, SyncSender},
    },
    time::Duration,
};
use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, timeout},
};

/// The most jobs, and the most bytes, that wait for the disk.
const JOBS_MAX: usize = 4096;
const UNWRITTEN_BYTES_MAX: usize = 32 << 20;

/// A slower read is a miss, and so are all until the disk has completed it.
const READ_MAX: Duration = Duration::from_secs(2);

/// The pause after a failure to open the folder.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after which an idle cache removes its old files, and those that no longer fit.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

type Job = Box<dyn FnOnce(&mut Folder) -> io::Result<()> + Send>;

/// A block with its tag, and the lease's stamp at the start of the fetch.
#[derive(Clone, Copy)]
pub(crate) struct Key(BlockId, Tag, u64);

/// The handle of the cache. Its drop ends the thread.
pub(crate) struct DiskCache {
    master: Arc<Master>,
    jobs: SyncSender<Job>,
    unwritten: Arc<Semaphore>,
    is_stuck: Arc<AtomicBool>,
    report: Arc<parking_lot::Mutex<DiskCacheReport>>,
}

impl DiskCache {
    pub(crate) fn start(master: Arc<Master>, parent: &Path, bytes_max: u64) -> DiskCache {
        let ((jobs, queue), is_stuck) =
            (mpsc::sync_channel(JOBS_MAX), Arc::<AtomicBool>::default());
        let path = parent.join(
            master
                .filesystem()
                .get()
                .map(ToString::to_string)
                .unwrap_or_default(),
        );
        // The folder opens at the first read, because a predecessor may still hold its lock.
        let failure = folder::check(&path).err().map(|error| error.to_string());
        match &failure {
            Some(error) => tracing::warn!("reads bypass the disk cache {path:?} for now: {error}"),
            None => tracing::info!(?path, bytes_max, "the disk cache is on"),
        }
        let report = Arc::new(parking_lot::Mutex::new(DiskCacheReport {
            folder: path.to_string_lossy().into_owned(),
            bytes_max,
            failure,
        }));
        let (flag, shared) = (is_stuck.clone(), report.clone());
        let thread = std::thread::Builder::new().name("disk-cache".to_owned());
        if let Err(error) = thread.spawn(move || work(&path, &shared, &queue, &flag)) {
            tracing::warn!("the disk cache is off: {error}");
        }
        DiskCache {
            master,
            jobs,
            unwritten: Arc::new(Semaphore::new(UNWRITTEN_BYTES_MAX)),
            is_stuck,
            report,
        }
    }

    pub(crate) fn report(&self) -> DiskCacheReport {
        self.report.lock().clone()
    }

    /// Returns the key for one fetch. A new session or leader voids it, because a restore brings one.
    pub(crate) fn key(&self, block: BlockId, tag: Tag) -> Key {
        Key(block, tag, self.master.lease.stamp())
    }

    pub(crate) async fn get(
        &self,
        Key(block, tag, _): Key,
        (start, end): (u32, u32),
    ) -> Option<Run> {
        let (reply, replied) = oneshot::channel();
        if self.is_stuck.load(Relaxed) {
            return None;
        }
        self.submit(move |folder| {
            folder
                .read((block.0, tag.hash.get()), start, end)
                .map(|bytes| _ = reply.send(bytes))
        });
        let Ok(bytes) = timeout(READ_MAX, replied).await else {
            self.is_stuck.store(true, Relaxed);
            // The end of any job clears the flag.
            self.submit(|_| Ok(()));
            return None;
        };
        // The allocator would not reuse the memory of the network's runs for those of another thread.
        Run::of(start, Bytes::copy_from_slice(&bytes.ok()??))
    }

    /// Stores the part of a run that the key's tag names.
    pub(crate) fn put(&self, Key(block, tag, stamp): Key, run: &Run) {
        let (start, end) = (run.start.max(tag.range.0), run.end.min(tag.range.1));
        let (block, bytes) = ((block.0, tag.hash.get()), run.slice(start, end));
        if self.master.lease.keeps(stamp)
            && let Ok(count) = u32::try_from(bytes.len())
            && let Ok(room) = self.unwritten.clone().try_acquire_many_owned(count)
        {
            self.submit(move |folder| folder.write(block, start, &bytes).map(|()| drop(room)));
        }
    }

    /// Removes all files.
    pub(crate) fn erase(&self) {
        self.submit(|folder| folder.shrink_to(0));
    }

    fn submit(&self, job: impl FnOnce(&mut Folder) -> io::Result<()> + Send + 'static) {
        // A dropped read is a miss.
        let _ = self.jobs.try_send(Box::new(job));
    }
}

/// Removes a file system's files from the disk cache in `parent`, unless a client is using them. Blocks.
pub fn erase_disk_cache(parent: &Path, filesystem: FilesystemId) -> io::Result<()> {
    let path = parent.join(filesystem.to_string());
    match path.exists() {
        true => Folder::open(&path, 0).map(drop),
        false => Ok(()),
    }
}

/// Runs the jobs. Opens the folder at the first one, and again after an error.
fn work(
    path: &Path,
    report: &parking_lot::Mutex<DiskCacheReport>,
    jobs: &Receiver<Job>,
    is_stuck: &AtomicBool,
) {
    let bytes_max = report.lock().bytes_max;
    let (mut folder, mut retry_at, mut logged) = (None, Instant::now(), None);
    loop {
        let job: Job = match jobs.recv_timeout(SWEEP_INTERVAL) {
            Ok(job) => job,
            Err(RecvTimeoutError::Timeout) => Box::new(|folder| folder.shrink_to(folder.room()?)),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let began = Instant::now();
        if began >= retry_at {
            let opened = folder
                .take()
                .map_or_else(|| Folder::open(path, bytes_max), Ok);
            match opened.and_then(|mut open| job(&mut open).map(|()| open)) {
                Ok(open) => (folder, report.lock().failure) = (Some(open), None),
                Err(error) => {
                    report.lock().failure = Some(error.to_string());
                    retry_at = Instant::now() + RETRY_INTERVAL.max(began.elapsed() * 10);
                    if logged.replace(error.kind()) != Some(error.kind()) {
                        tracing::warn!("reads bypass the disk cache {path:?} for now: {error}");
                    }
                }
            }
        }
        is_stuck.store(false, Relaxed);
    }
}

/// The name of an extent of one version of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tag {
    /// Covers the version, and the distance between the extent's offsets in file and block.
    pub(crate) hash: NonZeroU64,
    /// The extent's range in its block. Other bytes of the block may differ in another history.
    pub(super) range: (u32, u32),
}

impl Tag {
    /// The tag of an extent of the version `attr`. All parts of the extent have the same hash.
    pub(super) fn of(attr: &Attr, extent: &Extent) -> Tag {
        let words = [
            attr.inode.0,
            attr.data_version,
            attr.ctime.seconds.cast_unsigned(),
            attr.ctime.nanos.into(),
            extent.file_offset.wrapping_sub(extent.block_offset.into()),
        ];
        let hash = words.into_iter().fold(0, |hash, word| mix(hash ^ word));
        Tag {
            hash: NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN),
            range: (extent.block_offset, extent.block_end()),
        }
    }
}

/// The finalizer of `SplitMix64`. Tags outlive a build, and the standard hasher may change.
fn mix(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}
