//! Fetches block data from the cache, from a fetch in flight, or from the best replica.
//!
//! Each fetch is a hedged read (see `hedge`). A replica that refuses, is late or returns corrupt
//! data is bypassed. Corrupt, short and missing replicas are reported to the master.

use super::{
    hedge::{Range, hedge, is_final},
    loans::{LOAN_READ_BYTES_MAX, Loans},
};
use crate::{
    cache::{DiskCache, Run, Runs, Tag},
    link::{Failure, MinionFailure, Minions},
};
use bytes::{Bytes, BytesMut};
use dfs_host::task;
use dfs_proto::{
    block::BlockPlace,
    error::BlockError,
    extent::{Extent, PIECE_BYTES},
    id::BlockId,
    service::RANGES_MAX,
    session::BadReplica,
};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared, join_all},
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, mpsc, oneshot},
};

/// Maximum size of one minion read, and the alignment of read-ahead units.
pub(crate) const UNIT_BYTES: u32 = 1 << 20;

/// Units up to this size share a request, if a read misses at least so many.
const SCATTERED_BYTES_MAX: u32 = 128 << 10;
pub(crate) const SCATTERED_MIN: usize = 4;

/// Minimum range when halving after an oversized reply.
const HALVED_MIN: u32 = 4096;

/// Maximum read-ahead bytes in flight.
const AHEAD_BYTES_MAX: usize = 36 << 20;

/// Why no replica served the bytes.
#[derive(Debug, Clone)]
pub(crate) struct Unread {
    pub(crate) why: String,
    /// Every replica lacks the data or is corrupt, so a retry is useless.
    pub(crate) for_good: bool,
    /// A replica has the data, but in too many pieces for one reply.
    too_large: bool,
}

/// A range of a block that is fetched as a whole.
pub(crate) struct Unit {
    pub(crate) place: Arc<BlockPlace>,
    pub(crate) range: (u32, u32),
    /// The name of its bytes in the disk cache; `None` bypasses that cache.
    pub(crate) tag: Option<Tag>,
}

type Fetched = Shared<BoxFuture<'static, Result<Arc<Run>, Unread>>>;

struct Flight {
    start: u32,
    end: u32,
    fetched: Fetched,
}

/// The reader of blocks.
pub(crate) struct Fetcher {
    minions: Arc<Minions>,
    runs: Runs,
    pub(crate) disk: OnceLock<DiskCache>,
    loans: Arc<Loans>,
    flights: Mutex<HashMap<BlockId, Vec<Flight>>>,
    ahead: Arc<Semaphore>,
    bad: mpsc::Sender<BadReplica>,
    runtime: Handle,
}

impl Fetcher {
    /// Creates a fetcher that uses at most `cache_bytes`, including read-ahead, and reports bad
    /// replicas to `bad`.
    pub(crate) fn new(
        minions: Arc<Minions>,
        cache_bytes: u64,
        bad: mpsc::Sender<BadReplica>,
        runtime: Handle,
    ) -> Fetcher {
        let ahead = AHEAD_BYTES_MAX as u64;
        Fetcher {
            minions,
            runs: Runs::new(cache_bytes.saturating_sub(ahead).max(cache_bytes / 2)),
            loans: Arc::default(),
            disk: OnceLock::new(),
            flights: Mutex::default(),
            ahead: Arc::new(Semaphore::new(AHEAD_BYTES_MAX)),
            bad,
            runtime,
        }
    }

    /// `[start, end)` of a block, if it is in the cache.
    pub(crate) fn cached(&self, block: BlockId, start: u32, end: u32) -> Option<Bytes> {
        let run = self.runs.get(block, start, end)?;
        Some(run.slice(start, end))
    }

    pub(crate) fn has_disk(&self) -> bool {
        self.disk.get().is_some()
    }

    fn lacks(&self, unit: &Unit) -> bool {
        let (start, end) = unit.range;
        self.runs.get(unit.place.block, start, end).is_none()
    }

    /// Returns a unit without its cached start. Reads have fetched that before they counted as a stream.
    fn rest_of(&self, mut unit: Unit) -> Option<Unit> {
        let ((start, end), mut at) = (unit.range, unit.range.0);
        while at < end
            && let Some(run) = self.runs.get(unit.place.block, at, at + 1)
        {
            at = run.end;
        }
        // The next read begins within the last cached piece, and one run must have all its bytes.
        unit.range.0 = at.saturating_sub(PIECE_BYTES).max(start);
        (at < end).then_some(unit)
    }

