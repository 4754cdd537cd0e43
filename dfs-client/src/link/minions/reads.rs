//! Chooses the replica or shard for a read, times its hedge, limits the bytes in flight, and records the
//! outcome.

use super::{Minions, Peer, medians};
use crate::link::{
    budget::{Counts, Tally},
    flow::AT_ONCE,
    health::{PATIENCE_MAX, Signal, State, patience, silence},
    order::{Order, Standing, order, take_turns},
};
use dfs_host::loan;
use dfs_proto::{
    block::BlockPlace,
    checksum::mix,
    id::{BlockId, FilesystemId, MinionId},
    minion::Liveness,
    wire::Address,
};
use lru::LruCache;
use parking_lot::Mutex;
use std::{
    num::NonZeroUsize,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{sync::OnceCell, time::timeout};

/// Smaller reads stay with one local minion; see [`share`].
const NEAR_TURN_BYTES_MIN: u32 = 256 << 10;

/// The hedge delays for one replica.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patience {
    /// The delay before hedging, subject to the budget.
    pub(crate) late: Duration,
    /// The delay before hedging regardless of the budget, if no byte arrives from the minion.
    pub(crate) silent: Duration,
}

impl Patience {
    /// Whether a replica has recently served such a read within the longest delay.
    pub(crate) fn is_measured(self) -> bool {
        self.late < PATIENCE_MAX
    }
}

impl Minions {
    /// The socket for loans of a healthy replica on this machine, and the file system to name there.
    pub(crate) fn lender(&self, place: &BlockPlace) -> Option<(PathBuf, FilesystemId)> {
        let (now, peers) = (self.clock.monotonic(), self.peers.read());
        let replicas = place.replicas.iter().filter_map(|minion| peers.get(minion));
        let socket = replicas.filter(|peer| peer.is_sound(now)).find_map(|peer| {
            match peer.addresses.first() {
                Some(Address::Unix(socket)) => Some(loan::socket_beside(socket)),
                _ => None,
            }
        });
        socket.zip(self.filesystem.get().copied())
    }

    /// Ranks a block's replicas for a read of `bytes` from `offset` on.
    pub(crate) fn order(&self, place: &BlockPlace, offset: u32, bytes: u32) -> Order {
        let (now, read) = (self.clock.monotonic(), Signal::read(bytes));
        Counts::count(&self.counts.reads);
        self.budget.lock().earn();
        // Across a distant link the disks are no limit, and each further connection starts slowly.
        let (far, are_close) = (self.far(), self.are_close());
        let peers = self.peers.read();
        let medians = medians(&peers, &place.replicas, read, now);
        let standing = |minion: &MinionId| {
            let peer = peers.get(minion);
            let near = peer.is_some_and(|p| p.near);
            let state = peer.map_or(State::Suspect, |peer| {
                peer.judge(read, &medians);
                peer.health.lock().state_for(now, read)
            });
            Standing {
                minion: *minion,
                state,
                late: peer.is_none_or(|p| p.entry.liveness != Liveness::Alive),
                near,
                far: far.contains(minion),
                share: share(*minion, place.block, near),
            }
        };
        let mut standings: Vec<Standing> = place.replicas.iter().map(standing).collect();
        order(&mut standings);
        let is_local = standings.first().is_some_and(|best| best.near);
        if are_close && (bytes >= NEAR_TURN_BYTES_MIN || !is_local) {
            take_turns(&mut standings, offset);
        }
        let trial = standings
            .iter()
            .skip(1)
            .filter(|s| matches!(s.state, State::Slow | State::Ejected) && !s.late)
            .map(|s| s.minion)
            .find(|m| peers.get(m).is_some_and(|p| p.health.lock().try_now(now)));
        Order {
            replicas: standings.into_iter().map(|s| s.minion).collect(),
            trial: trial.filter(|_| self.may_try()),
        }
    }

    /// Returns the hedge delays for a read of `bytes` from a minion.
    pub(crate) fn patience(&self, minion: MinionId, place: &BlockPlace, bytes: u32) -> Patience {
        let (now, read) = (self.clock.monotonic(), Signal::read(bytes));
        let peers = self.peers.read();
        let p95 = |m: &MinionId| peers.get(m)?.health.lock().latencies.p95(now, read);
        let others = place.replicas.iter().filter(|other| **other != minion);
        let mut late = patience(p95(&minion), others.filter_map(p95));
        if self.are_remote() {
            // The reply may be the last of those that share the client's link.
            late = (late + self.inbound.lock().delay()).min(PATIENCE_MAX);
        }
        let silent = silence(late);
        Patience { late, silent }
    }

