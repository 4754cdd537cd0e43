//! The crash models of a simulated file and a simulated directory.
//!
//! A file is a page cache above a disk that writes 512-byte sectors in any order. After a crash, each sector
//! and the length hold their value from some moment since the last sync. That moment may differ between
//! sectors of one write. Synced data is never lost.
//!
//! As POSIX allows, a crash may independently lose any creation, rename or removal since the folder's last
//! sync. Each of them is atomic.

use super::pages::{PAGE, Pages};
use rand::{RngExt, rngs::SmallRng};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// The unit of atomic writes, in bytes.
const SECTOR: u64 = SECTOR_LEN as u64;

const SECTOR_LEN: usize = 512;

/// The share of the unsynced changes that reaches the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Landing {
    /// No change.
    Nothing,
    /// Every change.
    Everything,
    /// A prefix of the changes, and part of the next one.
    Beginning,
    /// Any subset of the changes, some of them torn.
    Anything,
}

impl Landing {
    pub(super) fn draw(random: &mut SmallRng) -> Landing {
        match random.random_range(0..8) {
            0 => Landing::Nothing,
            1 => Landing::Everything,
            2..5 => Landing::Beginning,
            _ => Landing::Anything,
        }
    }

    /// Draws the outcome of each of `count` steps.
    fn fates(self, count: usize, random: &mut SmallRng) -> Vec<Fate> {
        let cut = random.random_range(0..=count);
        let fate = |step: usize| match self {
            Landing::Nothing => Fate::Lost,
            Landing::Everything => Fate::Whole,
            Landing::Beginning if step < cut => Fate::Whole,
            Landing::Beginning if step == cut => Fate::Torn,
            Landing::Beginning => Fate::Lost,
            Landing::Anything => match random.random_range(0..3) {
                0 => Fate::Lost,
                1 => Fate::Whole,
                _ => Fate::Torn,
            },
        };
        (0..count).map(fate).collect()
    }
}

/// The outcome of one unsynced step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    Lost,
    Torn,
    Whole,
}

/// An operation on a file since its last sync.
#[derive(Clone)]
enum Step {
    Write { offset: u64, bytes: Vec<u8> },
    SetLen { len: u64 },
    Punch { range: Range<u64> },
}

impl Step {
    fn apply(&self, pages: &mut Pages) {
        match self {
            Step::Write { offset, bytes } => pages.write(bytes, *offset),
            Step::SetLen { len } => pages.set_len(*len),
            Step::Punch { range } => pages.punch(range.clone()),
        }
    }
}

/// A step with its affected byte range and the file's length before and after.
#[derive(Clone)]
struct Change {
    step: Step,
    touched: Range<u64>,
    len: (u64, u64),
}

/// The bytes of a file.
#[derive(Clone, Default)]
pub(super) struct Content {
    seen: Pages,
    durable: Pages,
    pending: Vec<Change>,
    /// Pages in the simulated page cache.
    cached: BTreeSet<u64>,
}

impl Content {
    pub(super) fn len(&self) -> u64 {
        self.seen.len()
    }

    pub(super) fn allocated(&self) -> u64 {
        self.seen.allocated()
    }

    pub(super) fn read(&mut self, into: &mut [u8], offset: u64) -> usize {
        let read = self.seen.read(into, offset);
        self.cached.extend(pages_of(offset..offset + read as u64));
        read
    }

    /// Like `read`, but returns `None` if a page is not cached.
    pub(super) fn read_cached(&self, into: &mut [u8], offset: u64) -> Option<usize> {
        let end = (offset + into.len() as u64).min(self.seen.len());
        let hit = pages_of(offset..end).all(|page| self.cached.contains(&page));
        hit.then(|| self.seen.read(into, offset))
    }

    /// Returns how many of `len` bytes at `offset` fit into `free` bytes of space, and the space
    /// they allocate.
    pub(super) fn fitting(&self, offset: u64, len: u64, free: u64) -> (u64, u64) {
        let mut taken = 0;
        for page in pages_of(offset..offset + len) {
            if self.seen.has_space(page) {
                continue;
            }
            if taken + PAGE > free {
                return ((page * PAGE).saturating_sub(offset), taken);
            }
            taken += PAGE;
        }
        (len, taken)
    }

