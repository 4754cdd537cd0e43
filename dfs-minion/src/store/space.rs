//! [`Space`]: the free bytes of one disk between two measurements, and the size of its blocks.

use crate::settings::Reserve;
use dfs_host::disk::DiskSpace;
use parking_lot::Mutex;

/// The space of one disk. One lock covers all figures, so no reader sees half of a measurement.
pub(crate) struct Space {
    /// The bytes that blocks must leave free.
    reserve: u64,
    figures: Mutex<Figures>,
}

struct Figures {
    /// The last measurement, without the bytes that writers have taken since.
    disk: DiskSpace,
    /// The total size and the number of the block files.
    used: u64,
    blocks: u64,
}

impl Space {
    pub(super) fn new(disk: DiskSpace, reserve: Option<Reserve>) -> Space {
        let usual = (disk.total / 50).clamp(16 << 20, 1 << 30);
        Space {
            reserve: reserve.map_or(usual, |set| set.of(disk.total)),
            figures: Mutex::new(Figures {
                disk,
                used: 0,
                blocks: 0,
            }),
        }
    }

    /// Replaces the estimate with a measurement.
    pub(super) fn measured(&self, disk: DiskSpace) {
        self.figures.lock().disk = disk;
    }

    /// Accounts for space consumed since the last measurement.
    pub(crate) fn taken(&self, bytes: u64) {
        let disk = &mut self.figures.lock().disk;
        disk.free = disk.free.saturating_sub(bytes);
    }

    /// Records ENOSPC. The disk counts as full until a measurement finds free space.
    pub(crate) fn note_full(&self) {
        self.taken(u64::MAX);
    }

    /// Returns the total size and the number of the block files.
    pub(crate) fn held(&self) -> (u64, u64) {
        let figures = self.figures.lock();
        (figures.used, figures.blocks)
    }

    /// Accounts for a file whose size changed from `before` to `after`.
    pub(crate) fn recount(&self, before: u64, after: u64) {
        let used = &mut self.figures.lock().used;
        *used = used.wrapping_add(after).wrapping_sub(before);
    }

    /// Accounts for an added or removed block.
    pub(crate) fn count_block(&self, came: bool) {
        let blocks = &mut self.figures.lock().blocks;
        *blocks = blocks.wrapping_add_signed(if came { 1 } else { -1 });
    }

    /// Returns the total bytes and the bytes available for blocks.
    pub(crate) fn room(&self) -> (u64, u64) {
        let disk = self.figures.lock().disk;
        (disk.total, disk.free.saturating_sub(self.reserve))
    }

    /// The part of the file system that is not available for blocks, in percent.
    pub(crate) fn percent_used(&self) -> u64 {
        let (total, free) = self.room();
        total.saturating_sub(free) / (total / 100).max(1)
    }

    /// Whether a replacement file of `bytes` fits next to the original. It may temporarily use half
    /// of the reserve, which open blocks also need.
    pub(super) fn fits_beside(&self, bytes: u64) -> bool {
        self.figures.lock().disk.free >= bytes + self.reserve / 2
    }
}