    fn may_try(&self) -> bool {
        let may = !self.is_congested() && self.budget.lock().take_spare();
        if may {
            Counts::count(&self.counts.trials);
        }
        may
    }

    /// Takes one extra read from the budget, if it allows one, and counts it. Returns its stake.
    ///
    /// If no replica is known to be fast, the client's own link may be slow. The read then stakes the
    /// whole budget, so that only one is wasted.
    pub(crate) fn may_ask_more(&self, patience: Patience) -> Option<u64> {
        let stake = match patience.is_measured() {
            _ if self.is_congested() => None,
            true => self.budget.lock().take().then_some(0),
            false => self.budget.lock().stake(),
        };
        stake.inspect(|_| Counts::count(&self.counts.hedged))
    }

    /// Records that a hedged read was the first to arrive, and returns its stake to the budget.
    pub(crate) fn won(&self, stake: u64) {
        Counts::count(&self.counts.won);
        self.budget.lock().refund(stake);
    }

    /// Whether a read from `since` hangs although the link carries little, and the minion answers.
    pub(crate) fn is_outpaced(&self, minion: MinionId, since: Duration) -> bool {
        let peers = self.peers.read();
        let has_answered = |peer: &Peer| peer.health.lock().has_answered(since);
        !self.is_congested() && peers.get(&minion).is_some_and(has_answered)
    }

    /// Whether the master misses a minion's heartbeats.
    pub(crate) fn is_missed(&self, minion: MinionId) -> bool {
        let peers = self.peers.read();
        let peer = peers.get(&minion);
        peer.is_some_and(|p| p.entry.liveness != Liveness::Alive)
    }

    /// Records that an unresponsive minion was bypassed.
    pub(crate) fn passed_over(&self, minion: MinionId) {
        Counts::count(&self.counts.passed);
        if let Some(peer) = self.peers.read().get(&minion) {
            peer.health.lock().passed_over();
        }
    }

    /// Records that a minion lost a hedged read that was sent at `asked`.
    pub(crate) fn lost(&self, minion: MinionId, bytes: u32, asked: Duration) {
        let (now, read) = (self.clock.monotonic(), Signal::read(bytes));
        if let Some(peer) = self.peers.read().get(&minion) {
            let waited = now.saturating_sub(asked);
            peer.health.lock().lost(now, read, waited);
        }
    }

    /// Returns the read counters if they changed since the last call.
    pub(crate) fn news(&self) -> Option<Tally> {
        let tally = self.counts.tally();
        let mut reported = self.reported.lock();
        (std::mem::replace(&mut *reported, tally) != tally).then_some(tally)
    }

    /// Returns the monotonic time used for latencies.
    pub(crate) fn now(&self) -> Duration {
        self.clock.monotonic()
    }
}

/// Returns the rendezvous hash that spreads blocks over equally ranked minions. Local minions use
/// one value for all blocks: they share CPUs, and alternating between processes costs wake-ups.
fn share(minion: MinionId, block: BlockId, near: bool) -> u64 {
    let block = if near { 0 } else { block.0 };
    mix(block ^ (u64::from(minion.0) << 48))
}

/// The most blocks whose cuts are remembered.
const BLOCKS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");
/// The longest wait for the cuts. Reads work without them.
const WAIT_MAX: Duration = Duration::from_millis(200);
/// The age at which cuts are fetched again, because a minion's failure or return changes them.
const TERM: Duration = Duration::from_secs(30);

/// The offsets at which the data shards begin, with their holders. Concurrent reads share one request.
type Answer = Arc<OnceCell<Vec<(u32, MinionId)>>>;

/// The cuts by block and placement, each with the time of its request.
pub(super) struct Cuts(Mutex<LruCache<(BlockId, u32), (Answer, Duration)>>);

impl Default for Cuts {
    fn default() -> Cuts {
        Cuts(Mutex::new(LruCache::sparse(BLOCKS_MAX)))
    }
}

