//! The destinations of flushes.
//!
//! The appends of one block are in order, so one link, one thread and one disk of each minion carry them.
//! On a machine with many processors, a large file therefore fills several blocks in turns.

use super::{block::OpenBlock, pieces::Load};
use dfs_proto::extent::BLOCK_BYTES_MAX;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// Maximum bytes in flight per block, and the length of a turn. Further appends wait unsent, so that the
/// minions' timeouts exclude that queueing.
pub(super) const WINDOW_BYTES: u32 = 8 << 20;

/// A flush destination with its current block, if any.
#[derive(Debug)]
pub(crate) struct Share {
    pub(super) block: Mutex<Option<Arc<OpenBlock>>>,
    /// Held while the block is being replaced.
    pub(super) replacing: tokio::sync::Mutex<()>,
    /// Limits the bytes in flight.
    pub(super) window: Semaphore,
    /// The destinations that take turns with this one, and their number.
    others: OnceLock<Vec<Share>>,
    width: usize,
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
        }
    }

    /// The bytes in flight that keep all blocks busy.
    pub(crate) fn in_flight_max(&self) -> u64 {
        (self.width as u64 + 1) * u64::from(WINDOW_BYTES)
    }

    /// The destination whose turn it is. A file that fits into one block gets only one.
    pub(super) fn for_load(&self, load: &Load) -> &Share {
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
