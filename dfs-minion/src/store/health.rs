//! [`Health`]: whether one disk serves, starts, crawls or hangs.
//!
//! A disk that fails a read, write or sync, or disappears, stays out of service, and closes its files.
//! The kernel may have dropped unwritten pages, so a retry could falsely succeed. A repaired disk
//! returns as a new drive.

use dfs_host::{disk::Disk, folder::FolderLock};
use parking_lot::Mutex;
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::Instant;

/// The health of one disk. Its lock is never held during I/O, so a hanging disk cannot hide its state.
pub(crate) struct Health {
    path: String,
    disk: Arc<dyn Disk>,
    /// The reason why the disk is out of service.
    ended: OnceLock<String>,
    signs: Mutex<Signs>,
}

struct Signs {
    /// The minion's hold on the directory.
    lock: Option<FolderLock>,
    is_marked: bool,
    is_starting: bool,
    /// Counts the steps of the start.
    started: u64,
    crawls: bool,
    /// The time from which the running trial counts as a waiting write.
    trying: Option<Instant>,
    /// The start of each running write and sync of a block.
    writing: Vec<Instant>,
    watchdog: Watchdog,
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

impl Health {
    pub(super) fn new(path: String, disk: Arc<dyn Disk>) -> Health {
        let signs = Signs {
            lock: None,
            is_marked: false,
            is_starting: false,
            started: 0,
            crawls: false,
            trying: None,
            writing: Vec::new(),
            watchdog: Watchdog {
                ended: 0,
                silent: 0,
                at: Instant::now(),
            },
        };
        Health {
            path,
            disk,
            ended: OnceLock::new(),
            signs: Mutex::new(signs),
        }
    }

    /// Holds the directory's lock while the disk is in service, or drops it.
    pub(crate) fn hold(&self, lock: Option<FolderLock>) {
        // Under the mutex, an end either precedes this check, or finds the lock and drops it.
        let mut signs = self.signs.lock();
        let former = std::mem::replace(&mut signs.lock, lock.filter(|_| self.failed().is_none()));
        drop(signs);
        drop(former);
    }

    /// Takes the disk out of service. Returns whether it was in service.
    pub(super) fn end(&self, why: &str) -> bool {
        let is_first = self.ended.set(why.to_owned()).is_ok();
        self.disk.release();
        self.hold(None);
        is_first
    }

    /// Takes the disk out of service after a fault.
    pub(super) fn fail(&self, why: &str) {
        if self.end(why) {
            tracing::error!(
                disk = self.path,
                "disk out of service: {why}; its replicas are lost and will be re-replicated. \
                 Repair or replace the disk, and run `dfs disk add`; or run `dfs disk remove`"
            );
        }
    }

    pub(super) fn failed(&self) -> Option<&str> {
        self.ended.get().map(String::as_str)
    }

    /// Whether the disk's marker is written.
    pub(crate) fn is_marked(&self) -> bool {
        self.signs.lock().is_marked
    }

    pub(crate) fn set_marked(&self) {
        self.signs.lock().is_marked = true;
    }

    /// Whether the disk is in service, and its blocks are still being found.
    pub(crate) fn is_starting(&self) -> bool {
        self.signs.lock().is_starting && self.failed().is_none()
    }

    pub(super) fn set_starting(&self, is_starting: bool) {
        self.signs.lock().is_starting = is_starting;
    }

    /// Records that the start advances.
    pub(super) fn note_start_step(&self) {
        self.signs.lock().started += 1;
    }

    /// Whether the disk is far slower than the others of its class.
    pub(crate) fn crawls(&self) -> bool {
        self.signs.lock().crawls && self.failed().is_none()
    }

    pub(super) fn set_crawling(&self, crawls: bool) {
        let crawled = std::mem::replace(&mut self.signs.lock().crawls, crawls);
        match (crawled, crawls) {
            (false, true) => tracing::info!(
                disk = self.path,
                "a disk is far slower than the others, and gets no new blocks"
            ),
            (true, false) => tracing::info!(disk = self.path, "a slow disk gets new blocks again"),
            _ => {}
        }
    }

    /// Records the time from which a trial counts as a waiting write, or its end.
    pub(super) fn set_trying(&self, since: Option<Instant>) {
        self.signs.lock().trying = since;
    }

    /// Makes a running trial count from now at the latest.
    pub(super) fn hurry_trial(&self) {
        if let Some(since) = &mut self.signs.lock().trying {
            *since = Instant::now().min(*since);
        }
    }

    /// Runs a write or a sync, which [`Health::longest_write`] sees meanwhile.
    pub(super) fn writing<T>(&self, write: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        self.signs.lock().writing.push(began);
        let written = write();
        self.signs.lock().writing.retain(|one| *one != began);
        written
    }

    /// The age of the oldest running write or sync, unless the disk is out of service.
    pub(crate) fn longest_write(&self) -> Option<Duration> {
        let signs = self.signs.lock();
        let oldest = signs.writing.first().into_iter().chain(&signs.trying).min();
        oldest
            .map(Instant::elapsed)
            .filter(|_| self.failed().is_none())
    }

    /// Takes a hung disk out of service, given the jobs that its threads have `ended`. It would stall
    /// requests, and attract new blocks with its stale free space.
    pub(super) fn watch(&self, ended: u64) {
        let mut signs = self.signs.lock();
        // The cache can answer the heartbeat's job while the start hangs.
        let progress = if signs.is_starting {
            signs.started
        } else {
            ended
        };
        if signs.watchdog.is_silent(progress, Instant::now()) {
            drop(signs);
            self.fail("it does not answer");
        }
    }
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
