//! Frees the master's disk: starts checkpoints, purges the log as far as no other member needs it (M20), and
//! rewrites the tables when much of their file is free. LMDB never returns free pages.

use super::{
    fault::{GroupError, stopped},
    group::{Group, Raft},
    image::Stage,
    types::EntryId,
};
use dfs_host::{settings::show_bytes, threads};
use std::{io, sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, sleep};

/// Maximum wait for openraft to take note of a checkpoint.
const NOTE_TIMEOUT: Duration = Duration::from_millis(500);
/// A log of this size is retained for an absent member even if an image would be smaller.
const ABSENT_BYTES: u64 = 1 << 30;
/// Each entry takes 40 bytes of memory. The log may have this many, or one for each page of the tables.
const ENTRIES: u64 = 4_000_000;
/// Maximum bytes that one purge frees, because appends wait for it.
const PURGE_BYTES_MAX: u32 = 1 << 30;

/// The sizes that limit the log.
#[derive(Clone, Copy, Default)]
struct Room {
    log: u64,
    entries: u64,
    segments: usize,
    tables: u64,
    free: u64,
    /// The free bytes that keep the master writable until the next purge.
    floor: u64,
}

impl Room {
    /// Whether the log may grow on for a member.
    fn allows(&self, advances: bool) -> bool {
        let has_disk = match advances {
            true => self.segments <= 2 || self.free > self.floor,
            false => self.log <= self.tables.max(ABSENT_BYTES).min(self.free / 4),
        };
        has_disk && self.entries <= ENTRIES.max(self.tables / 4096)
    }
}

impl Group {
    /// Starts a checkpoint of the tables and purges the entries that earlier checkpoints cover.
    pub async fn checkpoint(&self) -> Result<(), GroupError> {
        let raft = self.raft()?;
        self.expire_image().await;
        self.shared.journal.sync_soon();
        // Purge first: its syncs would queue behind the checkpoint's writes and stall all requests.
        self.purge(&raft).await?;
        // The machine is locked for long only while an image replaces its tables.
        self.raft()?;
        self.shared.machine.lock().checkpoint().map_err(stopped)?;
        Ok(())
    }

    /// Purges the log up to the last checkpoint, or up to the entries that another member needs.
    async fn purge(&self, raft: &Raft) -> Result<(), GroupError> {
        let checkpointed = self.shared.reader.checkpointed().index;
        let has_no_standbys = self.has_several_voters();
        let sizes = self.shared.journal.with_free(move |log| {
            if has_no_standbys {
                log.hold(u32::MAX);
            }
            let room = Room {
                log: log
                    .segments
                    .iter()
                    .map(|segment| u64::from(segment.bytes))
                    .sum(),
                entries: log.entries.len() as u64,
                segments: log.segments.len(),
                ..Room::default()
            };
            let last_segment = log
                .entries
                .front()
                .map_or(0, |first| first.at.segment)
                .saturating_add(PURGE_BYTES_MAX / log.segment_bytes);
            let beyond = log
                .entries
                .partition_point(|entry| entry.at.segment <= last_segment);
            let most = log
                .entries
                .get(beyond)
                .map_or(u64::MAX, |entry| entry.place.index);
            Ok((log.purged().map_or(0, |place| place.index), most, room))
        });
        let (purged, most, room) = sizes.await.map_err(stopped)?;
        let mut upto = checkpointed.min(most);
        if self.is_replicated() {
            upto = self.unneeded(purged, upto, room);
        }
        if upto > purged {
            raft.trigger().snapshot().await.map_err(stopped)?;
            let noted = raft.wait(Some(NOTE_TIMEOUT));
            let is_noted = |id: &EntryId| id.index + 1 >= upto;
            // After a timeout, the purge ends at an earlier checkpoint.
            let is_whole = noted
                .metrics(|now| now.snapshot.as_ref().is_some_and(is_noted), "")
                .await
                .is_ok();
            raft.trigger().purge_log(upto - 1).await.map_err(stopped)?;
            // A later instance knows nothing of this purge.
            if is_whole && raft.is_initialized().await.is_ok() {
                self.peers.arrears.lock().abandoned = upto;
            }
        }
        Ok(())
    }

    /// The last index that this instance has given up.
    #[cfg(test)]
    pub(crate) fn purged(&self) -> u64 {
        self.peers.arrears.lock().abandoned
    }

    /// Lowers `upto` to spare the entries that other members need, as far as there is room.
    fn unneeded(&self, purged: u64, upto: u64, room: Room) -> u64 {
        let growth = room
            .log
            .saturating_sub(self.log_bytes.swap(room.log, Ordering::Relaxed));
        let room = Room {
            tables: self.shared.reader.file_bytes().map_or(0, |(used, _)| used),
            free: self.disk.space().map_or(0, |space| space.free),
            floor: self.reserve / 2 + growth,
            ..room
        };
        let (peers, now, mut others) = (
            self.peers.all(),
            self.peers.now(),
            self.latest_membership().members,
        );
        others.remove(&self.peers.member);
        let mut arrears = self.peers.arrears.lock();
        arrears.retain(|id| others.contains_key(id));
        let start = purged.max(arrears.abandoned);
        let needs = others.keys().filter_map(|id| {
            let (own, peer) = (arrears.of(*id), peers.get(id));
            let synced = peer
                .map_or(start, |peer| peer.state.synced)
                .max(own.reached);
            let has = own.image.map_or(synced, |(index, _)| index);
            // A running member behind the log's start will need the entries after its image.
            let is_useful = has >= start || peer.is_some_and(|peer| peer.answers(now));
            let advances = has >= start && (own.image.is_some() || own.advances(now));
            (is_useful && (room.allows(advances) || room.allows(false))).then_some(has)
        });
        needs.fold(upto, u64::min)
    }
}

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

    #[test]
    fn m20_only_the_room_limits_the_log_of_a_member_that_advances() {
        let allows = |log: u64, free: u64, entries| {
            let room = Room {
                log: log << 30,
                entries,
                segments: 64,
                tables: 20 << 30,
                free: free << 30,
                floor: 1 << 30,
            };
            (room.allows(true), room.allows(false))
        };
        assert_eq!(allows(10, 500, 1), (true, true));
        assert_eq!(allows(30, 500, 1), (true, false), "an image is smaller");
        assert_eq!(allows(10, 2, 1), (true, false));
        assert_eq!(allows(10, 1, 1), (false, false));
        assert_eq!(allows(10, 500, 100_000_000), (false, false), "memory");
    }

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
