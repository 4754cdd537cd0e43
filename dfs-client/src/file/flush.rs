//! Write-back: buffers writes, and decides when they are sent and committed.
//!
//! Errors are recorded on the file and reported once per handle. A timed-out wait is returned only
//! to its caller, because the write-back continues.

use super::{
    core::Core,
    state::{File, Mapping, State},
};
use crate::{error::Error, write::Charge};
use dfs_host::task;
use dfs_proto::{extent::FileRange, time::Timestamp};
use futures::future::join_all;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// A shorter gap before a write at the end of a file is stored as zeros, as in a block of a local disk.
/// Each such hole would cost an extent, and `rsync -S` leaves one in most pages of a database.
const GAP_BYTES_MIN: u64 = 4096;
/// A longer write is worth an extent of its own.
const PADDED_BYTES_MAX: usize = 64 << 10;

/// The kind of bytes that enter the buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Put {
    /// Pages of a mapping, which need no write lease.
    Pages,
    /// A write that succeeds at once.
    Write,
    /// A write that waits for its commit, and can still fail.
    WriteThrough,
    /// The last byte of a range of zeros that begins here. It needs a range without data.
    EndOfZeros(u64),
}

impl File {
    /// Reserves space and budget for the zeros between the end of the file and a write, if that gap is
    /// short. Never waits. The caller holds the write lease, so no other client has written there.
    fn reserve_gap(&self, state: &mut State, offset: u64, len: usize) -> Option<u32> {
        let gap = offset.checked_sub(state.size())?;
        let is_short = (1..GAP_BYTES_MIN).contains(&gap) && (1..=PADDED_BYTES_MAX).contains(&len);
        if !is_short || state.committed.stale {
            return None;
        }
        let charge = self.core.grants.try_charge(state.account.as_ref()?, gap)?;
        let gap = u32::try_from(gap).ok()?;
        self.core
            .try_room(gap)
            .then(|| state.buffer.charge(charge))?;
        Some(gap)
    }

    /// Records the kind of a write that is about to enter the buffer.
    fn note_write(self: &Arc<Self>, state: &mut State, range: FileRange, kind: Put) {
        state.has_accepted =
            kind != Put::WriteThrough || state.has_accepted && !state.buffer.is_empty();
        let is_first_page = kind == Put::Pages && state.buffer.is_empty();
        state.note_write(range, kind == Put::Pages);
        if is_first_page {
            self.confirm_soon(state, range);
        }
    }

    /// Whether bytes cannot enter the buffer now. A write needs the lease, and no earlier one in the backlog.
    /// Pages must not replace a pending write.
    fn refuses(&self, state: &mut State, offset: Option<u64>, len: u64, kind: Put) -> bool {
        let range = offset.map(|at| FileRange::of(at, len));
        let is_open = !state.errors.is_lost() && !state.is_collected;
        let may_write = state.may_write() && !self.is_late(state) && !state.overhangs();
        !is_open
            || match (kind, range) {
                (Put::Pages, _) => {
                    range.is_some_and(|range| state.pages.overwritten(range).is_some())
                }
                (Put::EndOfZeros(start), Some(FileRange { end, .. })) => {
                    !may_write || !state.is_blank(FileRange { start, end })
                }
                _ => !may_write,
            }
    }

    /// Buffers a write and returns its offset, or `None` if the file [refuses](File::refuses) it.
    /// The caller has reserved dirty-byte budget; this releases any unused part.
    pub(crate) fn put(
        self: &Arc<Self>,
        offset: Option<u64>,
        data: &[u8],
        kill_privileges: bool,
        kind: Put,
        charge: &mut Option<Charge>,
    ) -> Result<Option<u64>, Error> {
        let (mtime, now, claimed) = (self.core.master.now(), self.core.now(), kind != Put::Pages);
        let mut state = self.state.lock();
        if self.refuses(&mut state, offset, data.len() as u64, kind) {
            let lost = state.errors.is_lost();
            drop(state);
            self.core.give_back(data.len() as u64);
            return match lost {
                true => Err(Error::HandleLost(self.inode)),
                false => Ok(None),
            };
        }
        let place = offset.unwrap_or_else(|| state.size());
        let padded: Vec<u8>;
        let (mut offset, mut data) = (place, data);
        if claimed && let Some(gap) = self.reserve_gap(&mut state, place, data.len()) {
            padded = [&vec![0; gap as usize], data].concat();
            (offset, data) = (place - u64::from(gap), &padded);
        }
        if !claimed
            && state.mapping == Mapping::Passed
            && state.has_write_lease()
            && !state.committed.stale
            && !self.is_late(&state)
        {
            // These pages may share a commit with writes, which the master must not clip.
            let room = usize::try_from(state.size().saturating_sub(offset)).unwrap_or(usize::MAX);
            let (inside, beyond) = data.split_at(room.min(data.len()));
            self.core.give_back(beyond.len() as u64);
            if inside.is_empty() {
                return Ok(Some(offset));
            }
            data = inside;
        }
        let is_first = state.buffer.is_empty();
        let range = FileRange::of(offset, data.len() as u64);
        self.note_write(&mut state, range, kind);
        let buffer = &mut state.buffer;
        let put = buffer.put(offset, data, mtime, kill_privileges, charge.take());
        let starts_aging = buffer.start_aging();
        state.lease.note_write(now, data.len());
        let was_committing = std::mem::take(&mut state.base.stamp.commits_all);
        if is_first || !claimed {
            // The time at which a page was changed is unknown.
            state.base.since = if claimed { mtime } else { Timestamp::EPOCH };
            self.note_base(&mut state);
        } else if was_committing {
            self.record_base(&mut state);
        }
        let has_many_records = self.record_write(&mut state, offset, data, kill_privileges);
        let starts_write_back = has_many_records || put.starts_write_back && !state.fits_a_batch();
        drop(state);
        if put.overwritten > 0 {
            self.core.give_back(put.overwritten);
        }
        if starts_aging {
            self.core.note_dirty(self.inode);
        }
        if starts_write_back {
            self.kick();
        }
        Ok(Some(place))
    }

