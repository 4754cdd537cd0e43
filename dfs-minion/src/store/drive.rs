//! [`Drive`]: one data directory, with its I/O threads, its [`Health`] and its [`Space`].

use super::{
    health::Health,
    load::Load,
    sealed_list::SealedList,
    space::Space,
    speed::{self, Burst, Speed},
    threads::DiskThreads,
};
use crate::{
    marker::{self, MarkerError},
    settings::Reserve,
};
use dfs_host::disk::{self, Disk, PROBE, is_scarce};
use dfs_proto::{id::DiskId, minion::DrainObstacle};
use parking_lot::Mutex;
use std::{
    io,
    sync::{
        Arc,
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
    pub(crate) health: Arc<Health>,
    pub(crate) space: Space,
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
    /// The earliest time of the next probe. It is held during one.
    probing: Mutex<Instant>,
    /// Held during a trial write, so that a hang blocks only one thread. It has the start of the last one.
    trial: Arc<tokio::sync::Mutex<Instant>>,
    drains: AtomicBool,
    /// Held while its marker is rewritten.
    pub(crate) marking: Mutex<()>,
    /// The reason why its drain waits.
    pub(crate) obstacle: Mutex<Option<DrainObstacle>>,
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
        let space = Space::new(disk.space()?, reserve);
        let health = Arc::new(Health::new(path.clone(), Arc::clone(&disk)));
        let panicked = {
            let health = Arc::clone(&health);
            move || health.fail("an I/O thread panicked")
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
            probing: Mutex::new(Instant::now()),
            trial: Arc::new(tokio::sync::Mutex::new(Instant::now())),
            id,
            path,
            disk,
            threads,
            burst: Burst::new(),
            health,
            space,
            drains,
            marking: Mutex::default(),
            obstacle: Mutex::default(),
        })
    }

    /// Takes the drive out of service after a fault.
    pub(crate) fn fail(&self, why: &str) {
        self.health.fail(why);
    }

    /// Takes the drive out of service on request.
    pub(super) fn retire(&self) {
        self.health.end("it was removed");
        self.threads.abandon();
    }

    /// Why it is out of service, if it is.
    pub(crate) fn failed(&self) -> Option<&str> {
        self.health.failed()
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

    /// Measures a crawling disk, for at most a tenth of its time. Blocking.
    pub(crate) fn probe(&self) {
        let began = Instant::now();
        let Some(mut next) = self
            .probing
            .try_lock()
            .filter(|next| self.health.crawls() && **next <= began)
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
        if self.failed().is_some() || self.health.is_starting() {
            return;
        }
        if wakes {
            // The caller awaits a verdict, so it cannot allow for an earlier trial's spin-up.
            self.health.hurry_trial();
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
        self.health.set_trying(Some(since));
        self.threads.resume(move || {
            let (_turn, _probing) = (turn, drive.probing.lock());
            // The heartbeat reports a full or missing disk.
            let _ = match writes {
                true => disk::try_write(&*drive.disk),
                // Removing a missing name waits for a frozen file system, but sends the disk no request.
                false => disk::remove_if_there(&*drive.disk, PROBE),
            };
            drive.health.set_trying(None);
        });
        drop(self.trial.lock().await);
    }

    /// The bytes that all writers sync in one round, and so a copy beside them.
    pub(crate) fn burst_bytes(&self) -> u32 {
        let streams = u32::try_from(self.load.streams()).unwrap_or(1);
        self.burst.bytes().saturating_mul(streams.max(1))
    }

    /// Runs a write or a sync of so many units, for its speed and its health.
    pub(super) fn timed<T>(&self, units: u32, write: impl FnOnce() -> T) -> T {
        self.health.writing(|| self.speed.timed(units, write))
    }

    /// Takes a hung drive out of service. Called at each heartbeat, which also queues a job.
    pub(crate) fn watch(&self) {
        self.health.watch(self.threads.ended());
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
            Ok(space) => self.space.measured(space),
            Err(error) if is_scarce(&error) => {}
            Err(error) => self.fail(&format!("its free space cannot be read: {error}")),
        }
    }

    /// Checks the marker. An unmounted or removed disk leaves an empty directory, which open files
    /// do not reveal.
    fn is_there(&self) -> Result<(), String> {
        if !self.health.is_marked() {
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

    /// Whether the drive accepts a replacement file of `bytes` next to the original.
    pub(crate) fn has_room_beside(&self, bytes: u64) -> bool {
        self.failed().is_none()
            && !self.drains()
            && !self.health.crawls()
            && self.space.fits_beside(bytes)
    }

    /// Whether the drive accepts new blocks.
    pub(crate) fn takes_new(&self) -> bool {
        self.failed().is_none()
            && !self.drains()
            && !self.health.is_starting()
            && self.space.room().1 >= NEW_BLOCK_BYTES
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
