//! Tracks one data directory: its I/O threads, space accounting and health.
//!
//! A drive that fails a read, write or sync, or disappears, stays out of service, and closes its files.
//! The kernel may have dropped unwritten pages, so a retry could falsely succeed. A repaired disk
//! returns as a new drive.

use super::{
    load::Load,
    sealed_list::SealedList,
    speed::{self, Burst, Speed},
    threads::DiskThreads,
};
use crate::{
    marker::{self, MarkerError},
    settings::Reserve,
};
use dfs_host::{
    disk::{self, Disk, DiskSpace, PROBE, is_scarce},
    folder::FolderLock,
};
use dfs_proto::{id::DiskId, minion::DrainObstacle};
use parking_lot::Mutex;
use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// The folder with the block files.
pub(crate) const BLOCKS: &str = "blocks";

/// The file that exists while the drive is being emptied.
pub(crate) const DRAINING: &str = "draining";

/// The file whose word `fast` or `slow` overrides the kernel's class of the disk.
const CLASS: &str = "class";

/// The size of the file that measures a crawling disk, which gets no other writes.
const PROBE_BYTES: u32 = 1 << 20;

/// A trial for the page or the metrics wakes a slow disk at this interval. Only a request reveals a
/// hanging device, and each request spins it up.
const WAKE_INTERVAL: Duration = Duration::from_secs(3600);

/// The time that such a trial allows for the spin-up, which takes up to 25 s on large disks.
const SPIN_UP: Duration = Duration::from_secs(30);

/// Free bytes required beyond the reserve to accept a new block.
const NEW_BLOCK_BYTES: u64 = 4 << 20;

/// A data directory in use.
pub(crate) struct Drive {
    /// Its id, from its marker.
    pub(crate) id: DiskId,
    /// The path, for display.
    pub(crate) path: String,
    /// Access to the directory's files.
    pub(crate) disk: Arc<dyn Disk>,
    /// The thread pool for blocking I/O.
    pub(crate) threads: DiskThreads,
    pub(super) burst: Burst,
    /// Its use by programs, and its background work.
    pub(crate) load: Load,
    pub(super) speed: Speed,
    pub(super) sealed: Mutex<SealedList>,
    /// Its claim to the next block, among equally suited disks.
    pub(super) credit: AtomicI64,
    /// The milliseconds by which its scrub is behind schedule.
    pub(crate) scrub_late_ms: AtomicU64,
    /// The start of its last complete scrub, or 0.
    pub(crate) scrubbed_unix_s: AtomicU64,
    is_rotational: bool,
    is_fast: AtomicBool,
    is_starting: AtomicBool,
    /// Counts the steps of its start.
    started: AtomicU64,
    crawls: AtomicBool,
    /// The earliest time of the next probe. It is held during one.
    probing: Mutex<Instant>,
    /// Held during a trial write, so that a hang blocks only one thread. It has the start of the last one.
    trial: Arc<tokio::sync::Mutex<Instant>>,
    /// The time from which the running trial counts as a waiting write.
    trying: Mutex<Option<Instant>>,
    /// The start of each running write and sync of a block.
    writing: Mutex<Vec<Instant>>,
    /// Total size of the block files.
    used: AtomicU64,
    /// The number of blocks.
    blocks: AtomicU64,
    reserve: u64,
    tenure: Arc<Tenure>,
    drains: AtomicBool,
    /// Held while its marker is rewritten.
    pub(crate) marking: Mutex<()>,
    /// The reason why its drain waits.
    pub(crate) obstacle: Mutex<Option<DrainObstacle>>,
    space: Mutex<DiskSpace>,
    gone: AtomicU64,
    marked: AtomicBool,
    watched: Mutex<Watchdog>,
}

/// The minion's hold on a directory, which ends once.
struct Tenure {
    path: String,
    disk: Arc<dyn Disk>,
    lock: Mutex<Option<FolderLock>>,
    ended: OnceLock<String>,
}

impl Tenure {
    /// Returns whether this call has ended it.
    fn end(&self, why: &str) -> bool {
        let is_first = self.ended.set(why.to_owned()).is_ok();
        self.disk.release();
        self.lock.lock().take();
        is_first
    }

    fn fail(&self, why: &str) {
        if self.end(why) {
            tracing::error!(
                disk = self.path,
                "disk out of service: {why}; its replicas are lost and will be re-replicated. \
                 Repair or replace the disk, and run `dfs disk add`; or run `dfs disk remove`"
            );
        }
    }
}

/// Watchdog state for the drive's threads.
struct Watchdog {
    /// Jobs completed at the last check.
    ended: u64,
    /// Consecutive checks without progress, at least a second apart.
    silent: u32,
    at: Instant,
}

/// Seconds without progress after which a drive counts as failed. Slow disks stall for a few
/// seconds.
const SILENT_MAX: u32 = 60;