    /// Starts write-back once the file's dirty data has aged.
    pub(crate) fn aged(self: &Arc<Self>) {
        self.state.lock().buffer.stop_aging();
        self.review_origins();
        if self.is_unsent() {
            self.kick();
        }
    }

    /// Starts write-back in a background task.
    pub(crate) fn kick(self: &Arc<Self>) {
        let file = self.clone();
        task::spawn_on(&self.core.runtime, async move {
            file.write_back().await;
        });
    }

    /// Sends and commits the current dirty data.
    async fn write_back(self: &Arc<Self>) {
        self.send_dirty(false).await;
        // Errors are recorded on the file.
        let _ = self.commit().await;
        if self.state.lock().buffer.has_backlog() {
            self.kick();
        }
    }

    /// Waits until all earlier writes are committed or have failed. Cancel-safe: work that has
    /// started continues.
    pub(crate) async fn flush(self: &Arc<Self>) -> Result<(), Error> {
        let writes = self.replicate(false).await?;
        loop {
            self.commit().await?;
            if self.state.lock().buffer.is_committed(writes) {
                return self.delivered().await;
            }
            // A rejected commit has sent a batch again.
            self.arrival(writes).await?;
        }
    }

    /// Sends the dirty data, and waits until all earlier writes are replicated or have failed.
    /// Returns the number of the last such write.
    pub(super) async fn replicate(self: &Arc<Self>, sync: bool) -> Result<u64, Error> {
        self.send_dirty(sync).await;
        // Count only now: concurrent writes may have joined the same batch.
        let writes = self.state.lock().buffer.writes();
        self.arrival(writes).await?;
        Ok(writes)
    }

    /// Sends the dirty data to minions, which sync it if `sync` is set.
    async fn send_dirty(self: &Arc<Self>, sync: bool) {
        if self.state.lock().buffer.is_behind_inline() {
            // So that the next small write can go inline too.
            let _ = self.commit().await;
        }
        let numbers = self.state.lock().take();
        join_all(numbers.into_iter().map(|n| self.send_batch(n, sync))).await;
    }
}

const POLL: Duration = Duration::from_millis(250);

/// Returns a number that grows whenever bytes of the client's appends reach a minion.
pub(crate) fn traffic(core: &Core) -> u64 {
    core.minions.moved() + core.minions.delivered()
}

/// The progress of one flush. Its caller supplies a *mark*, which changes with each completed step.
pub(crate) struct Progress<'a> {
    core: &'a Core,
    mark: u64,
    /// The bytes that minions had acknowledged at the last change of the mark.
    delivered: u64,
    traffic: u64,
    at: Instant,
}

impl Progress<'_> {
    pub(crate) fn new(core: &Core, mark: u64) -> Progress<'_> {
        Progress {
            core,
            mark,
            delivered: core.minions.delivered(),
            traffic: traffic(core),
            at: Instant::now(),
        }
    }

    /// Returns the time since the last progress. One step can take long on a narrow link, so moving
    /// bytes count too. Far more than all buffered bytes belong to other files, or to retries.
    pub(crate) fn stalled_for(&mut self, mark: u64) -> Duration {
        let core = self.core;
        let may_be_own = core.minions.delivered() - self.delivered <= 2 * core.settings.dirty_bytes;
        if self.mark != mark {
            *self = Progress::new(core, mark);
        } else if may_be_own && self.traffic != traffic(core) {
            (self.traffic, self.at) = (traffic(core), Instant::now());
        }
        self.at.elapsed()
    }

    /// Returns once there has been no progress for `limit`.
    pub(crate) async fn until_stalled(
        core: &Core,
        mark: impl Fn() -> u64,
        limit: impl Fn() -> Duration,
    ) {
        let mut progress = Progress::new(core, mark());
        while progress.stalled_for(mark()) < limit() {
            sleep(POLL).await;
        }
    }
}