    /// Empties the memory, because a restored cluster may reuse block ids.
    pub(crate) fn forget_all(&self) {
        self.runs.clear();
    }

    /// Caches the `content` of a whole file, which this client has just stored in `extents`.
    pub(crate) fn keep(&self, content: &Bytes, extents: &[Extent]) {
        for extent in extents {
            let from = usize::try_from(extent.file_offset).expect("within the content");
            let bytes = content.slice(from..from + extent.len as usize);
            if let Some(run) = Run::of(extent.block_offset, bytes) {
                self.runs.put(extent.block, Arc::new(run));
            }
        }
    }

    /// `[start, end)` of a block, if a borrowed replica delivers it at once.
    pub(crate) fn borrowed(&self, block: BlockId, start: u32, end: u32) -> Option<Bytes> {
        self.loans.read(block, start, end)
    }

    /// Returns `[start, end)` of a block. A miss fetches the enclosing `unit`.
    pub(crate) async fn get(
        self: &Arc<Self>,
        unit: &Unit,
        (start, end): (u32, u32),
    ) -> Result<Bytes, Unread> {
        if let Some(bytes) = self.cached(unit.place.block, start, end) {
            return Ok(bytes);
        }
        let run = self.flight(unit, (start, end), false).await?;
        Ok(run.slice(start, end))
    }

    /// Like [`Fetcher::get`], with a fetch of its own that has no other bytes.
    pub(crate) async fn get_exactly(
        &self,
        place: &BlockPlace,
        (start, end): (u32, u32),
    ) -> Result<Bytes, Unread> {
        let run = self.fetch_all(place, start, end).await?;
        Ok(run.slice(start, end))
    }

    /// Prefetches the units that are not cached, in flight, or over the read-ahead limit. Neighbours in
    /// a block share a fetch, unless their tags differ.
    pub(crate) fn read_ahead(self: &Arc<Self>, units: impl Iterator<Item = Unit>) {
        let missing = units.filter_map(|unit| self.rest_of(unit));
        let (mut units, mut joined) = (missing.peekable(), Vec::new());
        while let Some(mut unit) = units.next() {
            while let Some(next) = units.next_if(|next| {
                next.range.0 == unit.range.1
                    && unit.range.1 % UNIT_BYTES != 0
                    && (&next.place, next.tag) == (&unit.place, unit.tag)
            }) {
                unit.range.1 = next.range.1;
            }
            joined.push(unit);
        }
        self.gather(&joined, true);
        for unit in joined {
            if self.minions.may_fetch_ahead() {
                drop(self.flight(&unit, unit.range, true));
            }
        }
    }

    /// Starts the fetches of small missing units, with one request for many of a block.
    pub(crate) fn gather(self: &Arc<Self>, units: &[Unit], ahead: bool) {
        let is_wanted =
            |unit: &&Unit| unit.range.1 - unit.range.0 <= SCATTERED_BYTES_MAX && self.lacks(unit);
        let mut small = Vec::from_iter(units.iter().filter(is_wanted));
        small.sort_by_key(|unit| (unit.place.block, unit.range));
        small.dedup_by_key(|unit| (unit.place.block, unit.range));
        let of_blocks = small.chunk_by(|one, other| one.place == other.place);
        for mut rest in of_blocks.filter(|all| all.len() >= SCATTERED_MIN) {
            while !rest.is_empty() && (!ahead || self.minions.may_fetch_ahead()) {
                let mut bytes = 0;
                let fitting = rest.iter().take(RANGES_MAX).take_while(|unit| {
                    bytes += unit.range.1 - unit.range.0;
                    bytes <= UNIT_BYTES
                });
                let (now, later) = rest.split_at(fitting.count());
                self.start(
                    &now[0].place,
                    now.iter().map(|unit| (unit.range, *unit)),
                    ahead,
                );
                rest = later;
            }
        }
    }

    /// Joins a fetch in flight that covers `wanted`, or starts one.
    fn flight(self: &Arc<Self>, unit: &Unit, wanted: (u32, u32), ahead: bool) -> Fetched {
        let mut fetched = self.start(&unit.place, [(wanted, unit)].into_iter(), ahead);
        fetched.pop().unwrap_or_else(no_room)
    }

