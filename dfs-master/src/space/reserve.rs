//! Handles a full master disk: switches to read-only mode and releases a reserve file in steps.
//!
//! ```text
//!           free < low                     free < low again
//! Plenty ----------------> read-only ------------------------> read-only, a quarter of the
//!    ^                        |                                reserve released, and so on
//!    '--- free space covers the released part of the reserve plus twice low
//! ```
//!
//! `low` is the space that a log segment and a checkpoint may need together. Changes that free
//! space still run in read-only mode, and may use the released reserve.

use dfs_host::{disk::Disk, threads};
use std::{io, sync::Arc};

const RESERVE: &str = "reserve";
const MIB: u64 = 1 << 20;

/// The target mode and reserve size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Verdict {
    /// Whether only changes that free space are accepted.
    pub read_only: bool,
    /// The reserve's target size in bytes.
    pub reserve: u64,
}

/// Bytes of free space below which nothing but deletes is accepted, for a reserve of this size.
pub(super) fn low_water(reserve: u64) -> u64 {
    (reserve / 4).clamp(MIB / 4, 64 * MIB)
}

/// Decides the mode and reserve size from the free space and the reserve's current and full sizes.
pub(super) fn judge(free: u64, held: u64, full: u64, read_only: bool) -> Verdict {
    let low = low_water(full);
    if free < low {
        let reserve = if read_only {
            held.saturating_sub(full.div_ceil(4))
        } else {
            held
        };
        return Verdict {
            read_only: true,
            reserve,
        };
    }
    let missing = full.saturating_sub(held);
    if free.saturating_sub(missing) >= low.saturating_mul(2) {
        return Verdict {
            read_only: false,
            reserve: full,
        };
    }
    Verdict {
        read_only,
        reserve: held,
    }
}

/// The reserve file.
#[derive(Clone, Copy, Debug)]
pub struct Reserve {
    held: u64,
    /// The size that the last measurement asks for.
    wanted: u64,
    full: u64,
    read_only: bool,
    /// In a group, whether too few voters have space. That replaces `read_only`.
    of_group: Option<bool>,
}

impl Reserve {
    /// The reserve as the last start left it; it is filled by the first [`Reserve::watch`].
    pub fn open(disk: &dyn Disk, full: u64) -> io::Result<Reserve> {
        let held = match disk.open(RESERVE) {
            Ok(file) => file.len()?,
            Err(absent) if absent.kind() == io::ErrorKind::NotFound => 0,
            Err(other) => return Err(other),
        };
        Ok(Reserve {
            held: held.min(full),
            wanted: held.min(full),
            full,
            read_only: false,
            of_group: None,
        })
    }

    /// Whether only changes that free space are accepted.
    pub fn read_only(&self) -> bool {
        self.of_group.unwrap_or(self.read_only)
    }

    /// Whether this master's own disk is full.
    pub fn is_full(&self) -> bool {
        self.read_only
    }

    /// Sets the verdict on the disks of all voters; `None` for a lone voter.
    pub(super) fn set_of_group(&mut self, read_only: Option<bool>) {
        self.of_group = read_only;
    }

    /// The reserve's current and full sizes.
    pub fn held(&self) -> (u64, u64) {
        (self.held, self.full)
    }

    /// Measures the free space, then updates the mode and resizes the reserve. Blocks.
    pub fn watch(&mut self, disk: &dyn Disk) -> io::Result<()> {
        self.measure(disk)?;
        self.held = self.try_resize(disk)?;
        Ok(())
    }

    /// Measures the free space, and updates the mode. Writes nothing.
    pub fn measure(&mut self, disk: &dyn Disk) -> io::Result<()> {
        let verdict = judge(disk.space()?.free, self.held, self.full, self.read_only);
        (self.read_only, self.wanted) = (verdict.read_only, verdict.reserve);
        Ok(())
    }

    /// Resizes the file on another thread (M11). Returns the size for [`Reserve::set_held`].
    pub async fn resized(self, disk: &Arc<dyn Disk>) -> io::Result<u64> {
        if self.wanted == self.held {
            return Ok(self.held);
        }
        let disk = Arc::clone(disk);
        threads::blocking(move || self.try_resize(&*disk)).await?
    }

    /// Records the size of the file.
    pub fn set_held(&mut self, bytes: u64) {
        self.held = bytes;
    }

    /// Gives the file its wanted size if that fits, and returns its size.
    fn try_resize(&self, disk: &dyn Disk) -> io::Result<u64> {
        if self.wanted == self.held {
            return Ok(self.held);
        }
        match self.resize(disk, self.wanted) {
            Err(full) if full.kind() == io::ErrorKind::StorageFull => {
                self.resize(disk, self.held).map(|()| self.held)
            }
            resized => resized.map(|()| self.wanted),
        }
    }

    fn resize(&self, disk: &dyn Disk, bytes: u64) -> io::Result<()> {
        let file = match disk.open(RESERVE) {
            Ok(file) => file,
            Err(absent) if absent.kind() == io::ErrorKind::NotFound => disk.create(RESERVE)?,
            Err(other) => return Err(other),
        };
        if bytes > self.held {
            file.reserve(0, bytes)?;
        }
        file.set_len(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::disk::{DiskFile, SimulatedDisk};

    #[test]
    fn a_full_disk_turns_read_only_and_comes_back() {
        let full = 256 * MIB;
        let verdict = |free, held, read_only| {
            let v = judge(free * MIB, held * MIB, full, read_only);
            (v.read_only, v.reserve / MIB)
        };
        assert_eq!(
            verdict(1000, 0, false),
            (false, 256),
            "filled when there is space"
        );
        assert_eq!(verdict(100, 256, false), (false, 256));
        assert_eq!(verdict(63, 256, false), (true, 256), "low");
        assert_eq!(verdict(63, 256, true), (true, 192), "and lower");
        assert_eq!(verdict(100, 192, true), (true, 192), "not yet");
        assert_eq!(verdict(191, 192, true), (true, 192));
        assert_eq!(verdict(192, 192, true), (false, 256));
        assert_eq!(verdict(0, 10, true), (true, 0));
    }

    #[test]
    fn the_reserve_follows_the_disk() {
        let disk = SimulatedDisk::new(1, 16 * MIB);
        let mut reserve = Reserve::open(&*disk, 4 * MIB).expect("opened");
        reserve.watch(&*disk).expect("watched");
        assert_eq!((reserve.held().0, reserve.read_only()), (4 * MIB, false));
        let hog = disk.create("hog").expect("created");
        fill(&*hog, 11 * MIB + MIB / 2);
        reserve.watch(&*disk).expect("watched");
        assert!(reserve.read_only());
        reserve.watch(&*disk).expect("watched");
        assert_eq!(reserve.held().0, 3 * MIB);
        hog.set_len(0).expect("cut");
        reserve.watch(&*disk).expect("watched");
        assert_eq!((reserve.held().0, reserve.read_only()), (4 * MIB, false));
        assert_eq!(
            Reserve::open(&*disk, 4 * MIB).expect("opened").held().0,
            4 * MIB
        );
    }

    fn fill(file: &dyn DiskFile, bytes: u64) {
        let zeros = Arc::new(vec![1u8; 1 << 16]);
        for at in (0..bytes).step_by(1 << 16) {
            file.write_at(&[&zeros], at).expect("written");
        }
    }
}
