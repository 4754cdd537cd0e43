//! Read-ahead across files. Pure.
//!
//! The beginnings of the acquired files form one imaginary file, in the order of the tree. An ordinary
//! read-ahead window runs over it, so a program that skips around prefetches little.

use super::window::{FIRST_BYTES, Window};
use dfs_proto::{attr::Attr, extent::FileRange, id::InodeId, session::acquire::ACQUIRED_MAX};
use std::collections::BTreeMap;

/// Maximum tracked files.
const FILES_MAX: usize = 4 * ACQUIRED_MAX as usize;
/// The least that a file counts, because each fetch has a fixed cost.
const FILE_BYTES_MIN: u64 = 32 << 10;

/// The files that a program is likely to read next.
#[derive(Debug)]
pub(crate) struct Upcoming {
    /// Each file's inode and length, by its position.
    files: BTreeMap<u64, (InodeId, u64)>,
    end: u64,
    window: Window,
}

impl Upcoming {
    pub(crate) fn new(bytes_max: u64) -> Upcoming {
        Upcoming {
            files: BTreeMap::new(),
            end: 1,
            window: Window::new(bytes_max),
        }
    }

    /// Appends a file, and returns its position, which is never 0.
    pub(crate) fn push(&mut self, file: &Attr) -> u64 {
        let (at, bytes) = (self.end, file.size.clamp(FILE_BYTES_MIN, FIRST_BYTES));
        self.files.insert(at, (file.inode, bytes));
        if self.files.len() > FILES_MAX {
            self.files.pop_first();
        }
        self.end += bytes;
        at
    }

    /// Records the first read of a file. Returns the files to prefetch, each once, with their lengths.
    pub(crate) fn read(&mut self, at: u64, reach: u64) -> Vec<(InodeId, u64)> {
        let Some(ahead) = self.window.read(FileRange::of(at, 1), self.end, reach) else {
            return Vec::new();
        };
        let due = self.files.extract_if(ahead.start..ahead.end, |_, _| true);
        due.map(|(_, file)| file).collect()
    }
}
