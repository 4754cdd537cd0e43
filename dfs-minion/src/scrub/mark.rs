//! The scrubber's per-disk checkpoint: its progress and the damaged blocks that await repair.
//!
//! The text file is overwritten without a sync, only after work. A crash may leave it stale or torn,
//! which is harmless. Blocks in doubt are read again, and the listed blocks are rechecked.

use dfs_host::disk::Disk;
use dfs_proto::id::BlockId;
use std::{fmt::Write, io, time::Duration};

const NAME: &str = "scrubbed";

/// Maximum damaged blocks listed. A disk with more has a fault that shows without the list.
const DAMAGED_MAX: usize = 4096;

/// Maximum file size.
const BYTES_MAX: usize = 47 + DAMAGED_MAX * 17;

/// The first line is the time, in seconds since 1970; each line after it is a block, in hexadecimal.
/// An unfinished pass adds the line `after BLOCK`, and a disk without a complete pass the line `new`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    /// The start of the last complete pass.
    pub(super) upto: Duration,
    pub(super) damaged: Vec<BlockId>,
    /// The last block of the running pass.
    pub(super) after: Option<BlockId>,
    /// Whether no pass has ended yet. `upto` is then the disk's first use.
    pub(super) is_new: bool,
}

impl Mark {
    /// Reads a disk's mark; returns `None` if it is malformed. Blocking.
    pub(super) fn read(disk: &dyn Disk) -> io::Result<Option<Mark>> {
        let mut text = vec![0; BYTES_MAX];
        let length = disk.open(NAME)?.read_at(&mut text, 0)?;
        Ok(Mark::parse(&String::from_utf8_lossy(&text[..length])))
    }

    fn parse(text: &str) -> Option<Mark> {
        let (time, blocks) = text.split_once('\n')?;
        let damaged = blocks.lines().map_while(|line| {
            let number = u64::from_str_radix(line, 16);
            number.ok().map(BlockId)
        });
        let after = blocks.lines().find_map(|line| line.strip_prefix("after "));
        Some(Mark {
            after: after.and_then(|id| u64::from_str_radix(id, 16).ok().map(BlockId)),
            upto: Duration::from_secs(time.parse().ok()?),
            damaged: damaged.collect(),
            is_new: blocks.lines().any(|line| line == "new"),
        })
    }

    /// Writes the mark to a disk. Blocking.
    pub(super) fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        let file = match disk.open(NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(NAME)?,
            opened => opened?,
        };
        let mut text = format!("{:019}\n", self.upto.as_secs());
        for block in self.damaged.iter().take(DAMAGED_MAX) {
            writeln!(text, "{:016x}", block.0).expect("writing to a String cannot fail");
        }
        text.extend(self.after.map(|block| format!("after {:016x}\n", block.0)));
        text.extend(self.is_new.then_some("new\n"));
        file.write_at(&[text.as_bytes()], 0)?;
        file.set_len(text.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::disk::SimulatedDisk;

    #[test]
    fn a_mark_round_trips_and_a_malformed_one_is_ignored() {
        let disk = SimulatedDisk::new(1, 1 << 20);
        assert!(Mark::read(&*disk).is_err(), "it is new");
        for (seconds, damaged) in [(1_800_000_000, 5), (7, 0), (8, 9000)] {
            let mut mark = Mark {
                upto: Duration::from_secs(seconds),
                after: (seconds > 7).then_some(BlockId(seconds)),
                is_new: seconds < 9,
                damaged: (0..damaged).map(|n| BlockId(n << 40 | 0xf)).collect(),
            };
            mark.write(&*disk).expect("written");
            mark.damaged.truncate(DAMAGED_MAX);
            assert_eq!(Mark::read(&*disk).expect("readable"), Some(mark));
        }
        let file = disk.open(NAME).expect("there");
        file.write_at(&[b"yesterday"], 0).expect("written");
        assert_eq!(Mark::read(&*disk).expect("readable"), None);
    }
}
