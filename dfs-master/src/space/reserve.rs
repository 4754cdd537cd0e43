//! Handles a full master disk: switches to read-only mode and releases a reserve file in steps.
//!
//! ```text
//!           room < low                     free < low again
//! Plenty ----------------> read-only ------------------------> read-only, a quarter of the
//!    ^                        |                                reserve released, and so on
//!    '--- the room covers the released part of the reserve plus twice low
//! ```
//!
//! `low` is the space that a log segment and a checkpoint may need together. Changes that free
//! space still run in read-only mode, and may use the released reserve.
//!
//! The tables' file does not shrink when rows go. Its reusable pages then stand in for the released
//! part of the reserve, which the log uses meanwhile.

use crate::leader_base::Host;
use dfs_host::{
    disk::{Disk, DiskFile},
    threads,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{io, sync::Arc};

const RESERVE: &str = "reserve";

/// The reserve file.
#[derive(Clone, Copy, Debug)]
pub struct Reserve {
    held: u64,
    /// The size that the last measurement asks for.
    wanted: u64,
    full: u64,
    /// The largest size since the file was opened.
    peak: u64,
    /// The last measurement.
    room: Room,
    read_only: bool,
    /// In a group, whether too few voters have space. That replaces `read_only`.
    of_group: Option<bool>,
}

impl Reserve {
    /// The reserve as the last start left it; it is filled after the first measurement.
    pub fn open(disk: &dyn Disk, full: u64) -> io::Result<Reserve> {
        let held = match disk.open(RESERVE) {
            Ok(file) => file.len()?.min(file.allocated().unwrap_or(u64::MAX)),
            Err(absent) if absent.kind() == io::ErrorKind::NotFound => 0,
            Err(other) => return Err(other),
        };
        Ok(Reserve {
            held: held.min(full),
            wanted: held.min(full),
            peak: held.min(full),
            room: Room::default(),
            full,
            read_only: false,
            of_group: None,
        })
    }

    /// Releases space on a full disk for a start, which writes before any tick can do so.
    pub fn release_for_start(disk: &dyn Disk, full: u64) -> io::Result<()> {
        let low = low_water(full);
        if disk.space()?.free >= low / 4 {
            return Ok(());
        }
        let file = disk.open(RESERVE)?;
        // On btrfs, the file of an earlier build is one extent, which is freed only as a whole.
        file.set_len(match disk.overwrite_in_place(RESERVE) {
            true => file.len()?.saturating_sub(low / 2),
            false => 0,
        })?;
        file.sync()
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

    /// The reserve's current size with the pages that stand in for it, and its full size.
    pub fn held(&self) -> (u64, u64) {
        ((self.held + self.room.reusable).min(self.full), self.full)
    }

    /// Whether the file has no space left to release.
    pub fn is_released(&self) -> bool {
        self.held == 0
    }

    /// Whether further old versions would take the log's part of the disk.
    pub fn is_exhausted(&self) -> bool {
        self.read_only && self.held == 0 && self.room.bytes() < low_water(self.full) / 2
    }

    /// The part of the room that belongs to the reserve. A disk that is too small for all of it owes
    /// only the released bytes.
    fn owed(&self, room: Room) -> u64 {
        let fits = room.bytes().saturating_add(room.used + self.held)
            >= self.full.saturating_add(3 * low_water(self.full));
        (if fits { self.full } else { self.peak }).saturating_sub(self.held)
    }

    /// The part of the room that new rows may take.
    pub fn usable(&self, room: Room) -> Room {
        room.without(self.owed(room) + low_water(self.full))
    }

    /// Decides the mode and the size of the file. Writes nothing.
    pub fn measure(&mut self, room: Room) {
        self.peak = self.peak.max(self.held);
        let (low, owed, was_read_only) = (low_water(self.full), self.owed(room), self.read_only);
        let needed = owed + if was_read_only { 2 * low } else { low };
        // A quarter of `low` is one segment of the log. A checkpoint can take that at once, before any release.
        let lacks_segment = room.free.saturating_add(self.held) < low / 4;
        (self.room, self.read_only) = (room, room.bytes() < needed || lacks_segment);
        let affordable = self.held.saturating_add(room.free.saturating_sub(2 * low));
        self.wanted = if room.free < low && (was_read_only || !self.read_only) {
            self.held.saturating_sub(self.full.div_ceil(4))
        } else if self.read_only {
            self.held
        } else if affordable >= self.full {
            self.full
        } else {
            affordable.min(self.held + owed)
        };
    }

    /// Resizes the file. Blocks.
    pub fn resize_now(&mut self, disk: &dyn Disk) -> io::Result<()> {
        self.held = self.try_resize(disk)?;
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
            match file.reserve(0, bytes) {
                Ok(()) if file.allocated().is_none_or(|taken| taken >= bytes) => {}
                Err(error) if error.kind() != io::ErrorKind::Unsupported => return Err(error),
                _ => write_noise(&*file, self.held, bytes)?,
            }
        }
        file.set_len(bytes)
    }
}

/// Occupies `[from, to)` on a file system that cannot preallocate, and may compress.
fn write_noise(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    let (mut random, mut noise) = (StdRng::seed_from_u64(from), vec![0u8; 64 << 10]);
    for at in (from..to).step_by(noise.len()) {
        random.fill(&mut noise[..]);
        file.write_at(&[&noise], at)?;
    }
    Ok(())
}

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
    use dfs_host::disk::SimulatedDisk;

    const MIB: u64 = 1 << 20;

    /// The mode and the wanted size of a default reserve that has been full. Sizes are in MiB.
    fn judged([free, used, reusable]: [u64; 3], held: u64, read_only: bool) -> (bool, u64) {
        let [free, used, reusable, held, full] =
            [free, used, reusable, held, 256].map(|mib| mib * MIB);
        let room = Room {
            total: 0,
            free,
            used,
            reusable,
        };
        let mut reserve = Reserve {
            held,
            wanted: held,
            full,
            peak: full,
            room,
            read_only,
            of_group: None,
        };
        reserve.measure(room);
        (reserve.read_only(), reserve.wanted / MIB)
    }

    fn watch(reserve: &mut Reserve, disk: &dyn Disk) {
        let free = disk.space().expect("measured").free;
        reserve.measure(Room {
            free,
            ..Room::default()
        });
        reserve.resize_now(disk).expect("resized");
    }

    #[test]
    fn reusable_pages_are_room_for_rows_but_not_for_the_log() {
        assert_eq!(judged([100, 1000, 0], 128, true), (true, 128));
        assert_eq!(judged([100, 0, 1000], 128, true), (false, 128));
        assert_eq!(judged([50, 0, 1000], 128, false), (false, 64));
        assert_eq!(judged([10, 0, 1000], 128, false), (false, 64));
        assert_eq!(judged([10, 0, 1000], 0, false), (true, 0));
        // New rows leave the pages that stand in for the reserve to the next deletes.
        assert_eq!(judged([100, 920, 80], 128, false), (true, 128));
    }

    #[test]
    fn a_full_disk_turns_read_only_and_comes_back() {
        let verdict = |free, held, read_only| judged([free, 0, 0], held, read_only);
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
        watch(&mut reserve, &*disk);
        assert_eq!((reserve.held().0, reserve.read_only()), (4 * MIB, false));
        let hog = disk.create("hog").expect("created");
        fill(&*hog, 11 * MIB + MIB / 2);
        watch(&mut reserve, &*disk);
        assert!(reserve.read_only());
        watch(&mut reserve, &*disk);
        assert_eq!(reserve.held().0, 3 * MIB);
        hog.set_len(0).expect("cut");
        watch(&mut reserve, &*disk);
        assert_eq!((reserve.held().0, reserve.read_only()), (4 * MIB, false));
        assert_eq!(
            Reserve::open(&*disk, 4 * MIB).expect("opened").held().0,
            4 * MIB
        );
    }

    #[test]
    fn a_start_releases_space_only_on_a_full_disk() {
        let disk = SimulatedDisk::new(1, 16 * MIB);
        watch(&mut Reserve::open(&*disk, 4 * MIB).expect("opened"), &*disk);
        let free_at_start = || {
            Reserve::release_for_start(&*disk, 4 * MIB).expect("released");
            disk.space().expect("measured").free
        };
        assert_eq!(free_at_start(), 12 * MIB);
        fill(&*disk.create("hog").expect("created"), 12 * MIB);
        assert_eq!([free_at_start(), free_at_start()], [MIB / 2; 2]);
    }

    fn fill(file: &dyn DiskFile, bytes: u64) {
        let zeros = Arc::new(vec![1u8; 1 << 16]);
        for at in (0..bytes).step_by(1 << 16) {
            file.write_at(&[&zeros], at).expect("written");
        }
    }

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
