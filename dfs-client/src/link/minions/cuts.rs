//! Finds the holder of a coded block that has a range on its own disk. Any other one must fetch it.

use super::Minions;
use crate::link::health::{Signal, State};
use dfs_proto::{
    block::BlockPlace,
    id::{BlockId, MinionId},
    minion::Liveness,
};
use lru::LruCache;
use parking_lot::Mutex;
use std::{num::NonZeroUsize, sync::Arc, time::Duration};
use tokio::{sync::OnceCell, time::timeout};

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