    /// Like [`Fetcher::flight`] for pairs of a wanted range and its unit, with one request for all.
    /// Omits those that exceed the read-ahead limit.
    fn start<'a>(
        self: &Arc<Self>,
        place: &Arc<BlockPlace>,
        units: impl Iterator<Item = ((u32, u32), &'a Unit)>,
        ahead: bool,
    ) -> Vec<Fetched> {
        let (mut flights, mut all) = (self.flights.lock(), Vec::new());
        let (mut parts, mut tags, mut senders) = (Vec::new(), Vec::new(), Vec::new());
        for (wanted, unit) in units {
            let (start, end) = unit.range;
            let brings = |f: &&Flight| f.start <= wanted.0 && wanted.1 <= f.end;
            if let Some(flight) = flights
                .get(&place.block)
                .and_then(|all| all.iter().find(brings))
            {
                all.push(flight.fetched.clone());
                continue;
            }
            let room = ahead.then(|| self.ahead.clone().try_acquire_many_owned(end - start));
            let Ok(room) = room.transpose() else {
                break;
            };
            let (sender, receiver) = oneshot::channel();
            let fetched = receiver
                .map(|result| result.unwrap_or_else(|_| Err(cut_short())))
                .boxed()
                .shared();
            all.push(fetched.clone());
            flights.entry(place.block).or_default().push(Flight {
                start,
                end,
                fetched,
            });
            parts.push((start, end));
            tags.push(unit.tag);
            senders.push((sender, room));
        }
        drop(flights);
        if parts.is_empty() {
            return all;
        }
        let (fetcher, place) = (self.clone(), place.clone());
        task::spawn_on(&self.runtime, async move {
            let results = match fetcher.disk.get() {
                Some(disk) => Box::pin(fetcher.fetch_through(disk, &place, &parts, &tags)).await,
                None => fetcher.fetch_parts(&place, &parts).await,
            };
            for ((unit, (sender, _room)), fetched) in parts.into_iter().zip(senders).zip(results) {
                let fetched = fetched.map(Arc::new);
                if let Ok(run) = &fetched {
                    fetcher.runs.put(place.block, run.clone());
                }
                fetcher.landed(place.block, unit);
                // A prefetch may have no receiver; its data is in the cache.
                let _ = sender.send(fetched);
            }
        });
        all
    }

    /// Like [`Fetcher::fetch_parts`], for the parts that the disk cache lacks.
    async fn fetch_through(
        &self,
        disk: &DiskCache,
        place: &BlockPlace,
        parts: &[(u32, u32)],
        tags: &[Option<Tag>],
    ) -> Vec<Result<Run, Unread>> {
        let keys = tags
            .iter()
            .map(|tag| tag.map(|tag| disk.key(place.block, tag)));
        let keyed = Vec::from_iter(parts.iter().copied().zip(keys));
        let reads = keyed
            .iter()
            .map(|&(part, key)| async move { disk.get(key?, part).await });
        let cached = join_all(Vec::from_iter(reads)).await;
        let missing = keyed.iter().zip(&cached).filter(|(_, run)| run.is_none());
        let (missing, keys): (Vec<_>, Vec<_>) = missing.map(|(keyed, _)| *keyed).unzip();
        let fetched = self.fetch_parts(place, &missing).await;
        for (key, run) in keys.into_iter().zip(&fetched) {
            if let (Some(key), Ok(run)) = (key, run) {
                disk.put(key, run);
            }
        }
        let mut fetched = fetched.into_iter();
        cached
            .into_iter()
            .filter_map(|run| run.map(Ok).or_else(|| fetched.next()))
            .collect()
    }

    /// Fetches parts together. After a failure each gets its own request, since each replica may
    /// lack another one.
    async fn fetch_parts(
        &self,
        place: &BlockPlace,
        parts: &[(u32, u32)],
    ) -> Vec<Result<Run, Unread>> {
        if parts.len() > 1 {
            self.loans.note_fetch(&self.minions, place, &self.runtime);
            if let Ok(runs) = Box::pin(self.fetch(place, parts)).await {
                return runs.into_iter().map(Ok).collect();
            }
        }
        join_all(
            parts
                .iter()
                .map(|(start, end)| self.fetch_all(place, *start, *end)),
        )
        .await
    }

    fn landed(&self, block: BlockId, unit: (u32, u32)) {
        let mut flights = self.flights.lock();
        if let Some(in_flight) = flights.get_mut(&block) {
            in_flight.retain(|f| (f.start, f.end) != unit);
            if in_flight.is_empty() {
                flights.remove(&block);
            }
        }
    }

