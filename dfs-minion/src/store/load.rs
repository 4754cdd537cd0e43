//! The work on one disk: the use by programs, and the lanes of background work.
//!
//! A lane is held only during local I/O, so a slow source stalls no other job, and minions that copy from
//! each other cannot deadlock.

use super::lane::{Lane, Work};
use dfs_proto::id::BlockId;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

/// A request marks its disk as used for this long.
pub(super) const REQUEST_TERM: Duration = Duration::from_millis(250);
/// A block counts as a stream for this long after an append.
const STREAM_TERM: Duration = Duration::from_secs(2);
/// More streams than this make no difference to the choice of a disk.
const STREAMS_MAX: usize = 64;
/// A disk counts as repairing for this long after such a read.
const REPAIR_TERM: Duration = Duration::from_secs(1);
/// The bytes that programs may be reading meanwhile, which equal one read of the repair.
const READING_BYTES_MAX: u32 = 1 << 20;
/// The cost of a request beyond its bytes.
const REQUEST_BYTES: u32 = 64 << 10;

/// The load of a disk.
pub(crate) struct Load {
    reading: Arc<Lane>,
    writing: Arc<Lane>,
    /// Held while a whole replica is verified, so that a returned disk reads one file at a time.
    pub(crate) verifying: tokio::sync::Mutex<()>,
    used_until: Mutex<Option<Instant>>,
    /// The cost of all requests of programs, in bytes.
    served: AtomicU64,
    repairs_until: Mutex<Option<Instant>>,
    program_reads: Semaphore,
    /// The blocks that writers fill, each with its last append.
    streams: Mutex<Vec<(BlockId, Instant)>>,
    /// Each running copy has a clone.
    copies: Arc<()>,
}

impl Load {
    pub(super) fn new() -> Load {
        Load {
            reading: Arc::default(),
            writing: Arc::default(),
            verifying: Default::default(),
            used_until: Mutex::default(),
            served: AtomicU64::new(0),
            repairs_until: Mutex::default(),
            program_reads: Semaphore::new(READING_BYTES_MAX as usize),
            streams: Mutex::default(),
            copies: Arc::default(),
        }
    }

    /// Records that a program uses the disk, now and for `term`.
    pub(super) fn note_use(&self, term: Duration) {
        let mut until = self.used_until.lock();
        *until = until.max(Some(Instant::now() + term));
    }

    /// Records a program's request that the disk has served.
    pub(super) fn note_served(&self, bytes: u32) {
        self.served.fetch_add(cost(bytes), Ordering::Relaxed);
        self.note_use(REQUEST_TERM);
    }

    /// Whether a program has used the disk since that time.
    pub(crate) fn is_used_since(&self, time: Instant) -> bool {
        *self.used_until.lock() > Some(time)
    }

    /// Keeps the queue of programs' reads short during a repair, which would otherwise get a tiny share.
    pub(super) async fn admit_read(&self, bytes: u32) -> Option<SemaphorePermit<'_>> {
        let until = *self.repairs_until.lock();
        until.filter(|until| Instant::now() < *until)?;
        let permits = (bytes + REQUEST_BYTES).min(READING_BYTES_MAX);
        self.program_reads.acquire_many(permits).await.ok()
    }

    /// Records an append, and whether the block can take more.
    pub(super) fn note_stream(&self, block: BlockId, continues: bool) {
        let (mut streams, now) = (self.streams.lock(), Instant::now());
        streams.retain(|(other, at)| *other != block && now < *at + STREAM_TERM);
        if continues && streams.len() < STREAMS_MAX {
            streams.push((block, now));
        }
    }

    /// The number of blocks that writers fill.
    pub(crate) fn streams(&self) -> usize {
        let (streams, now) = (self.streams.lock(), Instant::now());
        streams
            .iter()
            .filter(|(_, at)| now < *at + STREAM_TERM)
            .count()
    }

    /// The number of blocks that writers or copies fill.
    pub(super) fn writers(&self) -> usize {
        self.streams() + Arc::strong_count(&self.copies) - 1
    }

    /// Counts a copy for as long as the result lives.
    pub(super) fn begin_copy(&self) -> Arc<()> {
        Arc::clone(&self.copies)
    }

    /// Runs one short step of so many bytes in the reading lane.
    pub(crate) async fn read<T>(
        &self,
        (work, bytes): (Work, u32),
        step: impl Future<Output = T>,
    ) -> T {
        let note_repair = |term| {
            if work == Work::Repair {
                *self.repairs_until.lock() = Some(Instant::now() + term);
            }
        };
        note_repair(REPAIR_TERM * 5);
        let done = self.step(&self.reading, (work, bytes), step).await;
        note_repair(REPAIR_TERM);
        done
    }

    /// Runs one in the writing lane.
    pub(crate) async fn write<T>(
        &self,
        (work, bytes): (Work, u32),
        step: impl Future<Output = T>,
    ) -> T {
        self.step(&self.writing, (work, bytes), step).await
    }

    async fn step<T>(
        &self,
        lane: &Arc<Lane>,
        (work, bytes): (Work, u32),
        step: impl Future<Output = T>,
    ) -> T {
        let mut ticket = lane.enter(work);
        ticket.wait().await;
        let (began, served) = (Instant::now(), self.served.load(Ordering::Relaxed));
        let done = step.await;
        if self.is_used_since(began) {
            let beside = self.served.load(Ordering::Relaxed) - served;
            ticket.rest(began.elapsed(), (cost(bytes), beside));
        }
        done
    }
}

fn cost(bytes: u32) -> u64 {
    u64::from(bytes) + u64::from(REQUEST_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use std::cell::Cell;
    use tokio::time::sleep;

    /// The percentages of a disk's time that a repair and so many readers of so many bytes get.
    async fn shares(readers: usize, bytes: u32) -> (u64, u64) {
        let (load, disk) = (Load::new(), tokio::sync::Mutex::new(()));
        let (until, times) = (
            Instant::now() + Duration::from_secs(100),
            [Cell::new(0), Cell::new(0)],
        );
        let serve = async |user: usize, bytes: u32| {
            let (_turn, millis) = (disk.lock().await, cost(bytes) / 10_000);
            sleep(Duration::from_millis(millis)).await;
            times[user].set(times[user].get() + millis);
        };
        let reader = async || {
            while Instant::now() < until {
                let _admitted = load.admit_read(bytes).await;
                serve(1, bytes).await;
                load.note_served(bytes);
            }
        };
        let repair = async {
            while Instant::now() < until {
                load.read((Work::Repair, 1 << 20), serve(0, 1 << 20)).await;
            }
        };
        tokio::join!(repair, join_all((0..readers).map(|_| reader())));
        (times[0].get() / 1000, times[1].get() / 1000)
    }

    #[tokio::test(start_paused = true)]
    async fn repair_and_programs_each_get_their_share_of_a_disk_at_any_queue_depth() {
        assert!(shares(0, 0).await.0 >= 99);
        for (readers, bytes) in [(1, 4 << 10), (64, 4 << 10), (1, 1 << 20), (32, 1 << 20)] {
            let (repair, programs) = shares(readers, bytes).await;
            assert!(
                repair >= 35 && programs >= 40,
                "{readers} of {bytes}: {repair}, {programs}"
            );
        }
    }
}
