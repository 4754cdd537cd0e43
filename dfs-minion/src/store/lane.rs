//! A disk's queue for one kind of background I/O, which admits one holder at a time.
//!
//! More urgent work goes first, but any work's turn comes in the end. A holder that has competed with a
//! program leaves the lane at rest for a multiple of its own time.

use crate::pace::REST_MAX;
use parking_lot::Mutex;
use std::{collections::BTreeSet, pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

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
    pub(super) fn enter(self: &Arc<Self>, work: Work) -> Ticket {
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
