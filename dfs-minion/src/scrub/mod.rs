//! The scrubber: periodically verifies all sealed blocks, to find corruption while intact replicas
//! still exist.
//!
//! A block's id determines its due time within the period. Each block is thus read once per period,
//! regardless of block count and read time. Each disk records the progress, so the scrubber catches
//! up after downtime or overload. After a restart it first rechecks damaged blocks that were not
//! repaired.

mod mark;

use crate::{
    pace::{Pace, Urgency},
    store::{Drive, Store},
};
use dfs_host::{clock::Clock, threads};
use dfs_proto::{block::ReplicaState, id::BlockId};
use mark::Mark;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// Parts per period. The replicas are listed once per part.
const PARTS: u32 = 64;

/// Minimum duration of a part.
const PART_MIN: Duration = Duration::from_millis(10);

/// Timeout for verifying one block.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(120);

/// Scrubbing becomes urgent when it lags by more than this fraction (1/28) of the period.
const HURRY_AFTER: u32 = 28;

/// Interval between progress writes to the disks.
const MARK_INTERVAL: Duration = Duration::from_secs(60);

/// The shorter interval that applies after new damage is found.
const NEWS_INTERVAL: Duration = Duration::from_secs(2);

/// The scrubber's lag, shared with the heartbeat loop.
#[derive(Default)]
pub(crate) struct Late(AtomicU64);

impl Late {
    /// The lag in milliseconds.
    pub(crate) fn millis(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The time of the last progress write, and the damage count at that time.
struct Marked {
    at: Instant,
    damages: u64,
}

impl Marked {
    fn now(damages: u64) -> Marked {
        let at = Instant::now();
        Marked { at, damages }
    }

    fn is_old(&self, damages: u64) -> bool {
        let news = damages != self.damages;
        self.at.elapsed() >= if news { NEWS_INTERVAL } else { MARK_INTERVAL }
    }
}

/// Verifies blocks as they fall due.
pub(crate) struct Scrubber {
    pub(crate) store: Arc<Store>,
    pub(crate) pace: Arc<Pace>,
    /// Each block is read once per period.
    pub(crate) period: Duration,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) late: Arc<Late>,
}

impl Scrubber {
    /// Verifies all sealed blocks in each period. Never returns.
    pub(crate) async fn run(self) {
        let period = self.period.max(PART_MIN);
        let part = (period / PARTS).max(PART_MIN);
        let drives = self.store.drives();
        let marks = threads::blocking(move || marks_of(&drives)).await;
        let marks = marks.unwrap_or_default();
        for block in marks.iter().flat_map(|mark| &mark.damaged) {
            // Detect the damage again, so that the master can repair it.
            self.read(*block, Urgency::Now).await;
        }
        // All blocks due before the oldest mark have been read.
        let oldest = marks.iter().map(|mark| mark.upto).min();
        let mut upto = oldest.unwrap_or(self.now());
        // Delay the first write, so that a foreign disk is rejected before it is modified.
        let mut marked = Marked::now(0);
        'parts: loop {
            upto = resumed(upto, self.now(), period);
            let (begin, from) = (upto, moment(upto, period));
            let to = (from + part).min(period);
            upto = begin + (to - from);
            for (due, block) in part_of(self.store.replicas(), period, (from, to)) {
                if !self
                    .wait_until(begin + (due - from), part, &mut marked)
                    .await
                {
                    continue 'parts;
                }
                self.read(block, self.urgency(period)).await;
            }
            self.wait_until(upto, part, &mut marked).await;
        }
    }

    fn now(&self) -> Duration {
        let nanos = self.clock.wall().as_nanos().max(0);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Waits until `at` and records progress; all blocks due earlier must have been read. Returns
    /// false if the clock was set back.
    async fn wait_until(&self, at: Duration, part: Duration, marked: &mut Marked) -> bool {
        loop {
            let now = self.now();
            let upto = at.min(now);
            self.late.0.store(millis(now - upto), Ordering::Relaxed);
            if marked.is_old(self.store.damages()) {
                *marked = Marked::now(self.store.damages());
                self.mark(upto);
            }
            if upto == at || at - now > part {
                return upto == at;
            }
            // Sleep in short steps, because a suspend would prolong one long sleep.
            sleep((at - now).min(NEWS_INTERVAL)).await;
        }
    }

    fn urgency(&self, period: Duration) -> Urgency {
        let late = Duration::from_millis(self.late.millis());
        match late > period / HURRY_AFTER {
            true => Urgency::Now,
            false => Urgency::Someday,
        }
    }

    async fn read(&self, block: BlockId, urgency: Urgency) {
        let length = (self.store.replica(block)).map_or(0, |replica| replica.length);
        self.pace.turns(length, urgency).await;
        // A dropped block or a hung disk must not stop the scrub. The store records damage for the
        // next heartbeat.
        match timeout(VERIFY_TIMEOUT, self.store.look(block, true)).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::debug!(%block, %error, "not scrubbed"),
            Err(_) => tracing::warn!(%block, "not scrubbed: its disk does not answer"),
        }
    }