    /// Fetches a range, by halves where its pieces are too many for one answer.
    async fn fetch_all(&self, place: &BlockPlace, start: u32, end: u32) -> Result<Run, Unread> {
        self.loans.note_fetch(&self.minions, place, &self.runtime);
        if end - start > LOAN_READ_BYTES_MAX
            && let Some(bytes) = self.loans.read_large(place.block, start, end).await
        {
            return Run::of(start, bytes).ok_or_else(cut_short);
        }
        let mut bytes = BytesMut::new();
        let (mut at, mut step) = (start, end - start);
        while at < end {
            let next = (at + step).min(end);
            let fetched = self.fetch(place, &[(at, next)]).await;
            match fetched.map(|mut runs| runs.pop().expect("one for each part")) {
                Ok(run) if (at, next) == (start, end) => return Ok(run),
                Ok(run) => {
                    bytes.extend_from_slice(&run.slice(at, next));
                    at = next;
                }
                Err(unread) if unread.too_large && step > HALVED_MIN => step /= 2,
                Err(unread) => return Err(unread),
            }
        }
        Run::of(start, bytes.freeze()).ok_or_else(cut_short)
    }

    async fn fetch(&self, place: &BlockPlace, parts: &[(u32, u32)]) -> Result<Vec<Run>, Unread> {
        let range = Range { place, parts };
        let report = |failure: &MinionFailure| self.report(place.block, failure);
        let won = hedge(&self.minions, range, &self.runtime, report).await;
        won.map_err(|failures| unread(place, &failures))
    }

    fn report(&self, block: BlockId, MinionFailure { minion, failure }: &MinionFailure) {
        let damaged = match failure {
            Failure::Damaged(_) | Failure::Refused(BlockError::Damaged { .. }) => true,
            Failure::Refused(
                BlockError::NotHere(_) | BlockError::Short { .. } | BlockError::Gone(_),
            ) => false,
            // The master detects dead minions itself, and `Unauthorized` is normal.
            _ => return,
        };
        // A stale layout leads to holes too. Only the master knows whether a file still has those bytes.
        if !matches!(failure, Failure::Refused(BlockError::Gone(_))) {
            tracing::warn!(%block, %minion, "a replica cannot be read: {failure}");
        }
        let bad = BadReplica {
            block,
            minion: *minion,
            why: failure.to_string(),
            damaged,
        };
        if self.bad.try_send(bad).is_err() {
            tracing::debug!(%block, "bad-replica report dropped: the queue is full");
        }
    }
}

fn no_room() -> Fetched {
    futures::future::ready(Err(cut_short())).boxed().shared()
}

fn cut_short() -> Unread {
    Unread {
        why: "the fetch was cancelled".to_owned(),
        for_good: false,
        too_large: false,
    }
}

fn unread(place: &BlockPlace, failures: &[MinionFailure]) -> Unread {
    let said: Vec<String> = failures.iter().map(MinionFailure::to_string).collect();
    let why = match place.replicas.is_empty() {
        true => "no minion of the cluster has it".to_owned(),
        false => said.join("; "),
    };
    Unread {
        why,
        for_good: failures.iter().all(is_final),
        too_large: failures
            .iter()
            .any(|f| matches!(f.failure, Failure::TooLarge(_))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;
    use dfs_host::{board::Board, clock::ManualClock};
    use dfs_proto::block::Capability;

    #[tokio::test]
    async fn read_ahead_over_the_limit_leaves_no_entry() {
        let clock = Arc::new(ManualClock::new());
        let waits = Board::new(clock.clone());
        let minions = Minions::new(
            &Settings::default(),
            clock,
            Arc::default(),
            waits,
            Default::default(),
        );
        let (bad, _reports) = mpsc::channel(1);
        let fetcher = Arc::new(Fetcher::new(
            Arc::new(minions),
            1 << 20,
            bad,
            Handle::current(),
        ));
        fetcher.ahead.forget_permits(AHEAD_BYTES_MAX);
        let place = Arc::new(BlockPlace {
            block: BlockId(1),
            replicas: Vec::new(),
            sealed: None,
            placement: 0,
            capability: Capability::default(),
        });
        let unit = Unit {
            place,
            range: (0, UNIT_BYTES),
            tag: None,
        };
        drop(fetcher.flight(&unit, unit.range, true));
        assert!(fetcher.flights.lock().is_empty());
    }
}
