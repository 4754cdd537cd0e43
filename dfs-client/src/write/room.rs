//! The dirty-byte budget: limits uncommitted data to what the link has just delivered.
//!
//! Other clients wait for a flush before they can read. The budget therefore starts small after each
//! pause, and grows with the acknowledged bytes, up to the configured limit.
//!
//! Bytes that wait for missing minions use no link. They are *parked*: the budget grows by their size.

use super::pieces::APPEND_BYTES_MAX;
use dfs_proto::block::Copies;
use parking_lot::Mutex;
use std::{collections::HashMap, time::Duration};
use tokio::sync::{AcquireError, Semaphore};

/// The first and smallest budget: one write of the largest size in flight, and one behind it.
const LEAST_BYTES: usize = 2 << 20;

/// The budget is one and a half times the bytes that were delivered within this time.
const PERIOD: Duration = Duration::from_secs(1);

/// After this time without dirty data, the link may have changed.
const PAUSE: Duration = Duration::from_millis(50);

/// The dirty-byte budget of one client.
#[derive(Debug)]
pub(crate) struct Room {
    free: Semaphore,
    most: usize,
    size: Mutex<Size>,
}

#[derive(Debug, Default)]
struct Size {
    now: usize,
    /// The parked bytes of each policy, which `now` includes.
    parked: HashMap<Option<Copies>, usize>,
    /// Reserved bytes above a reduced budget. Releasing them frees nothing.
    owed: usize,
    /// The time at which the last reservation ended, unless there is a new one.
    emptied: Option<Duration>,
    /// The client's total of delivered bytes.
    delivered: u64,
    /// The time and that total at the start of the present period.
    period: (Duration, u64),
    /// The bytes of the previous period.
    previous: u64,
}

impl Room {
    /// Creates a budget of at most `most` bytes.
    pub(crate) fn new(most: u64) -> Room {
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        Room {
            free: Semaphore::new(LEAST_BYTES),
            most: most.clamp(LEAST_BYTES, Semaphore::MAX_PERMITS),
            size: Mutex::new(Size {
                now: LEAST_BYTES,
                emptied: Some(Duration::ZERO),
                ..Size::default()
            }),
        }
    }

    /// Reserves `bytes` without waiting; returns whether it succeeded.
    pub(crate) fn try_take(&self, bytes: u32, now: Duration) -> bool {
        let mut size = self.size.lock();
        if size.emptied.take().is_some_and(|at| now >= at + PAUSE) {
            (size.period, size.previous) = ((now, size.delivered), 0);
            size.resize(&self.free, LEAST_BYTES);
        }
        let taken = self.free.try_acquire_many(bytes);
        taken.map(tokio::sync::SemaphorePermit::forget).is_ok()
    }

    /// Reserves `bytes`, waiting if necessary.
    pub(crate) async fn take(&self, bytes: u32) -> Result<(), AcquireError> {
        self.free.acquire_many(bytes).await?.forget();
        Ok(())
    }

    /// Reserves `bytes` beyond the budget.
    pub(crate) fn overdraw(&self, bytes: u32) {
        let mut size = self.size.lock();
        size.owed += bytes as usize - self.free.forget_permits(bytes as usize);
    }

    /// Like [`Room::overdraw`] within the configured limit; returns whether it succeeded.
    pub(crate) fn try_overdraw(&self, bytes: u32) -> bool {
        let fits = self.size.lock().taken(&self.free) + bytes as usize <= self.most;
        if fits {
            self.overdraw(bytes);
        }
        fits
    }

    /// Replaces the parked bytes.
    pub(crate) fn park(&self, parked: HashMap<Option<Copies>, usize>) {
        let mut size = self.size.lock();
        let wanted = size.now - size.parked();
        size.parked = parked;
        let most = self.most.saturating_sub(size.parked()).max(LEAST_BYTES);
        size.resize(&self.free, wanted.min(most));
    }

    /// Whether a policy has parked so much that its writers must wait.
    pub(crate) fn is_parked_up(&self, policy: Option<Copies>) -> bool {
        self.size
            .lock()
            .parked
            .get(&policy)
            .is_some_and(|bytes| *bytes >= LEAST_BYTES)
    }

    /// The reserved bytes that are not parked.
    pub(crate) fn moving(&self) -> u64 {
        let size = self.size.lock();
        size.taken(&self.free).saturating_sub(size.parked()) as u64
    }