impl Minions {
    /// Moves the holder of the bytes at `offset` to the front of `ranked`, if it is healthy.
    pub(crate) async fn prefer_holder(
        &self,
        place: &BlockPlace,
        (offset, bytes): (u32, u32),
        ranked: &mut [MinionId],
    ) {
        let (Some(shape), Some(&first)) = (place.shape(), ranked.first()) else {
            return;
        };
        if shape.data == 1 {
            return;
        }
        let now = self.clock.monotonic();
        let answer = {
            let mut cuts = self.cuts.0.lock();
            let known =
                cuts.get_or_insert_mut((place.block, place.placement), || (Answer::default(), now));
            if now > known.1 + TERM {
                *known = (Answer::default(), now);
            }
            Arc::clone(&known.0)
        };
        let cuts = answer.get_or_init(|| self.fetch_cuts(first, place)).await;
        let Some((_, holder)) = cuts.iter().rfind(|(start, _)| *start <= offset) else {
            return;
        };
        let is_healthy = self.peers.read().get(holder).is_some_and(|peer| {
            peer.entry.liveness == Liveness::Alive
                && peer.health.lock().state_for(now, Signal::read(bytes)) == State::Healthy
        });
        if let Some(at) = ranked
            .iter()
            .position(|minion| minion == holder)
            .filter(|_| is_healthy)
        {
            ranked[..=at].rotate_right(1);
        }
    }

    async fn fetch_cuts(&self, minion: MinionId, place: &BlockPlace) -> Vec<(u32, MinionId)> {
        let what = ("the cuts of a block", 10 * WAIT_MAX);
        let call = self.call(minion, None, what, |client, context| async move {
            client
                .cuts(context, place.capability.clone(), place.block)
                .await
        });
        timeout(WAIT_MAX, call)
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or_default()
    }
}

/// A guard that counts bytes as in flight.
pub(super) struct Transfer<'a> {
    minions: &'a Minions,
    bytes: u32,
    arrived: bool,
}

impl Transfer<'_> {
    /// Marks the transfer as completed. A plain drop counts it as abandoned.
    pub(super) fn have_arrived(mut self) {
        self.arrived = true;
        self.minions.fetches.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let Minions { clock, inbound, .. } = self.minions;
        let now = clock.monotonic();
        inbound.lock().end(self.bytes, self.arrived, now);
    }
}

impl Minions {
    /// Registers a fetch of `bytes` without waiting.
    pub(super) fn fetching(&self, bytes: u32) -> Transfer<'_> {
        let now = self.clock.monotonic();
        self.inbound.lock().begin(bytes, now);
        Transfer {
            minions: self,
            bytes,
            arrived: false,
        }
    }

    /// A number that grows whenever data moves to or from a minion.
    pub(crate) fn traffic(&self) -> u64 {
        self.moved() + self.fetches.load(Ordering::Relaxed)
    }

    /// Whether read-ahead may start. The limit is doubled, so that prefetches are in flight when
    /// demanded data arrives.
    pub(crate) fn may_fetch_ahead(&self) -> bool {
        self.inbound.lock().has_room(AT_ONCE * 2)
    }

    /// Returns one reader's read-ahead limit, if the bandwidth is known.
    pub(crate) fn fetched_at_once(&self) -> Option<u64> {
        self.inbound.lock().within(AT_ONCE)
    }

    /// Whether replies queue on this client's own link. An extra read would only delay the others.
    pub(crate) fn is_congested(&self) -> bool {
        self.inbound.lock().is_congested()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn first(block: u64, near: bool) -> u32 {
        let best = (1..=3).max_by_key(|minion| share(MinionId(*minion), BlockId(block), near));
        best.expect("one of three")
    }

    #[test]
    fn blocks_are_divided_among_machines_and_not_within_one() {
        let of_blocks = |near| {
            (0..1000)
                .map(|block| first(block, near))
                .collect::<Vec<_>>()
        };
        let far = of_blocks(false);
        for minion in 1..=3 {
            let part = far.iter().filter(|one| **one == minion).count();
            assert!((250..420).contains(&part), "{part}");
        }
        assert_eq!(far, of_blocks(false), "the choice is stable");
        let near: BTreeSet<u32> = of_blocks(true).into_iter().collect();
        assert_eq!(near.len(), 1);
    }
}
