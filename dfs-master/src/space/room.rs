//! The one measure of a master's room: the free disk plus the reusable pages of its tables' file.

use crate::leader_base::Host;
use std::io;

const MIB: u64 = 1 << 20;

/// The least and the most bytes that estimates assume for an inode with its name and inline bytes.
pub const INODE_BYTES_MIN: u64 = 300;
const INODE_BYTES_MAX: u64 = 16 << 10;

/// A file system without files is taken to have these, of the size that is typical of /usr.
const ASSUMED_INODES: u64 = 1000;
const TYPICAL_INODE_BYTES: u64 = 2000;

/// The alarm begins below this percentage of room.
const ALARM_PERCENT: u64 = 20;

/// The room below which nothing but deletes is accepted, for a reserve of this size.
pub(super) fn low_water(reserve: u64) -> u64 {
    (reserve / 4).clamp(MIB / 4, 64 * MIB)
}

/// A measurement, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Room {
    /// The size of the disk.
    pub(super) total: u64,
    /// Its free part. The log can use nothing else.
    pub(super) free: u64,
    /// The pages with rows.
    pub(super) used: u64,
    /// The other pages of the tables' file.
    pub(super) reusable: u64,
}

impl Room {
    /// Measures a master.
    pub fn of(host: &Host) -> io::Result<Room> {
        let disk = host.disk.space()?;
        let (used, reusable) = host.group.reader().file_bytes().map_err(io::Error::other)?;
        Ok(Room {
            total: disk.total,
            free: disk.free,
            used,
            reusable,
        })
    }

    /// The pages with rows.
    pub fn used(&self) -> u64 {
        self.used
    }

    /// The room.
    pub fn bytes(&self) -> u64 {
        self.free.saturating_add(self.reusable)
    }

    /// Whether the room is below this share of the disk, and of ten times the tables.
    /// Small tables thus have room on a large disk that other files have nearly filled.
    pub fn is_below(&self, percent: u64) -> bool {
        self.bytes() < self.total.min(self.used.saturating_mul(10)) / 100 * percent
    }

    /// The room without `bytes` that are set aside.
    pub fn without(self, bytes: u64) -> Room {
        let reusable = self
            .reusable
            .saturating_sub(bytes.saturating_sub(self.free));
        Room {
            free: self.free.saturating_sub(bytes),
            reusable,
            ..self
        }
    }

    /// The room, if it is little enough for an alarm.
    pub fn shortage(&self) -> Option<u64> {
        self.is_below(ALARM_PERCENT).then(|| self.bytes())
    }

    /// The number of further inodes that fit, if they are like the `present` ones.
    pub fn inodes(&self, present: u64) -> u64 {
        self.bytes() / self.inode_bytes(present)
    }

    /// The average bytes of the `present` inodes.
    pub fn inode_bytes(&self, present: u64) -> u64 {
        let each = (self.used + ASSUMED_INODES * TYPICAL_INODE_BYTES)
            / present.saturating_add(ASSUMED_INODES);
        each.clamp(INODE_BYTES_MIN, INODE_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reusable_pages_end_the_alarm_and_hold_inodes_like_the_present_ones() {
        let full = Room {
            total: 100 << 30,
            free: 19 << 30,
            used: 81 << 30,
            reusable: 0,
        };
        assert_eq!(full.shortage(), Some(19 << 30));
        let halved = Room {
            used: 40 << 30,
            reusable: 41 << 30,
            ..full
        };
        assert_eq!(halved.shortage(), None);
        assert_eq!(halved.inodes(10_000_000) / 100_000, 150);
    }
}
