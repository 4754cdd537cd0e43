//! Read-ahead across files. Pure.
//!
//! The beginnings of the acquired files form one imaginary file, in the order of the tree. An ordinary
//! read-ahead window runs over it, so a program that skips files prefetches none.
//!
//! Across a distant link, a round trip costs as much as a small file. The client there also guesses
//! at neighbours in any order, and each right guess pays for more.

use super::window::{FIRST_BYTES, Window};
use dfs_proto::{attr::Attr, extent::FileRange, id::InodeId, session::acquire::ACQUIRED_MAX};
use std::{collections::BTreeMap, sync::Arc};

/// Maximum tracked files.
const FILES_MAX: usize = 4 * ACQUIRED_MAX as usize;
/// The least that a file counts in the window, because each fetch has a fixed cost.
const FILE_BYTES_MIN: u64 = 32 << 10;
/// The bytes of guesses that each read file earns: half a round trip of 20 ms at 50 Mbit/s.
const TRIP_BYTES: u64 = 64 << 10;
/// The bytes of guesses that each prefetched byte earns when it is read.
const GUESSES_PER_USE: u64 = 2;

fn length_of(size: u64) -> u64 {
    size.clamp(FILE_BYTES_MIN, FIRST_BYTES)
}

/// The files that a program is likely to read next.
#[derive(Debug)]
pub(crate) struct Upcoming {
    /// The inode and the bytes to prefetch of each file that is neither read nor prefetched, by its position.
    files: BTreeMap<u64, (InodeId, u64)>,
    end: u64,
    window: Window,
    /// The bytes that guesses may fetch now.
    allowance: u64,
}

impl Upcoming {
    pub(crate) fn new(bytes_max: u64) -> Upcoming {
        Upcoming {
            files: BTreeMap::new(),
            end: 1,
            window: Window::new(bytes_max, false, Arc::default()),
            allowance: FIRST_BYTES,
        }
    }

    /// Appends a file, and returns its position, which is never 0.
    pub(crate) fn push(&mut self, file: &Attr) -> u64 {
        let at = self.end;
        self.files
            .insert(at, (file.inode, file.size.min(FIRST_BYTES)));
        if self.files.len() > FILES_MAX {
            self.files.pop_first();
        }
        self.end += length_of(file.size);
        at
    }

    /// Records the first read of a file. Returns the files to prefetch, each once, with their lengths.
    pub(crate) fn read(
        &mut self,
        (at, size): (u64, u64),
        reach: u64,
        guesses: bool,
    ) -> Vec<(InodeId, u64)> {
        let is_tracked = self.files.len() < FILES_MAX || self.files.range(..at).next().is_some();
        if self.files.remove(&at).is_none() && is_tracked {
            self.allowance += size.min(FIRST_BYTES) * GUESSES_PER_USE;
        }
        self.allowance = (self.allowance + TRIP_BYTES).min(FIRST_BYTES);
        let read = FileRange::of(at, length_of(size));
        let ahead = self
            .window
            .read(read, self.end, reach)
            .range
            .unwrap_or_default();
        let due = self.files.extract_if(ahead.start..ahead.end, |_, _| true);
        let mut due = Vec::from_iter(due.map(|(_, file)| file));
        while guesses
            && let later = self.files.range(at..).next()
            && let Some((&next, &(_, bytes))) = later.or(self.files.last_key_value())
            && let Some(left) = self.allowance.checked_sub(bytes)
        {
            self.allowance = left;
            due.extend(self.files.remove(&next));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::attr;
    use std::collections::BTreeSet;

    /// Reads so many of 600 files in a scattered order. Returns the reads that wait, and the fetched files.
    fn cost(reads: usize, guesses: bool) -> (usize, usize) {
        let (mut upcoming, size) = (Upcoming::new(32 << 20), 100_000);
        let file = |number| Attr {
            inode: InodeId(number),
            ..attr(1, size)
        };
        let places = Vec::from_iter((0..600).map(|number| upcoming.push(&file(number))));
        let (mut fetched, mut waits) = (BTreeSet::new(), 0);
        for number in (0..reads).map(|read| read * 227 % 600) {
            waits += usize::from(fetched.insert(InodeId(number as u64)));
            let due = upcoming.read((places[number], size), u64::MAX, guesses);
            fetched.extend(due.into_iter().map(|(inode, _)| inode));
        }
        (waits, fetched.len())
    }

    #[test]
    fn only_a_distant_client_guesses_and_only_while_that_pays() {
        assert_eq!(cost(60, false), (60, 60));
        assert!(cost(60, true).1 < 130, "{:?}", cost(60, true));
        assert!(cost(600, true).0 < 400, "{:?}", cost(600, true));
    }
}
