//! The destinations of flushes.
//!
//! The appends of one block are in order, so one link, one thread and one disk of each minion carry them.
//! On a machine with many processors, a large file therefore fills several blocks in turns.

use super::{block::OpenBlock, pieces::Load};
use dfs_proto::extent::BLOCK_BYTES_MAX;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum bytes in flight per block, and the length of a turn. Further appends wait unsent, so that the
/// minions' timeouts exclude that queueing.
const WINDOW_BYTES: u32 = 8 << 20;

/// More than one window is in flight only if the link delivers it in this time. It affects only speed.
const QUEUE_TIME: Duration = Duration::from_millis(100);

/// A flush destination with its current block, if any.
#[derive(Debug)]
pub(crate) struct Share {
    pub(super) block: Mutex<Option<Arc<OpenBlock>>>,
    /// Held while the block is being replaced.
    pub(super) replacing: tokio::sync::Mutex<()>,
    /// Limits the bytes in flight.
    window: Semaphore,
    /// The destinations that take turns with this one, and their number.
    others: OnceLock<Vec<Share>>,
    width: usize,
    /// Limits the bytes in flight to all of them. Each byte counts `weight` times, so that a slow link
    /// carries only one window.
    common: Semaphore,
    weight: AtomicU32,
    admitting: tokio::sync::Mutex<()>,
}

/// A load's place in the windows.
pub(super) struct Admitted<'a> {
    /// The destination whose turn it is.
    pub(super) share: &'a Share,
    weight: u32,
    _permits: [SemaphorePermit<'a>; 2],
}

impl Default for Share {
    fn default() -> Share {
        Share::of(1)
    }
}

impl Share {
    /// A destination that fills up to `width` blocks at once.
    pub(crate) fn of(width: usize) -> Share {
        Share {
            block: Mutex::default(),
            replacing: tokio::sync::Mutex::default(),
            window: Semaphore::new(WINDOW_BYTES as usize),
            others: OnceLock::new(),
            width,
            common: Semaphore::new(width * WINDOW_BYTES as usize),
            weight: AtomicU32::new(u32::MAX),
            admitting: tokio::sync::Mutex::default(),
        }
    }

    /// The bytes in flight that keep all blocks busy.
    pub(crate) fn in_flight_max(&self) -> u64 {
        (self.width as u64 + 1) * u64::from(WINDOW_BYTES)
    }

    /// Waits for room in the windows.
    pub(super) async fn admit(&self, load: &Load) -> Option<Admitted<'_>> {
        // The weight must be that of the admission, and not of the start of the wait.
        let first = self.admitting.lock().await;
        let weight = self
            .weight
            .load(Relaxed)
            .min(u32::try_from(self.width).ok()?);
        let common = self.common.acquire_many(load.bytes * weight).await.ok()?;
        let share = self.for_load(load);
        let own = share.window.acquire_many(load.bytes).await.ok()?;
        drop(first);
        Some(Admitted {
            share,
            weight,
            _permits: [common, own],
        })
    }

    /// Adapts the common window to the time that a load has taken.
    pub(super) fn note_sent(&self, load: &Admitted<'_>, took: Duration) {
        let weight = (took * load.weight).as_micros() / QUEUE_TIME.as_micros() + 1;
        self.weight
            .store(u32::try_from(weight).unwrap_or(u32::MAX), Relaxed);
    }

    /// A file that fits into one block gets only one.
    fn for_load(&self, load: &Load) -> &Share {
        let offset = load.segments.first().map_or(0, |(_, offset, _)| *offset);
        let turn = offset.saturating_sub(BLOCK_BYTES_MAX.into()) / u64::from(WINDOW_BYTES);
        let others = || (1..self.width).map(|_| Share::default()).collect();
        match usize::try_from(turn % self.width as u64) {
            Ok(turn @ 1..) => &self.others.get_or_init(others)[turn - 1],
            _ => self,
        }
    }

    /// Removes and returns the current blocks.
    pub(super) fn take_blocks(&self) -> impl Iterator<Item = Arc<OpenBlock>> {
        let all = self.others.get().into_iter().flatten().chain([self]);
        all.filter_map(|share| share.block.lock().take())
    }
}

#[cfg(test)]
mod tests {
    use super::{super::pieces::loads, *};
    use dfs_proto::id::InodeId;
    use futures::FutureExt;

    #[test]
    fn only_a_fast_link_carries_more_than_one_window() {
        let share = Share::of(4);
        let loads = loads([(InodeId(5), 64 << 20, vec![0; 40 << 20].into())]);
        let in_flight = |mib_per_second: u32| {
            let all = loads
                .iter()
                .map_while(|load| share.admit(load).now_or_never()?);
            let all = Vec::from_iter(all);
            share.note_sent(
                &all[0],
                Duration::from_secs(all.len() as u64) / mib_per_second,
            );
            all.len()
        };
        assert_eq!([50, 1000, 1000, 1, 1].map(in_flight), [8, 8, 32, 32, 8]);
    }
}