    pub(super) fn write(&mut self, bytes: Vec<u8>, offset: u64) {
        let touched = offset..offset + bytes.len() as u64;
        self.cached.extend(pages_of(touched.clone()));
        self.step(Step::Write { offset, bytes }, touched);
    }

    pub(super) fn set_len(&mut self, len: u64) {
        let touched = len..self.seen.len().max(len);
        self.step(Step::SetLen { len }, touched);
    }

    pub(super) fn punch(&mut self, range: Range<u64>) {
        let within = range.start.min(self.len())..range.end.min(self.len());
        self.step(Step::Punch { range }, within);
    }

    /// Allocates space. The reservation is durable immediately.
    pub(super) fn reserve(&mut self, range: Range<u64>) {
        self.seen.reserve(range.clone());
        self.durable.reserve(range);
    }

    fn step(&mut self, step: Step, touched: Range<u64>) {
        let before = self.seen.len();
        step.apply(&mut self.seen);
        self.pending.push(Change {
            step,
            touched,
            len: (before, self.seen.len()),
        });
    }

    pub(super) fn sync(&mut self) {
        for change in self.pending.drain(..) {
            self.durable.adopt(&self.seen, change.touched);
        }
        self.durable.adopt_shape(&self.seen);
    }

    /// Simulates a failed sync: only some changes reach the disk. The rest are never retried, but
    /// stay readable until a crash or eviction.
    pub(super) fn fail_sync(&mut self, landing: Landing, random: &mut SmallRng) {
        self.durable = self.landed(landing, random);
        self.pending.clear();
    }

    /// Simulates a power loss, which discards the page cache.
    pub(super) fn crash(&mut self, landing: Landing, random: &mut SmallRng) {
        if !self.pending.is_empty() {
            self.durable = self.landed(landing, random);
            self.pending.clear();
        }
        self.seen = self.durable.clone();
        self.cached.clear();
    }

    pub(super) fn flip(&mut self, offset: u64, mask: u8) {
        self.seen.flip(offset, mask);
        self.durable.flip(offset, mask);
    }

    pub(super) fn forget_cached(&mut self, range: Range<u64>) {
        let dirty: BTreeSet<u64> = (self.pending.iter())
            .flat_map(|change| pages_of(change.touched.clone()))
            .collect();
        let pages = pages_of(range);
        let evicted = (self.cached).extract_if(pages, |page| !dirty.contains(page));
        for page in evicted {
            // An evicted page reverts to the disk's content, which may be stale after a failed
            // sync.
            self.seen
                .adopt(&self.durable, page * PAGE..(page + 1) * PAGE);
        }
    }

    fn landed(&self, landing: Landing, random: &mut SmallRng) -> Pages {
        let fates = landing.fates(self.pending.len(), random);
        // For each sector, the last step that reached the disk. As with a page cache, it includes
        // the sector's earlier steps.
        let mut last: BTreeMap<u64, usize> = BTreeMap::new();
        for (index, (change, fate)) in self.pending.iter().zip(&fates).enumerate() {
            let sectors = change.touched.start / SECTOR..change.touched.end.div_ceil(SECTOR);
            let lands = |_: &u64| match fate {
                Fate::Lost => false,
                Fate::Torn => random.random(),
                Fate::Whole => true,
            };
            last.extend(sectors.filter(lands).map(|sector| (sector, index)));
        }
        let mut by_step: BTreeMap<usize, Vec<u64>> = BTreeMap::new();
        for (sector, step) in last {
            by_step.entry(step).or_default().push(sector);
        }
        let mut landed = self.durable.clone();
        // A single replay serves all sectors: each is copied right after its last step.
        let mut replay = self.durable.clone();
        let replayed = by_step.keys().next_back().map_or(0, |step| step + 1);
        for (index, change) in self.pending[..replayed].iter().enumerate() {
            change.step.apply(&mut replay);
            for sector in by_step.remove(&index).unwrap_or_default() {
                copy_sector(&replay, &mut landed, sector);
            }
        }
        landed.set_len(self.landed_len(&fates, random));
        landed
    }

