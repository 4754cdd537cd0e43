//! Computes a tree of parts, directories and files from inode numbers and back, without memory.
//!
//! Slots count each directory and then its files. A permutation within windows gives their inodes.

use dfs_proto::{attr::FileKind, id::InodeId, name::Name};
use std::ops::Range;

/// The files of one directory.
const FILES: u64 = 100;

/// A directory entry.
pub(crate) struct Entry {
    pub(crate) parent: InodeId,
    pub(crate) cookie: u64,
    pub(crate) kind: FileKind,
    stem: &'static str,
}

impl Entry {
    /// The name, which sorts like the cookie.
    pub(crate) fn name(&self) -> Name {
        Name::new(format!("{}-{:07}", self.stem, self.cookie).as_bytes()).expect("a valid name")
    }
}

/// Multiplication modulo `length`, and its inverse.
struct Window {
    length: u64,
    factors: [u64; 2],
}

impl Window {
    /// A factor near the golden section puts neighbours far apart.
    fn of(length: u64) -> Window {
        let inverse = |factor: u64| (0..length).find(|other| factor * other % length == 1 % length);
        let factors =
            (length * 618_034 / 1_000_000..).find_map(|factor| Some([factor, inverse(factor)?]));
        Window {
            length,
            factors: factors.expect("some number is coprime"),
        }
    }
}

/// The tree below `top`.
pub(crate) struct Shape {
    pub(crate) top: InodeId,
    pub(crate) inodes: Range<u64>,
    parts: u64,
    /// The directories of one part.
    directories: u64,
    windows: Vec<Window>,
}

impl Shape {
    /// A tree of at least `files` files, whose inodes begin at `first`.
    pub(crate) fn new(top: InodeId, first: u64, [files, part, scatter]: [u64; 3]) -> Shape {
        let directories = part.div_ceil(FILES);
        let parts = files.div_ceil(directories * FILES);
        let slots = parts * directories * (FILES + 1);
        let windows =
            (0..slots.div_ceil(scatter)).map(|at| Window::of(scatter.min(slots - at * scatter)));
        Shape {
            top,
            inodes: first..first + parts + slots,
            parts,
            directories,
            windows: windows.collect(),
        }
    }

    fn permute(&self, number: u64, is_back: bool) -> u64 {
        let scatter = self.windows[0].length;
        let window = &self.windows[usize::try_from(number / scatter).expect("few windows")];
        let within = number % scatter;
        number - within + within * window.factors[usize::from(is_back)] % window.length
    }

    fn inode(&self, slot: u64) -> InodeId {
        InodeId(self.inodes.start + self.parts + self.permute(slot, false))
    }

    /// The top and the parts have no slot.
    fn slot(&self, inode: InodeId) -> Option<u64> {
        Some(self.permute(inode.0.checked_sub(self.inodes.start + self.parts)?, true))
    }

    /// The entry that names an inode below the top.
    pub(crate) fn entry(&self, inode: InodeId) -> Entry {
        let (first, directory) = (self.inodes.start, FileKind::Directory);
        let (parent, cookie, kind, stem) = match self
            .slot(inode)
            .map(|slot| (slot / (FILES + 1), slot % (FILES + 1)))
        {
            None => (self.top, inode.0 - first + 1, directory, "part"),
            Some((at, 0)) => (
                InodeId(first + at / self.directories),
                at % self.directories + 1,
                directory,
                "directory",
            ),
            Some((at, file)) => (
                self.inode(at * (FILES + 1)),
                file,
                FileKind::File,
                "some-file",
            ),
        };
        Entry {
            parent,
            cookie,
            kind,
            stem,
        }
    }

    /// An inode's numbers of subdirectories and of entries.
    pub(crate) fn counts(&self, inode: InodeId) -> (u64, u64) {
        match self.slot(inode) {
            None if inode == self.top => (self.parts, self.parts),
            None => (self.directories, self.directories),
            Some(slot) => (0, FILES * u64::from(slot.is_multiple_of(FILES + 1))),
        }
    }

    /// All inodes below the top, ordered by parent and cookie.
    pub(crate) fn listed(&self) -> impl Iterator<Item = InodeId> {
        let first = self.inodes.start;
        let parents = [self.top]
            .into_iter()
            .chain(self.inodes.clone().map(InodeId));
        parents.flat_map(move |parent| {
            (0..self.counts(parent).1).map(move |at| match self.slot(parent) {
                None if parent == self.top => InodeId(first + at),
                None => self.inode(((parent.0 - first) * self.directories + at) * (FILES + 1)),
                Some(slot) => self.inode(slot + 1 + at),
            })
        })
    }
}
