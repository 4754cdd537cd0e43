//! Sharded LRU read cache of block data, bounded in bytes.
//!
//! Block data is immutable (D1), so entries need no invalidation. A run is the data of one minion
//! reply. It is cached and evicted whole, because its pieces share one buffer.

use bytes::Bytes;
use dfs_proto::id::BlockId;
use lru::LruCache;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// Few, because each evicts by itself, and many streams fill small ones unevenly.
const SHARDS: u64 = 4;

/// A run of this size keeps its place in the order of eviction when it is read. The consumed runs of
/// streams would otherwise evict the prefetched ones.
const STREAMED_BYTES_MIN: u32 = 512 << 10;

/// Verified bytes of a block, contiguous.
#[derive(Debug)]
pub(crate) struct Run {
    pub(super) start: u32,
    pub(crate) end: u32,
    all: Bytes,
}

impl Run {
    /// Creates a run; returns `None` if it is empty or its end overflows.
    pub(crate) fn of(start: u32, all: Bytes) -> Option<Run> {
        let end = start.checked_add(u32::try_from(all.len()).ok()?)?;
        (end > start).then_some(Run { start, end, all })
    }

    fn bytes(&self) -> u64 {
        u64::from(self.end - self.start)
    }

    /// Whether the run contains all of `[start, end)`.
    pub(crate) fn covers(&self, start: u32, end: u32) -> bool {
        self.start <= start && end <= self.end
    }

    /// Returns `[start, end)` without copying. The run must cover it.
    pub(crate) fn slice(&self, start: u32, end: u32) -> Bytes {
        let from = (start - self.start) as usize;
        self.all.slice(from..(end - self.start) as usize)
    }
}

#[derive(Debug)]
struct Shard {
    runs: LruCache<(BlockId, u32), Arc<Run>>,
    starts: HashMap<BlockId, BTreeMap<u32, u32>>,
    bytes: u64,
}

impl Shard {
    fn forget(&mut self, block: BlockId, start: u32) {
        if let Some(run) = self.runs.pop(&(block, start)) {
            self.bytes -= run.bytes();
        }
        if let Some(starts) = self.starts.get_mut(&block) {
            starts.remove(&start);
            if starts.is_empty() {
                self.starts.remove(&block);
            }
        }
    }
}

/// The cached runs.
#[derive(Debug)]
pub(crate) struct Runs {
    shards: Vec<Mutex<Shard>>,
    shard_bytes_max: u64,
}

impl Runs {
    /// Creates a cache of at most `bytes_max` bytes.
    pub(crate) fn new(bytes_max: u64) -> Runs {
        let shard = || {
            Mutex::new(Shard {
                runs: LruCache::unbounded(),
                starts: HashMap::new(),
                bytes: 0,
            })
        };
        Runs {
            shards: (0..SHARDS).map(|_| shard()).collect(),
            shard_bytes_max: bytes_max / SHARDS,
        }
    }

    /// One block's neighbouring megabytes lie in different shards, so that one large file can fill
    /// the whole cache.
    fn shard(&self, block: BlockId, at: u32) -> &Mutex<Shard> {
        let mixed = (block.0 ^ u64::from(at >> 20).wrapping_mul(0x9E37_79B9)) % SHARDS;
        let index = usize::try_from(mixed).expect("is small");
        &self.shards[index]
    }

    /// Returns a run that covers `[start, end)` and marks a short one as recently used.
    pub(crate) fn get(&self, block: BlockId, start: u32, end: u32) -> Option<Arc<Run>> {
        let found = self.get_in(self.shard(block, start), block, start, end);
        // A run belongs to the megabyte it begins in, which may be the one before.
        found.or_else(|| {
            let before = start.checked_sub(1 << 20)?;
            self.get_in(self.shard(block, before), block, start, end)
        })
    }

    fn get_in(
        &self,
        shard: &Mutex<Shard>,
        block: BlockId,
        start: u32,
        end: u32,
    ) -> Option<Arc<Run>> {
        let mut shard = shard.lock();
        let (&at, &until) = shard.starts.get(&block)?.range(..=start).next_back()?;
        if until < end {
            return None;
        }
        match until - at < STREAMED_BYTES_MIN {
            true => shard.runs.get(&(block, at)).cloned(),
            false => shard.runs.peek(&(block, at)).cloned(),
        }
    }

    /// Drops all runs.
    pub(crate) fn clear(&self) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.runs.clear();
            shard.starts.clear();
            shard.bytes = 0;
        }
    }

    /// Caches a run, replacing a shorter one with the same start.
    pub(crate) fn put(&self, block: BlockId, run: Arc<Run>) {
        let mut shard = self.shard(block, run.start).lock();
        let known = shard.starts.get(&block).and_then(|s| s.get(&run.start));
        if known.is_some_and(|end| *end >= run.end) {
            return;
        }
        shard.forget(block, run.start);
        shard.bytes += run.bytes();
        let starts = shard.starts.entry(block).or_default();
        starts.insert(run.start, run.end);
        shard.runs.put((block, run.start), run);
        while shard.bytes > self.shard_bytes_max {
            let Some((&(block, start), _)) = shard.runs.peek_lru() else {
                break;
            };
            shard.forget(block, start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(start: u32, len: u32) -> Run {
        let byte = |at: u32| u8::try_from(at % 251).unwrap();
        Run::of(start, (start..start + len).map(byte).collect()).unwrap()
    }

    #[test]
    fn a_consumed_run_of_a_stream_leaves_before_a_prefetched_one() {
        let runs = Runs::new(SHARDS * 2 * u64::from(STREAMED_BYTES_MIN));
        let [consumed, prefetched, next] = [1, 2, 3].map(|number| BlockId(number * SHARDS));
        let put = |block| runs.put(block, Arc::new(run(0, STREAMED_BYTES_MIN)));
        put(consumed);
        put(prefetched);
        assert!(runs.get(consumed, 0, 10).is_some());
        put(next);
        assert!(runs.get(prefetched, 0, 10).is_some() && runs.get(consumed, 0, 10).is_none());
    }

    #[test]
    fn the_cache_is_bounded_and_evicts_the_oldest_runs() {
        let runs = Runs::new(SHARDS * 1000);
        for i in 0..100u32 {
            runs.put(BlockId(16), Arc::new(run(i * 100, 100)));
        }
        assert!(runs.get(BlockId(16), 0, 100).is_none());
        let last = runs.get(BlockId(16), 9950, 10_000).unwrap();
        assert_eq!(
            last.slice(9999, 10_000)[0],
            u8::try_from(9999 % 251).unwrap()
        );
        assert!(runs.get(BlockId(16), 9950, 10_001).is_none());
        assert!(runs.get(BlockId(17), 9950, 10_000).is_none());
        let kept: u64 = runs.shards.iter().map(|s| s.lock().bytes).sum();
        assert_eq!(kept, 1000);
    }
}