impl Watchdog {
    /// Records the completed job count and returns whether the drive has stalled too long. Pure.
    fn is_silent(&mut self, ended: u64, now: Instant) -> bool {
        if ended != self.ended {
            (self.ended, self.silent, self.at) = (ended, 0, now);
        } else if now.saturating_duration_since(self.at) >= Duration::from_secs(1) {
            // Count checks rather than elapsed time, because this process may itself have been
            // paused.
            (self.silent, self.at) = (self.silent + 1, now);
        }
        self.silent >= SILENT_MAX
    }
}

impl Drive {
    /// Creates the drive and starts its threads.
    pub(crate) fn new(
        id: DiskId,
        path: String,
        disk: Arc<dyn Disk>,
        threads: usize,
        reserve: Option<Reserve>,
    ) -> io::Result<Drive> {
        let space = disk.space()?;
        let tenure = Arc::new(Tenure {
            path: path.clone(),
            disk: Arc::clone(&disk),
            lock: Mutex::default(),
            ended: OnceLock::new(),
        });
        let panicked = {
            let tenure = Arc::clone(&tenure);
            move || tenure.fail("an I/O thread panicked")
        };
        let drains = AtomicBool::new(disk.open(DRAINING).is_ok());
        let threads = DiskThreads::start("disk", threads, panicked)?;
        let is_rotational = disk.is_rotational();
        Ok(Drive {
            load: Load::new(),
            speed: Speed::default(),
            sealed: Mutex::new(SealedList::new(id, Arc::clone(&disk))),
            credit: AtomicI64::new(0),
            scrub_late_ms: AtomicU64::new(0),
            scrubbed_unix_s: AtomicU64::new(0),
            is_rotational,
            is_fast: AtomicBool::new(stated_fast(&*disk).unwrap_or(!is_rotational)),
            is_starting: AtomicBool::new(false),
            started: AtomicU64::new(0),
            crawls: AtomicBool::new(false),
            probing: Mutex::new(Instant::now()),
            trial: Arc::new(tokio::sync::Mutex::new(Instant::now())),
            trying: Mutex::default(),
            id,
            path,
            disk,
            threads,
            burst: Burst::new(),
            writing: Mutex::default(),
            used: AtomicU64::new(0),
            blocks: AtomicU64::new(0),
            reserve: reserve.map_or((space.total / 50).clamp(16 << 20, 1 << 30), |set| {
                set.of(space.total)
            }),
            tenure,
            drains,
            marking: Mutex::default(),
            obstacle: Mutex::default(),
            space: Mutex::new(space),
            gone: AtomicU64::new(0),
            marked: AtomicBool::new(false),
            watched: Mutex::new(Watchdog {
                ended: 0,
                silent: 0,
                at: Instant::now(),
            }),
        })
    }

    /// Whether its marker is written.
    pub(crate) fn is_marked(&self) -> bool {
        self.marked.load(Ordering::Relaxed)
    }

    /// Notes that its marker is written.
    pub(crate) fn set_marked(&self) {
        self.marked.store(true, Ordering::Relaxed);
    }

    /// Holds the directory's lock while the drive is in service, or drops it.
    pub(crate) fn hold(&self, lock: Option<FolderLock>) {
        let mut held = self.tenure.lock.lock();
        *held = lock.filter(|_| self.failed().is_none());
    }

    /// Takes the drive out of service after a fault.
    pub(crate) fn fail(&self, why: &str) {
        self.tenure.fail(why);
    }

    /// Takes the drive out of service on request.
    pub(super) fn retire(&self) {
        self.tenure.end("it was removed");
        self.threads.abandon();
    }

    /// Why it is out of service, if it is.
    pub(crate) fn failed(&self) -> Option<&str> {
        self.tenure.ended.get().map(String::as_str)
    }

    /// Whether it is in service, and is being emptied.
    pub(crate) fn drains(&self) -> bool {
        self.drains.load(Ordering::Relaxed) && self.failed().is_none()
    }

    /// Begins or ends a drain, durably. Blocking.
    pub(crate) fn set_draining(&self, drains: bool) -> io::Result<()> {
        disk::remove_if_there(&*self.disk, DRAINING)?;
        if drains {
            self.disk.create(DRAINING)?;
        }
        self.disk.sync_folder("")?;
        self.drains.store(drains, Ordering::Relaxed);
        *self.obstacle.lock() = None;
        Ok(())
    }

    /// Whether its class is fast.
    pub(crate) fn is_fast(&self) -> bool {
        self.is_fast.load(Ordering::Relaxed)
    }

    /// Whether it is in service, and its blocks are still being found.
    pub(crate) fn is_starting(&self) -> bool {
        self.is_starting.load(Ordering::Acquire) && self.failed().is_none()
    }

