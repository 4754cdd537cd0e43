//! The scrubber: periodically verifies all sealed blocks, to find corruption while intact replicas
//! still exist.
//!
//! Each disk is read in one pass per period, and may sleep between passes. Its id determines the start
//! within the period. The disk records the progress, so a pass continues after a restart. The scrubber
//! then first rechecks damaged blocks that were not repaired.
//!
//! The file with the progress is overwritten without a sync, only after work. A crash may leave it stale or
//! torn, which is harmless. Blocks in doubt are read again, and the listed blocks are rechecked.

use crate::store::{Depth, Drive, Store, Work, on_drive};
use dfs_host::{clock::Clock, disk::Disk};
use dfs_proto::{
    checksum::mix,
    id::{BlockId, DiskId},
};
use std::{
    fmt::Write,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

/// Interval between progress writes during a pass.
const MARK_INTERVAL: Duration = Duration::from_secs(60);

/// Interval between checks for new disks, new damage and the time. A suspend would prolong a long sleep.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Verifies the disks as they fall due.
#[derive(Clone)]
pub(crate) struct Scrubber {
    pub(crate) store: Arc<Store>,
    /// Each block is read once per period.
    pub(crate) period: Duration,
    pub(crate) clock: Arc<dyn Clock>,
}

/// The scrub of one disk.
struct DiskScrub {
    scrubber: Scrubber,
    drive: Arc<Drive>,
    mark: Mark,
    /// The time of the last progress write.
    marked: Instant,
    /// The store's count of damage when the mark was last compared with it.
    damages: u64,
}

impl Scrubber {
    /// Runs one task for each disk in service. Never returns.
    pub(crate) async fn run(self) {
        let mut running: Vec<(Arc<Drive>, AbortOnDropHandle<()>)> = Vec::new();
        loop {
            running.retain(|(drive, _)| drive.failed().is_none());
            for drive in self.store.drives() {
                let is_ready = drive.failed().is_none()
                    && drive.health.is_marked()
                    && !drive.health.is_starting();
                if is_ready && !running.iter().any(|(known, _)| Arc::ptr_eq(known, &drive)) {
                    let task = dfs_host::task::spawn(self.clone().scrub(Arc::clone(&drive)));
                    running.push((drive, AbortOnDropHandle::new(task)));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn now(&self) -> Duration {
        let nanos = self.clock.wall().as_nanos().max(0);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    async fn scrub(self, drive: Arc<Drive>) {
        let own = Arc::clone(&drive);
        let found = on_drive(&drive, BlockId(0), move || Mark::read(&*own.disk)).await;
        let found = found.ok().and_then(Result::ok).flatten();
        let mut scrub = DiskScrub {
            mark: found.clone().unwrap_or(Mark {
                upto: self.now(),
                damaged: Vec::new(),
                after: None,
                is_new: true,
            }),
            scrubber: self,
            drive,
            marked: Instant::now(),
            damages: 0,
        };
        for block in scrub.mark.damaged.clone() {
            // Detect the damage again, so that the master can repair it.
            scrub.read(block, Work::Verification).await;
        }
        if found.is_none() {
            scrub.save().await;
        }
        loop {
            let (now, period) = (scrub.scrubber.now(), scrub.scrubber.period);
            // A clock that was set back must not suspend the scrub.
            scrub.mark.upto = scrub.mark.upto.min(now);
            let scrubbed = if scrub.mark.is_new {
                0
            } else {
                scrub.mark.upto.as_secs()
            };
            scrub
                .drive
                .scrubbed_unix_s
                .store(scrubbed, Ordering::Relaxed);
            let due = last_start(scrub.drive.id, now, period);
            if due > scrub.mark.upto || scrub.mark.after.is_some() {
                scrub.pass(due).await;
            } else {
                scrub.save_new_damage().await;
                sleep(POLL_INTERVAL.min((due + period).saturating_sub(now))).await;
            }
        }
    }
}

impl DiskScrub {
    /// Reads the disk's sealed blocks in the order of their ids.
    async fn pass(&mut self, due: Duration) {
        let (began, mut blocks) = (
            self.scrubber.now(),
            self.scrubber.store.blocks_on(&self.drive),
        );
        blocks.sort_unstable();
        let first = blocks.partition_point(|block| Some(*block) <= self.mark.after);
        for (done, block) in blocks.iter().enumerate().skip(first) {
            let planned = due + share(self.scrubber.period, done + 1, blocks.len());
            self.set_late(self.scrubber.now().saturating_sub(planned));
            if self
                .scrubber
                .store
                .replica(*block)
                .is_some_and(|replica| replica.sealed)
            {
                self.read(*block, Work::Scrub).await;
            }
            self.mark.after = Some(*block);
            match self.marked.elapsed() >= MARK_INTERVAL {
                true => self.save().await,
                false => self.save_new_damage().await,
            }
        }
        self.set_late(Duration::ZERO);
        (self.mark.upto, self.mark.after, self.mark.is_new) = (began, None, false);
        self.save().await;
    }

    fn set_late(&self, late: Duration) {
        let millis = u64::try_from(late.as_millis()).unwrap_or(u64::MAX);
        self.drive.scrub_late_ms.store(millis, Ordering::Relaxed);
    }

    /// The store records damage for the next heartbeat.
    async fn read(&self, block: BlockId, work: Work) {
        if let Err(error) = self.scrubber.store.look(block, Depth::Paced(work)).await {
            tracing::debug!(%block, %error, "not scrubbed");
        }
    }

    async fn save_new_damage(&mut self) {
        let store = &self.scrubber.store;
        let damages = store.damages();
        if std::mem::replace(&mut self.damages, damages) != damages
            && store.damaged_on(&self.drive) != self.mark.damaged
        {
            self.save().await;
        }
    }

    async fn save(&mut self) {
        self.mark.damaged = self.scrubber.store.damaged_on(&self.drive);
        self.marked = Instant::now();
        let (mark, own) = (self.mark.clone(), Arc::clone(&self.drive));
        // A busy or full disk retains its old mark, so some blocks may be read twice.
        let _ = on_drive(&self.drive, BlockId(0), move || mark.write(&*own.disk)).await;
    }
}

fn nanos(nanos: u128) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

fn share(period: Duration, part: usize, whole: usize) -> Duration {
    nanos(period.as_nanos() * part as u128 / whole as u128)
}

/// The latest time until `now`, since 1970, at which a pass over this disk is due.
fn last_start(disk: DiskId, now: Duration, period: Duration) -> Duration {
    let since = (now.as_nanos() + u128::from(mix(disk.0))) % period.as_nanos().max(1);
    now.saturating_sub(nanos(since))
}

const NAME: &str = "scrubbed";

/// Maximum damaged blocks listed. A disk with more has a fault that shows without the list.
const DAMAGED_MAX: usize = 4096;

/// Maximum file size.
const BYTES_MAX: usize = 47 + DAMAGED_MAX * 17;

/// The first line is the time, in seconds since 1970; each line after it is a block, in hexadecimal.
/// An unfinished pass adds the line `after BLOCK`, and a disk without a complete pass the line `new`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Mark {
    /// The start of the last complete pass.
    upto: Duration,
    damaged: Vec<BlockId>,
    /// The last block of the running pass.
    after: Option<BlockId>,
    /// Whether no pass has ended yet. `upto` is then the disk's first use.
    is_new: bool,
}

impl Mark {
    /// Reads a disk's mark; returns `None` if it is malformed. Blocking.
    fn read(disk: &dyn Disk) -> io::Result<Option<Mark>> {
        let mut text = vec![0; BYTES_MAX];
        let length = disk.open(NAME)?.read_at(&mut text, 0)?;
        Ok(Mark::parse(&String::from_utf8_lossy(&text[..length])))
    }

    fn parse(text: &str) -> Option<Mark> {
        let (time, blocks) = text.split_once('\n')?;
        let damaged = blocks.lines().map_while(|line| {
            let number = u64::from_str_radix(line, 16);
            number.ok().map(BlockId)
        });
        let after = blocks.lines().find_map(|line| line.strip_prefix("after "));
        Some(Mark {
            after: after.and_then(|id| u64::from_str_radix(id, 16).ok().map(BlockId)),
            upto: Duration::from_secs(time.parse().ok()?),
            damaged: damaged.collect(),
            is_new: blocks.lines().any(|line| line == "new"),
        })
    }

    /// Writes the mark to a disk. Blocking.
    fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        let file = match disk.open(NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(NAME)?,
            opened => opened?,
        };
        let mut text = format!("{:019}\n", self.upto.as_secs());
        for block in self.damaged.iter().take(DAMAGED_MAX) {
            writeln!(text, "{:016x}", block.0).expect("writing to a String cannot fail");
        }
        text.extend(self.after.map(|block| format!("after {:016x}\n", block.0)));
        text.extend(self.is_new.then_some("new\n"));
        file.write_at(&[text.as_bytes()], 0)?;
        file.set_len(text.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::disk::SimulatedDisk;
    use std::collections::BTreeSet;

    const DAY: Duration = Duration::from_hours(24);

    #[test]
    fn each_disk_falls_due_once_in_a_period_and_at_its_own_time() {
        let starts = |disk| {
            let days = 20_000..20_028;
            Vec::from_iter(BTreeSet::from_iter(
                days.map(|day| last_start(DiskId(disk), DAY * day, DAY * 14)),
            ))
        };
        for disk in 1..=12 {
            let own = starts(disk);
            assert!(own.len() > 1 && own.windows(2).all(|two| two[1] - two[0] == DAY * 14));
        }
        let days =
            BTreeSet::from_iter((1..=12).map(|disk| starts(disk)[0].as_secs() / DAY.as_secs()));
        assert!(days.len() >= 6, "{days:?}");
    }

    #[test]
    fn a_mark_round_trips_and_a_malformed_one_is_ignored() {
        let disk = SimulatedDisk::new(1, 1 << 20);
        assert!(Mark::read(&*disk).is_err(), "it is new");
        for (seconds, damaged) in [(1_800_000_000, 5), (7, 0), (8, 9000)] {
            let mut mark = Mark {
                upto: Duration::from_secs(seconds),
                after: (seconds > 7).then_some(BlockId(seconds)),
                is_new: seconds < 9,
                damaged: (0..damaged).map(|n| BlockId(n << 40 | 0xf)).collect(),
            };
            mark.write(&*disk).expect("written");
            mark.damaged.truncate(DAMAGED_MAX);
            assert_eq!(Mark::read(&*disk).expect("readable"), Some(mark));
        }
        let file = disk.open(NAME).expect("there");
        file.write_at(&[b"yesterday"], 0).expect("written");
        assert_eq!(Mark::read(&*disk).expect("readable"), None);
    }
}
