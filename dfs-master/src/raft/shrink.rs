//! Rewrites the tables when much of their file is free. LMDB reuses free pages, but never returns them.

use super::{group::Group, image::Stage};
use dfs_host::{settings::show_bytes, threads};
use std::{io, time::Duration};
use tokio::time::{Instant, sleep};

/// The interval between two measurements, which is that of checkpoints.
const INTERVAL: Duration = Duration::from_secs(5);
/// Fewer free bytes are not worth a rewrite.
const FREE_BYTES_MIN: u64 = 4 << 20;
/// LMDB reuses the pages that a checkpoint frees only this many checkpoints later.
const CHECKPOINTS_UNTIL_REUSE: u64 = 3;
/// The limits of the pause between two rewrites. It doubles while the file keeps swelling.
const PAUSE_MIN: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Decides when to rewrite. Pure.
#[derive(Default)]
struct Schedule {
    /// The file's length and the churn at the previous measurement.
    before: (u64, u64),
    pause: Duration,
    not_before: Duration,
}

impl Schedule {
    fn is_due(&mut self, now: Duration, (used, free): (u64, u64), churn: u64) -> bool {
        let (length, earlier) = std::mem::replace(&mut self.before, (used + free, churn));
        let spare = free.saturating_sub(churn.max(earlier) * CHECKPOINTS_UNTIL_REUSE);
        // A file that grows despite its free pages has a long reader, which would keep the old file too.
        length == used + free && spare >= FREE_BYTES_MIN.max(used / 10) && now >= self.not_before
    }

    fn note_attempt(&mut self, began: Duration, ended: Duration) {
        self.pause = match began < self.not_before + self.pause.max(10 * PAUSE_MIN) {
            true => (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX),
            false => PAUSE_MIN,
        };
        self.not_before = ended + self.pause;
    }
}

/// Whether a copy of `bytes` leaves the log its free disk, and the master enough room to stay writable.
fn fits(bytes: u64, (free, reusable): (u64, u64), reserve: u64) -> bool {
    free > bytes + reserve / 4 && free.saturating_add(reusable) > bytes + reserve / 2
}

impl Group {
    /// Shrinks the tables' file whenever that is due. Never returns.
    pub async fn keep_shrinking(&self) {
        let mut schedule = Schedule::default();
        loop {
            sleep(INTERVAL).await;
            let (now, (used, free)) = (
                self.peers.now(),
                self.shared.reader.file_bytes().unwrap_or_default(),
            );
            if schedule.is_due(now, (used, free), self.rewriter.take_churn())
                && self.has_room_for(used)
                && self.arriving.try_lock().is_ok_and(|image| {
                    !matches!(
                        image.as_ref().map(|one| &one.stage),
                        Some(Stage::Loading(..))
                    )
                })
            {
                match self.rewrite().await {
                    Ok(()) => tracing::info!(
                        "rewrote the tables, whose file had {} free",
                        show_bytes(free)
                    ),
                    Err(error) => {
                        tracing::info!("a rewrite of the tables will be retried: {error}")
                    }
                }
                schedule.note_attempt(now, self.peers.now());
            }
        }
    }

    fn has_room_for(&self, bytes: u64) -> bool {
        let (_, reusable) = self.shared.reader.file_bytes().unwrap_or_default();
        self.disk
            .space()
            .is_ok_and(|space| fits(bytes, (space.free, reusable), self.reserve))
    }

    async fn rewrite(&self) -> io::Result<()> {
        let rewriter = self.rewriter.clone();
        threads::blocking(move || rewriter.begin())
            .await?
            .map_err(io::Error::other)?;
        loop {
            let (rewriter, began) = (self.rewriter.clone(), Instant::now());
            if !self.has_room_for(0) {
                threads::blocking(move || rewriter.cancel()).await?;
                return Err(io::ErrorKind::StorageFull.into());
            }
            if threads::blocking(move || rewriter.step())
                .await?
                .map_err(io::Error::other)?
            {
                return Ok(());
            }
            // The log and the queries get half of the disk's time.
            sleep(began.elapsed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the rewrites of 100 MiB of rows in a day. `load` gives the free MiB and the churn of a round.
    fn rewrites(load: impl Fn(u32) -> (u64, u64)) -> usize {
        let mut schedule = Schedule::default();
        let rounds = (0..24 * 720).filter(|round| {
            let (now, (free, churn)) = (INTERVAL * *round, load(*round));
            let is_due = schedule.is_due(now, (100 << 20, free << 20), churn << 20);
            if is_due {
                schedule.note_attempt(now, now);
            }
            is_due
        });
        rounds.count()
    }

    #[test]
    fn reusable_pages_let_a_master_that_was_full_shrink() {
        assert!(fits(1, (113, 132), 256));
        assert!(!fits(1, (113, 5), 256));
        assert!(!fits(60, (113, 132), 256));
    }

    #[test]
    fn only_pages_that_stay_unused_cause_a_rewrite() {
        assert_eq!(rewrites(|round| (if round < 3 { 30 } else { 0 }, 0)), 1);
        assert_eq!(rewrites(|_| (9, 0)), 0);
        assert_eq!(rewrites(|_| (150, 50)), 0, "steady churn");
        assert_eq!(rewrites(|round| (round.into(), 1)), 0, "a long reader");
        let bursts = rewrites(|round| (if round % 24 < 3 { 60 } else { 0 }, 0));
        assert!((2..15).contains(&bursts), "{bursts}");
    }
}