    /// Writes the progress and the damaged blocks to each disk in service.
    fn mark(&self, upto: Duration) {
        let drives = self.store.drives();
        let serve = drives.iter().filter(|drive| drive.failed().is_none());
        for drive in serve {
            let marked = Arc::clone(drive);
            let damaged = self.store.damaged_on(drive);
            // A busy or full disk retains its old mark, so some blocks may be read twice.
            let _ =
                (drive.threads).submit(move || drop(Mark { upto, damaged }.write(&*marked.disk)));
        }
    }
}

/// Returns the time to resume from, given progress up to `upto`.
///
/// A lag of several periods is reduced by whole periods, so no part is skipped repeatedly. If the
/// clock was set back, the interval in doubt is read again.
fn resumed(upto: Duration, now: Duration, period: Duration) -> Duration {
    let upto = upto.min(now);
    let late = now - upto;
    match late >= period * 2 {
        true => now - period - moment(late, period),
        false => upto,
    }
}

/// Reads the marks of the disks that have one. Blocking.
fn marks_of(drives: &[Arc<Drive>]) -> Vec<Mark> {
    let marks = drives
        .iter()
        .filter_map(|drive| Mark::read(&*drive.disk).ok()?);
    marks.collect()
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the offset within the period of a time since 1970.
fn moment(time: Duration, period: Duration) -> Duration {
    let passed = time.as_nanos() % period.as_nanos().max(1);
    Duration::from_nanos(u64::try_from(passed).unwrap_or(0))
}

/// Returns a block's due time within the period. Fibonacci hashing spreads consecutive ids evenly
/// (Knuth, The Art of Computer Programming, 6.4).
fn due(block: BlockId, period: Duration) -> Duration {
    let part = block.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let nanos = (period.as_nanos() * u128::from(part)) >> 64;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Returns the sealed blocks due in `[from, to)`, sorted by due time. Skips those known to be
/// damaged.
fn part_of(
    replicas: Vec<ReplicaState>,
    period: Duration,
    (from, to): (Duration, Duration),
) -> Vec<(Duration, BlockId)> {
    let sound = replicas
        .into_iter()
        .filter(|replica| replica.sealed && !replica.damaged);
    let all = sound.map(|replica| (due(replica.block, period), replica.block));
    let mut part: Vec<_> = all.filter(|(due, _)| (from..to).contains(due)).collect();
    part.sort_unstable();
    part
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_hours(14 * 24);

    fn replica(block: u64, sealed: bool, damaged: bool) -> ReplicaState {
        ReplicaState {
            block: BlockId(block),
            length: 9,
            synced: 9,
            sealed,
            damaged,
            punched: 0,
        }
    }

    #[test]
    fn every_sound_block_is_read_once_in_a_period_and_evenly() {
        let all = || (1..=6400).map(|n| replica(n, n != 7, n == 9)).collect();
        let part = PERIOD / PARTS;
        let mut seen = Vec::new();
        for number in 0..PARTS {
            let of = part_of(all(), PERIOD, (part * number, part * (number + 1)));
            assert!((95..=105).contains(&of.len()), "{}", of.len());
            seen.extend(of.into_iter().map(|(_, block)| block.0));
        }
        seen.sort_unstable();
        let sound: Vec<u64> = (1..=6400).filter(|n| ![7, 9].contains(n)).collect();
        assert_eq!(seen, sound);
    }

    #[test]
    fn the_wall_clock_determines_the_position_in_the_period() {
        let at = |days: u64| Duration::from_hours(days * 24);
        assert_eq!(moment(at(14 * 5), PERIOD), Duration::ZERO);
        assert_eq!(moment(at(14 * 5 + 3), PERIOD), Duration::from_hours(3 * 24));
    }

    #[test]
    fn a_lagging_scrubber_skips_no_part() {
        let part = PERIOD / PARTS;
        let start = PERIOD * 1000;
        let (mut upto, mut now, mut read) = (start, start, [0; PARTS as usize]);
        for _ in 0..PARTS * 12 {
            upto = resumed(upto, now, PERIOD);
            let number = moment(upto, PERIOD).as_nanos() / part.as_nanos();
            read[usize::try_from(number).expect("below PARTS")] += 1;
            upto += part;
            // Each part takes 1.5 times its allotted time.
            now += part * 3 / 2;
        }
        assert_eq!(read, [12; PARTS as usize]);
        assert_eq!(resumed(start + part, start, PERIOD), start);
    }
}