    /// The reserved bytes.
    pub(crate) fn taken(&self) -> u64 {
        self.size.lock().taken(&self.free) as u64
    }

    /// Releases `bytes`, and resizes the budget for a client that has `delivered` so many in total.
    pub(crate) fn give_back(&self, bytes: u64, delivered: u64, now: Duration) {
        let mut size = self.size.lock();
        let recent = usize::try_from(size.recent(delivered, now)).unwrap_or(usize::MAX);
        // The first append of a period was mostly sent before it.
        let recent = recent.saturating_sub(APPEND_BYTES_MAX);
        let wanted = recent.saturating_add(recent / 2);
        let most = self.most.saturating_sub(size.parked());
        size.resize(&self.free, wanted.min(most).max(LEAST_BYTES));
        size.add(&self.free, usize::try_from(bytes).unwrap_or(usize::MAX));
        if size.taken(&self.free) == 0 {
            size.emptied.get_or_insert(now);
        }
    }
}

impl Size {
    fn parked(&self) -> usize {
        self.parked.values().sum()
    }

    fn taken(&self, free: &Semaphore) -> usize {
        (self.now + self.owed).saturating_sub(free.available_permits())
    }

    /// The bytes delivered within the present period or the previous one.
    fn recent(&mut self, delivered: u64, now: Duration) -> u64 {
        self.delivered = self.delivered.max(delivered);
        let (age, bytes) = (
            now.saturating_sub(self.period.0),
            self.delivered - self.period.1,
        );
        if age < PERIOD {
            return bytes.max(self.previous);
        }
        let scaled = u128::from(bytes) * PERIOD.as_millis() / age.as_millis();
        (self.period, self.previous) = ((now, self.delivered), scaled.try_into().unwrap_or(bytes));
        self.previous
    }

    fn resize(&mut self, free: &Semaphore, wanted: usize) {
        let wanted = wanted + self.parked();
        let before = std::mem::replace(&mut self.now, wanted);
        match before.checked_sub(wanted) {
            Some(less) => self.owed += less - free.forget_permits(less),
            None => self.add(free, wanted - before),
        }
    }

    fn add(&mut self, free: &Semaphore, bytes: usize) {
        let settled = self.owed.min(bytes);
        self.owed -= settled;
        free.add_permits(bytes - settled);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u32 = 1 << 20;
    const MS: Duration = Duration::from_millis(1);

    /// A writer that fills the budget, and a link that delivers one MiB after the other.
    struct Upload {
        room: Room,
        now: Duration,
        delivered: u64,
    }

    impl Upload {
        fn new() -> Upload {
            Upload {
                room: Room::new(64 << 20),
                now: 100_000 * MS,
                delivered: 0,
            }
        }

        fn deliver(&mut self, took: Duration) {
            self.now += took;
            self.delivered += u64::from(MIB);
            self.room.give_back(MIB.into(), self.delivered, self.now);
        }

        /// Returns the dirty MiB after so many have been delivered, each in `took`.
        fn run(&mut self, count: u32, took: Duration) -> u64 {
            for _ in 0..count {
                while self.room.try_take(MIB, self.now) {}
                self.deliver(took);
            }
            while self.room.try_take(MIB, self.now) {}
            self.room.taken() >> 20
        }
    }

    #[test]
    fn the_budget_holds_one_and_a_half_seconds_of_the_link() {
        let mut upload = Upload::new();
        assert_eq!(upload.run(0, MS), 2);
        assert_eq!(upload.run(100, MS), 64, "the configured limit");
        assert_eq!(upload.run(100, 100 * MS), 13);
        assert_eq!(upload.run(30, 4000 * MS), 2, "the smallest budget");
    }

    #[test]
    fn the_budget_starts_small_after_a_pause() {
        for (pause, budget) in [(MS, 64), (PAUSE, 2)] {
            let mut upload = Upload::new();
            (0..upload.run(100, MS)).for_each(|_| upload.deliver(MS));
            assert_eq!(upload.room.taken(), 0);
            upload.now += pause;
            assert_eq!(upload.run(0, MS), budget);
        }
    }

    #[test]
    fn an_overdraft_delays_later_writers() {
        let Upload { room, now, .. } = Upload::new();
        room.overdraw(3 * MIB);
        room.give_back(MIB.into(), 0, now);
        assert!(!room.try_take(1, now));
        room.give_back(MIB.into(), 0, now);
        assert!(room.try_take(MIB, now));
        assert_eq!(room.taken(), 2 << 20);
    }
}
