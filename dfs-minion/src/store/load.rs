//! The work on one disk: the use by programs, and the lanes of background work.
//!
//! A lane is held only during local I/O, so a slow source stalls no other job, and minions that copy from
//! each other cannot deadlock.
//!
//! More urgent work goes first, but any work's turn comes in the end. A holder that has competed with a
//! program leaves the lane at rest for a multiple of its own time.

use crate::pace::REST_MAX;
use dfs_proto::id::BlockId;
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, Semaphore, SemaphorePermit},
    time::{Instant, sleep_until},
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

/// The kinds of background work, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Work {
    /// Restores a missing copy or shard, here or on another minion.
    Repair,
    /// Reads a replica for the master or an administrator.
    Verification,
    /// Drains, rebalances, punches or compacts.
    Move,
    /// Changes the form of a cold block.
    Conversion,
    /// Reads a replica once in its period.
    Scrub,
}

impl Work {
    /// The time for which it lets later repairs pass.
    fn patience(self) -> Duration {
        Duration::from_millis(match self {
            Work::Repair => 0,
            Work::Verification => 500,
            Work::Move => 1000,
            Work::Conversion => 2000,
            Work::Scrub => 4000,
        })
    }
}

#[derive(Default)]
struct Queue {
    /// The tickets by their due time, and their numbers.
    waiting: BTreeSet<(Instant, u64)>,
    issued: u64,
    is_held: bool,
    rests_until: Option<Instant>,
}

/// The queue.
#[derive(Default)]
pub(super) struct Lane {
    queue: Mutex<Queue>,
    moved: Notify,
}

/// A place in a lane, and after [`Ticket::wait`] the lane itself.
pub(super) struct Ticket {
    lane: Arc<Lane>,
    key: (Instant, u64),
    work: Work,
    holds: bool,
}

impl Lane {
    fn enter(self: &Arc<Self>, work: Work) -> Ticket {
        let mut queue = self.queue.lock();
        queue.issued += 1;
        let key = (Instant::now() + work.patience(), queue.issued);
        queue.waiting.insert(key);
        Ticket {
            lane: Arc::clone(self),
            key,
            work,
            holds: false,
        }
    }
}

impl Ticket {
    /// Waits until this ticket holds the lane, and any rest is over.
    pub(super) async fn wait(&mut self) {
        while !self.holds {
            let mut moved = pin!(self.lane.moved.notified());
            moved.as_mut().enable();
            {
                let mut queue = self.lane.queue.lock();
                if !queue.is_held && queue.waiting.first() == Some(&self.key) {
                    queue.waiting.pop_first();
                    (queue.is_held, self.holds) = (true, true);
                    break;
                }
            }
            moved.await;
        }
        let rests_until = self.lane.queue.lock().rests_until;
        if let Some(until) = rests_until.filter(|until| *until > Instant::now()) {
            sleep_until(until).await;
        }
    }

    /// Starts a rest after a step beside programs. Their part of the step's time follows from the costs
    /// of both, and shortens the rest.
    pub(super) fn rest(&self, took: Duration, (own, beside): (u64, u64)) {
        let factor = if self.work == Work::Repair { 1 } else { 3 };
        let owed = u128::from((own * factor).saturating_sub(beside));
        let nanos = took.as_nanos() * owed / u128::from(own + beside).max(1);
        let rest = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.lane.queue.lock().rests_until = Some(Instant::now() + REST_MAX.min(rest));
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut queue = self.lane.queue.lock();
        queue.waiting.remove(&self.key);
        queue.is_held &= !self.holds;
        self.lane.moved.notify_waiters();
    }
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

    const STEP: Duration = Duration::from_millis(100);

    /// The steps that each job makes in 100 s.
    async fn steps(jobs: &[Work], has_programs: bool) -> Vec<u32> {
        let (lane, until) = (&Arc::<Lane>::default(), Instant::now() + STEP * 1000);
        let job = async |work: &Work| {
            let mut steps = 0;
            loop {
                let mut ticket = lane.enter(*work);
                ticket.wait().await;
                if Instant::now() >= until {
                    return steps;
                }
                sleep_until(Instant::now() + STEP).await;
                if has_programs {
                    ticket.rest(STEP, (1, 0));
                }
                steps += 1;
            }
        };
        join_all(jobs.iter().map(job)).await
    }

    #[tokio::test(start_paused = true)]
    async fn work_fills_an_idle_disk_and_takes_its_share_of_a_busy_one() {
        assert_eq!(steps(&[Work::Scrub], false).await, [1000]);
        assert_eq!(steps(&[Work::Repair; 2], true).await, [250, 250]);
        assert_eq!(steps(&[Work::Scrub], true).await, [250]);
    }

    #[tokio::test(start_paused = true)]
    async fn repairs_go_first_and_starve_no_other_work() {
        let made = steps(&[Work::Scrub, Work::Repair], false).await;
        assert!(made[0] >= 20 && made[1] >= 950, "{made:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_ticket_frees_its_place() {
        let lane = Arc::<Lane>::default();
        let (first, mut second) = (lane.enter(Work::Repair), lane.enter(Work::Move));
        tokio::join!(second.wait(), async { drop(first) });
        drop(second);
        let queue = lane.queue.lock();
        assert!(queue.waiting.is_empty() && !queue.is_held);
    }
}