    /// Records that its start advances.
    pub(super) fn note_start_step(&self) {
        self.started.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn set_starting(&self, is_starting: bool) {
        self.is_starting.store(is_starting, Ordering::Release);
    }

    /// Whether it is far slower than the other disks of its class.
    pub(crate) fn crawls(&self) -> bool {
        self.crawls.load(Ordering::Relaxed) && self.failed().is_none()
    }

    pub(super) fn set_crawling(&self, crawls: bool) {
        match (self.crawls.swap(crawls, Ordering::Relaxed), crawls) {
            (false, true) => tracing::info!(
                disk = self.path,
                "a disk is far slower than the others, and gets no new blocks"
            ),
            (true, false) => tracing::info!(disk = self.path, "a slow disk gets new blocks again"),
            _ => {}
        }
    }

    /// Measures a crawling disk, for at most a tenth of its time. Blocking.
    pub(crate) fn probe(&self) {
        let began = Instant::now();
        let Some(mut next) = self
            .probing
            .try_lock()
            .filter(|next| self.crawls() && **next <= began)
        else {
            return;
        };
        let (mut bytes, units) = (vec![0x5a; PROBE_BYTES as usize], speed::units(PROBE_BYTES));
        let mut once = || {
            disk::remove_if_there(&*self.disk, PROBE)?;
            let file = self.disk.create(PROBE)?;
            self.speed.timed(2 * units, || {
                file.write_at(&[&bytes], 0)?;
                file.sync()?;
                file.forget_cached(0, PROBE_BYTES.into());
                file.read_at(&mut bytes, 0)
            })?;
            self.disk.remove(PROBE)
        };
        // A disk that fails the probe stays out of the choice.
        for _ in 0..speed::WINDOW_UNITS / units {
            if once().is_err() || began.elapsed() > Duration::from_secs(1) {
                break;
            }
        }
        *next = began + began.elapsed().min(Duration::from_secs(6)) * 10;
    }

    /// Returns once a synced write has ended, if the drive serves. It does not count for the speed,
    /// because it may include a spin-up. A slow disk gets the write only if the caller `wakes` it, or
    /// once in [`WAKE_INTERVAL`].
    pub(crate) async fn try_write(self: Arc<Self>, wakes: bool) {
        if self.failed().is_some() || self.is_starting() {
            return;
        }
        if wakes && let Some(since) = &mut *self.trying.lock() {
            // The caller awaits a verdict, so it cannot allow for an earlier trial's spin-up.
            *since = Instant::now().min(*since);
        }
        let mut turn = Arc::clone(&self.trial).lock_owned().await;
        let (drive, began) = (Arc::clone(&self), Instant::now());
        let (writes, since) = match wakes || self.is_fast() {
            true => (true, began),
            false if began >= *turn + WAKE_INTERVAL => (true, began + SPIN_UP),
            false => (false, began),
        };
        if writes {
            *turn = began;
        }
        *self.trying.lock() = Some(since);
        self.threads.resume(move || {
            let (_turn, _probing) = (turn, drive.probing.lock());
            // The heartbeat reports a full or missing disk.
            let _ = match writes {
                true => disk::try_write(&*drive.disk),
                // Removing a missing name waits for a frozen file system, but sends the disk no request.
                false => disk::remove_if_there(&*drive.disk, PROBE),
            };
            *drive.trying.lock() = None;
        });
        drop(self.trial.lock().await);
    }

    /// The bytes that all writers sync in one round, and so a copy beside them.
    pub(crate) fn burst_bytes(&self) -> u32 {
        let streams = u32::try_from(self.load.streams()).unwrap_or(1);
        self.burst.bytes().saturating_mul(streams.max(1))
    }

    /// Runs a write or a sync of so many units, for its speed and for [`Drive::longest_write`].
    pub(super) fn timed<T>(&self, units: u32, write: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        self.writing.lock().push(began);
        let written = self.speed.timed(units, write);
        self.writing.lock().retain(|one| *one != began);
        written
    }

    /// The age of the oldest running write or sync, unless the drive is out of service.
    pub(crate) fn longest_write(&self) -> Option<Duration> {
        let trial = self.trying.lock().as_ref().map(Instant::elapsed);
        let oldest = self.writing.lock().first().map(Instant::elapsed).max(trial);
        oldest.filter(|_| self.failed().is_none())
    }

    /// Takes a hung drive out of service. Called at each heartbeat, which also queues a job. A hung
    /// drive would stall requests and attract new blocks with its stale free space.
    pub(crate) fn watch(&self) {
        // The cache can answer the heartbeat's job while the start hangs.
        let ended = match self.is_starting() {
            true => self.started.load(Ordering::Relaxed),
            false => self.threads.ended(),
        };
        if self.watched.lock().is_silent(ended, Instant::now()) {
            self.fail("it does not answer");
        }
    }

    /// Verifies the disk's identity and refreshes its free space. Blocking.
    pub(crate) fn measure(&self) {
        if self.failed().is_some() {
            return;
        }
        if let Err(why) = self.is_there() {
            return self.fail(&why);
        }
        let is_fast = stated_fast(&*self.disk).unwrap_or(!self.is_rotational);
        self.is_fast.store(is_fast, Ordering::Relaxed);
        match self.disk.space() {
            Ok(space) => {
                *self.space.lock() = space;
                self.gone.store(0, Ordering::Relaxed);
            }
            Err(error) if is_scarce(&error) => {}
            Err(error) => self.fail(&format!("its free space cannot be read: {error}")),
        }
    }

    /// Checks the marker. An unmounted or removed disk leaves an empty directory, which open files
    /// do not reveal.
    fn is_there(&self) -> Result<(), String> {
        if !self.is_marked() {
            return Ok(());
        }
        let seen = match marker::look(&self.path, &*self.disk, false) {
            Err(MarkerError::Unreadable { why, .. }) if is_scarce(&why) => return Ok(()),
            seen => seen.map_err(|error| error.to_string())?,
        };
        match seen.marker {
            Some(marker) if marker.disk == self.id => Ok(()),
            Some(marker) => Err(format!("another disk is in its place: {}", marker.disk)),
            None => Err("its marker is gone: it was unmounted, or pulled out".to_owned()),
        }
    }

    /// Returns the total size and the number of the block files.
    pub(crate) fn held(&self) -> (u64, u64) {
        let used = self.used.load(Ordering::Relaxed);
        (used, self.blocks.load(Ordering::Relaxed))
    }

    /// Accounts for a file whose size changed from `before` to `after`.
    pub(crate) fn recount(&self, before: u64, after: u64) {
        self.used
            .fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Accounts for an added or removed block.
    pub(crate) fn count_block(&self, came: bool) {
        let one = if came { 1 } else { u64::MAX };
        self.blocks.fetch_add(one, Ordering::Relaxed);
    }

    /// Accounts for space consumed since the last `measure`.
    pub(crate) fn taken(&self, bytes: u64) {
        self.gone.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records ENOSPC. The drive counts as full until `measure` finds free space.
    pub(crate) fn note_full(&self) {
        self.gone.store(u64::MAX / 2, Ordering::Relaxed);
    }

    /// Returns the total bytes and the bytes available for blocks.
    pub(crate) fn room(&self) -> (u64, u64) {
        let space = *self.space.lock();
        let gone = self.gone.load(Ordering::Relaxed);
        let free = space.free.saturating_sub(gone).saturating_sub(self.reserve);
        (space.total, free)
    }

    /// The part of its file system that is not available for blocks, in percent.
    pub(crate) fn percent_used(&self) -> u64 {
        let (total, free) = self.room();
        total.saturating_sub(free) / (total / 100).max(1)
    }

    /// Whether a replacement file of `bytes` fits next to the original. It may temporarily use half
    /// of the reserve, which open blocks also need.
    pub(crate) fn has_room_beside(&self, bytes: u64) -> bool {
        let gone = self.gone.load(Ordering::Relaxed);
        let free = self.space.lock().free.saturating_sub(gone);
        self.failed().is_none()
            && !self.drains()
            && !self.crawls()
            && free >= bytes + self.reserve / 2
    }

    /// Whether the drive accepts new blocks.
    pub(crate) fn takes_new(&self) -> bool {
        self.failed().is_none()
            && !self.drains()
            && !self.is_starting()
            && self.room().1 >= NEW_BLOCK_BYTES
    }
}

/// The class that the administrator has given a disk, if any. Blocking.
fn stated_fast(disk: &dyn Disk) -> Option<bool> {
    let mut bytes = [0; 16];
    let got = disk.open(CLASS).ok()?.read_at(&mut bytes, 0).ok()?;
    let word = String::from_utf8_lossy(&bytes[..got]).to_lowercase();
    match word.trim_start_matches('\u{feff}').trim() {
        "fast" => Some(true),
        "slow" => Some(false),
        _ => None,
    }
}

/// Whether an error only means that space or quota is exhausted.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_without_progress_for_a_minute_counts_as_hung() {
        let mut now = Instant::now();
        let mut watched = Watchdog {
            ended: 0,
            silent: 0,
            at: now,
        };
        for ended in [1, 2] {
            assert!(!watched.is_silent(ended, now), "a job completed");
            // A suspend counts as one check, and so do many heartbeats within a second.
            now += Duration::from_secs(600);
            for _ in 1..SILENT_MAX {
                assert!((0..100).all(|_| !watched.is_silent(ended, now)));
                now += Duration::from_secs(1);
            }
        }
        assert!(watched.is_silent(2, now));
    }
}