    fn landed_len(&self, fates: &[Fate], random: &mut SmallRng) -> u64 {
        let landed = fates.iter().rposition(|fate| *fate != Fate::Lost);
        let Some(landed) = landed else {
            return self.durable.len();
        };
        let (before, after) = self.pending[landed].len;
        if fates[landed] == Fate::Whole || after <= before {
            return after;
        }
        let sectors = (after - before).div_ceil(SECTOR);
        (before + random.random_range(0..=sectors) * SECTOR).min(after)
    }
}

/// Copies one sector, padding with zeros beyond the end of `from`.
fn copy_sector(from: &Pages, to: &mut Pages, sector: u64) {
    let mut bytes = [0; SECTOR_LEN];
    let read = from.read(&mut bytes, sector * SECTOR);
    bytes[read..].fill(0);
    let hole = bytes.iter().all(|byte| *byte == 0);
    match hole {
        // Punched and unwritten sectors must stay holes.
        true => to.punch(sector * SECTOR..(sector + 1) * SECTOR),
        false => to.write(&bytes, sector * SECTOR),
    }
}

fn pages_of(range: Range<u64>) -> Range<u64> {
    match range.start < range.end {
        true => range.start / PAGE..range.end.div_ceil(PAGE),
        false => 0..0,
    }
}

/// Identifies a file independently of its name, like an inode number.
pub(super) type FileNumber = u64;

/// A directory operation since the last sync.
#[derive(Clone)]
enum NameStep {
    Create(String, FileNumber),
    Rename(String, String, FileNumber),
    Remove(String, FileNumber),
}

impl NameStep {
    /// Applies the step, unless it depends on a step that was lost.
    fn apply(&self, names: &mut BTreeMap<String, FileNumber>) {
        match self {
            NameStep::Create(name, file) => {
                names.entry(name.clone()).or_insert(*file);
            }
            NameStep::Rename(from, to, file) => {
                if names.get(from) == Some(file) {
                    names.remove(from);
                    names.insert(to.clone(), *file);
                }
            }
            NameStep::Remove(name, file) => {
                if names.get(name) == Some(file) {
                    names.remove(name);
                }
            }
        }
    }
}

/// Maps names to files.
#[derive(Clone, Default)]
pub(super) struct Folder {
    seen: BTreeMap<String, FileNumber>,
    durable: BTreeMap<String, FileNumber>,
    pending: Vec<NameStep>,
}

impl Folder {
    pub(super) fn get(&self, name: &str) -> Option<FileNumber> {
        self.seen.get(name).copied()
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.seen.keys().cloned().collect()
    }

    pub(super) fn files(&self) -> impl Iterator<Item = FileNumber> {
        self.seen.values().copied()
    }

    /// Whether a crash could bring a name of this file back.
    pub(super) fn may_return(&self, file: FileNumber) -> bool {
        !self.pending.is_empty() || self.durable.values().any(|named| *named == file)
    }

    pub(super) fn create(&mut self, name: &str, file: FileNumber) {
        self.step(NameStep::Create(name.to_owned(), file));
    }

    pub(super) fn rename(&mut self, from: &str, to: &str, file: FileNumber) {
        self.step(NameStep::Rename(from.to_owned(), to.to_owned(), file));
    }

    pub(super) fn remove(&mut self, name: &str, file: FileNumber) {
        self.step(NameStep::Remove(name.to_owned(), file));
    }

    fn step(&mut self, step: NameStep) {
        step.apply(&mut self.seen);
        self.pending.push(step);
    }

    pub(super) fn sync(&mut self) {
        for step in self.pending.drain(..) {
            step.apply(&mut self.durable);
        }
    }

    pub(super) fn fail_sync(&mut self, landing: Landing, random: &mut SmallRng) {
        let fates = landing.fates(self.pending.len(), random);
        for (step, fate) in self.pending.drain(..).zip(fates) {
            if fate == Fate::Whole || fate == Fate::Torn && random.random() {
                step.apply(&mut self.durable);
            }
        }
    }

    pub(super) fn crash(&mut self, landing: Landing, random: &mut SmallRng) {
        self.fail_sync(landing, random);
        self.seen.clone_from(&self.durable);
    }
}
