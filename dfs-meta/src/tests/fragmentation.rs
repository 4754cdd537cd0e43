//! Tests hole punching, compaction and garbage collection against an oracle of block references.
//!
//! The workload mixes random overwrites, truncations, punches and clones with maintenance steps. A
//! late writer also commits bytes from blocks that are already sealed.

use crate::{
    bench::{Bench, allocate, commit, placement},
    command::{Act, CompactionStep, Grant, Move, Outcome, ReplicaNews},
    reader::{Holes, Runs, Stretch, Wants, moves},
};
use dfs_proto::{
    attr::{Attr, SetAttr},
    change::{Change, Changed, CommitBytes, Make, RangeMode},
    error::FsError,
    extent::{Extent, FileRange},
    id::{BlockId, InodeId, MinionId, SessionId},
    minion::BlockRange,
    time::Timestamp,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::collections::{BTreeMap, BTreeSet};

/// The size of a unit. All operations use whole units.
const UNIT: u32 = 16 << 10;
const FILES: u64 = 3;
const FILE_UNITS: usize = 200;
const BLOCK_UNITS: u32 = 256;
/// The minimum run of dead units for a hole, and the gain that always triggers a punch.
const HOLE_UNITS: u32 = 2;
const GAIN_UNITS: u32 = 64;

/// The first id of compaction target blocks.
const COMPACTED: BlockId = BlockId(1_000_000);

type Unit = (BlockId, u32);

/// The state machine and its expected state.
struct World {
    bench: Bench,
    random: StdRng,
    files: BTreeMap<InodeId, Vec<Option<Unit>>>,
    /// The open block and its length in units.
    open: (BlockId, u32),
    /// Sealed blocks, with their lengths in units.
    sealed: BTreeMap<BlockId, u32>,
    punched: BTreeMap<BlockId, Holes>,
    /// How often a late commit was refused.
    refused: u32,
    compacted: u32,
    joined: u32,
}

fn world(seed: u64) -> World {
    let mut world = World {
        bench: Bench::new(),
        random: StdRng::seed_from_u64(seed),
        files: BTreeMap::new(),
        open: (BlockId(1), 0),
        sealed: BTreeMap::new(),
        punched: BTreeMap::new(),
        refused: 0,
        compacted: 0,
        joined: 0,
    };
    for file in 0..FILES {
        let inode = InodeId(10 + file);
        let what = Make::File { open: false };
        world
            .bench
            .make(InodeId::ROOT, &format!("f{file}"), what, inode);
        world.files.insert(inode, vec![None; FILE_UNITS]);
    }
    world.allocate();
    world
}

impl World {
    fn allocate(&mut self) {
        self.bench
            .change(allocate(InodeId::ROOT), placement(self.open.0, 2));
    }

    /// Seals the open block on all replicas, and allocates another.
    fn seal(&mut self) {
        let (block, units) = self.open;
        let length = units * UNIT;
        self.bench
            .try_change(Change::Seal { block, length }, Grant::Nothing)
            .expect("sealed");
        let news = [1, 2].map(|of| (block, MinionId(of), ReplicaNews::Sealed { length }));
        self.bench.act(Act::Replicas(news.to_vec()));
        self.sealed.insert(block, units);
        self.open = (BlockId(block.0 + 1), 0);
        self.allocate();
    }

    /// Returns a random range of a random file.
    fn range(&mut self) -> (InodeId, usize, usize) {
        let inode = InodeId(10 + self.random.random_range(0..FILES));
        let longest = match self.random.random_range(0..4) {
            0 => 90,
            _ => 6,
        };
        let from = self.random.random_range(0..FILE_UNITS);
        let len = self.random.random_range(1..=longest).min(FILE_UNITS - from);
        (inode, from, len)
    }

    fn commit(
        &mut self,
        inode: InodeId,
        at: usize,
        block: BlockId,
        from: u32,
        len: usize,
    ) -> Result<(), FsError> {
        let attr = self.bench.reader().getattr(inode).expect("is there").answer;
        let extent = Extent {
            file_offset: at as u64 * u64::from(UNIT),
            len: u32::try_from(len).expect("few") * UNIT,
            block,
            block_offset: from * UNIT,
        };
        let bytes = CommitBytes::Extents {
            extents: vec![extent],
            from_inline: None,
        };
        let change = commit(
            (inode, attr.truncations),
            bytes,
            vec![(block, extent.block_end())],
        );
        self.bench.try_change(change, Grant::Nothing)?;
        let units = self.files.get_mut(&inode).expect("is there");
        for (n, unit) in (from..).zip(&mut units[at..at + len]) {
            *unit = Some((block, n));
        }
        Ok(())
    }

    fn write(&mut self) {
        let (inode, at, len) = self.range();
        let (block, from) = self.open;
        let units = u32::try_from(len).expect("few");
        self.commit(inode, at, block, from, len).expect("committed");
        self.open.1 += units;
        if self.open.1 >= BLOCK_UNITS {
            self.seal();
        }
    }

    /// Commits a random range of a sealed block, whether or not it was committed before.
    fn write_late(&mut self) {
        let Some(n) =
            (!self.sealed.is_empty()).then(|| self.random.random_range(0..self.sealed.len()))
        else {
            return;
        };
        let (block, units) = self
            .sealed
            .iter()
            .nth(n)
            .map(|(b, u)| (*b, *u))
            .expect("below");
        let (inode, at, len) = self.range();
        let len = len.min(units as usize);
        let last = units - u32::try_from(len).expect("few");
        let from = self.random.random_range(0..=last);
        let late = self.commit(inode, at, block, from, len);
        // A compaction target belongs to another session.
        let foreign = block >= COMPACTED;
        match foreign || self.punched.contains_key(&block) {
            true => {
                assert_eq!(late, Err(FsError::NotYourBlock(block)));
                self.refused += 1;
            }
            false => assert_eq!(late, Ok(())),
        }
    }

    fn clone_range(&mut self) {
        let (source, from, len) = self.range();
        let (inode, at, _) = self.range();
        let len = len.min(FILE_UNITS - at);
        let bytes = |units: usize| units as u64 * u64::from(UNIT);
        let cloned = self.bench.try_change(
            Change::CloneRange {
                source,
                from: bytes(from),
                inode,
                at: bytes(at),
                len: bytes(len),
                kill_privileges: false,
            },
            Grant::Nothing,
        );
        match cloned {
            Ok(Changed::Cloned { bytes, .. }) => {
                let units = usize::try_from(bytes / u64::from(UNIT)).expect("few");
                let copy = self.files[&source][from..from + units].to_vec();
                let to = self.files.get_mut(&inode).expect("is there");
                to[at..at + units].copy_from_slice(&copy);
            }
            refused => assert!(source == inode, "{refused:?}"),
        }
    }

    fn truncate_or_punch(&mut self) {
        let (inode, at, len) = self.range();
        let units = self.files.get_mut(&inode).expect("is there");
        let start = at as u64 * u64::from(UNIT);
        let change = if self.random.random_range(0..8) == 0 {
            units[at..].fill(None);
            let set = SetAttr {
                size: Some(start),
                ..SetAttr::default()
            };
            Change::SetAttr { inode, set }
        } else {
            units[at..at + len].fill(None);
            let range = FileRange::of(start, len as u64 * u64::from(UNIT));
            Change::Fallocate {
                inode,
                range,
                mode: RangeMode::Punch,
                kill_privileges: false,
            }
        };
        self.bench
            .try_change(change, Grant::Nothing)
            .expect("deallocated");
    }

    fn alive(&self) -> BTreeSet<Unit> {
        self.files.values().flatten().flatten().copied().collect()
    }

    /// Returns the runs of unreferenced units in a block.
    fn dead_runs(&self, block: BlockId) -> Vec<(u32, u32)> {
        let alive = self.alive();
        let mut runs: Vec<(u32, u32)> = Vec::new();
        for unit in (0..self.sealed[&block]).filter(|unit| !alive.contains(&(block, *unit))) {
            match runs.last_mut() {
                Some((_, upto)) if *upto == unit => *upto += 1,
                _ => runs.push((unit, unit + 1)),
            }
        }
        runs
    }

    /// Runs the punch decision on every fragmented block, and verifies each result.
    fn decide(&mut self) {
        let fragmented = self
            .bench
            .reader()
            .fragmented(BlockId(0), 1000)
            .expect("reads");
        let undecided = fragmented.iter().filter(|(_, mark)| !mark.decided);
        let blocks: Vec<BlockId> = undecided.map(|(block, ..)| *block).collect();
        self.bench.act(Act::Punch {
            blocks: blocks.clone(),
        });
        let fragmented = self
            .bench
            .reader()
            .fragmented(BlockId(0), 1000)
            .expect("reads");
        for block in blocks {
            let runs = self.dead_runs(block);
            let holes = self.bench.reader().holes(block).expect("reads");
            let before = self.punched.get(&block).cloned();
            let expected = runs.iter().filter(|(from, to)| to - from >= HOLE_UNITS);
            let expected: Vec<_> = expected
                .map(|(from, to)| (from * UNIT, to * UNIT))
                .collect();
            let decided = fragmented
                .iter()
                .any(|(of, mark)| *of == block && mark.decided);
            if decided {
                let holes = holes.expect("decided");
                assert_eq!(holes.count, before.map_or(1, |before| before.count + 1));
                assert_eq!(holes.ranges, expected);
                self.punched.insert(block, holes);
                let done = vec![(block, self.punched[&block].count)];
                self.bench.act(Act::Punched(done));
            } else {
                let bytes =
                    |ranges: &[(u32, u32)]| -> u32 { ranges.iter().map(|(a, b)| b - a).sum() };
                let has = before.as_ref().map_or(0, |before| bytes(&before.ranges));
                assert!(
                    bytes(&expected) - has < GAIN_UNITS * UNIT,
                    "{block} retains too many dead bytes"
                );
                assert_eq!(holes, before, "nothing changes without a decision");
            }
        }
    }

    /// Collects garbage, and verifies that only unreferenced blocks are removed.
    fn collect_garbage(&mut self) {
        let outcome = self.bench.act(Act::CollectGarbage {
            before: Timestamp::from_nanos(1 << 60),
            blocks_max: 1000,
            rows_max: 1000,
        });
        let Outcome::Collected { blocks, .. } = outcome else {
            panic!("{outcome:?}");
        };
        for block in blocks {
            assert_eq!(self.dead_runs(block), [(0, self.sealed[&block])]);
            self.sealed.remove(&block);
            self.punched.remove(&block);
            let placement = u32::MAX;
            let row = self
                .bench
                .reader()
                .block(block)
                .expect("reads")
                .expect("is there");
            let placement = row.placement.min(placement);
            let news = [1, 2].map(|of| (block, MinionId(of), ReplicaNews::Dropped { placement }));
            self.bench.act(Act::Replicas(news.to_vec()));
            assert_eq!(self.bench.reader().block(block), Ok(None));
            assert_eq!(self.bench.reader().holes(block), Ok(None));
        }
    }

    /// Compacts the live bytes of a sealed block into a new one, while files change.
    fn compaction(&mut self) {
        let blocks: Vec<BlockId> = self.sealed.keys().copied().collect();
        let Some(n) = (!blocks.is_empty()).then(|| self.random.random_range(0..blocks.len()))
        else {
            return;
        };
        let alive = self.bench.reader().alive(blocks[n]).expect("reads");
        let bytes: u32 = alive.iter().map(BlockRange::bytes).sum();
        assert_eq!(
            Ok(bytes),
            self.bench.reader().live_bytes(blocks[n]),
            "each byte once"
        );
        let file = InodeId(10 + self.random.random_range(0..FILES));
        let runs = Runs::of(&self.bench.reader().view_tables(), Stretch::around(file, 0));
        // Gather the file if possible, and otherwise compact the block.
        let is_sealed = |run: &BlockRange| self.sealed.contains_key(&run.block);
        let joined = runs.expect("reads").sources(true, is_sealed);
        self.joined += u32::from(joined.is_some());
        let sources = joined.unwrap_or(alive);
        if sources.is_empty() {
            return;
        }
        let moves = moves(&sources);
        let bytes: u32 = sources.iter().map(BlockRange::bytes).sum();
        self.compacted += 1;
        let block = BlockId(COMPACTED.0 + u64::from(self.compacted));
        let session = SessionId(block.0);
        let step = |step| Act::Compaction {
            block,
            session,
            step,
        };
        let none = Outcome::Swapped(Vec::new());
        let begin = CompactionStep::Begin(vec![MinionId(1), MinionId(2)], Wants::of(None));
        assert_eq!(self.bench.act(step(begin)), none);
        let early = self.bench.act(step(CompactionStep::Swap(moves.clone())));
        assert_eq!(early, Outcome::Refused(FsError::NotYourBlock(block)));
        for _ in 0..self.random.random_range(0..4) {
            self.change_something();
        }
        assert_eq!(self.bench.act(step(CompactionStep::End(bytes))), none);
        let news = [1, 2].map(|of| (block, MinionId(of), ReplicaNews::Sealed { length: bytes }));
        self.bench.act(Act::Replicas(news.to_vec()));
        self.sealed.insert(block, bytes / UNIT);
        for some in moves.chunks(3) {
            let before = self.attrs();
            let swapped = self.bench.act(step(CompactionStep::Swap(some.to_vec())));
            let Outcome::Swapped(changed) = swapped else {
                panic!("{swapped:?}");
            };
            self.apply_moves(block, some, &changed);
            for (before, after) in before.into_iter().zip(self.attrs()) {
                let version = after.data_version;
                let same = Attr {
                    data_version: version,
                    ..before
                };
                let moved = changed.contains(&after.inode);
                assert_eq!((after, version > before.data_version), (same, moved));
            }
        }
    }

    /// Applies the moves into `block` to the oracle, and verifies the list of changed files.
    fn apply_moves(&mut self, block: BlockId, some: &[Move], changed: &[InodeId]) {
        let place = |unit: &Unit| {
            let inside = |m: &&Move| {
                let (from, to) = (m.from.start / UNIT, m.from.end / UNIT);
                unit.0 == m.from.block && (from..to).contains(&unit.1)
            };
            let moved = some.iter().find(inside)?;
            Some((block, moved.at / UNIT + unit.1 - moved.from.start / UNIT))
        };
        for (inode, units) in &mut self.files {
            let mut moved = false;
            for unit in units.iter_mut() {
                let to = unit.as_ref().and_then(place);
                moved |= to.is_some();
                *unit = to.or(*unit);
            }
            assert_eq!(moved, changed.contains(inode));
        }
    }

    fn attrs(&self) -> Vec<Attr> {
        let attr = |inode: &InodeId| {
            self.bench
                .reader()
                .getattr(*inode)
                .expect("is there")
                .answer
        };
        self.files.keys().map(attr).collect()
    }

    /// Verifies each file's extents against the oracle.
    fn verify_files(&self) {
        for (inode, units) in &self.files {
            let mut found = vec![None; FILE_UNITS];
            let mut from = 0;
            while from < u64::MAX {
                let layout = self
                    .bench
                    .reader()
                    .locate(*inode, from)
                    .expect("reads")
                    .answer;
                for extent in layout.extents {
                    let at = usize::try_from(extent.file_offset / u64::from(UNIT)).expect("few");
                    let first = extent.block_offset / UNIT;
                    for n in 0..extent.len / UNIT {
                        found[at + n as usize] = Some((extent.block, first + n));
                    }
                }
                from = layout.until;
            }
            assert!(found == *units, "inode {inode} has the wrong extents");
        }
    }

    fn change_something(&mut self) {
        match self.random.random_range(0..100) {
            0..66 => self.write(),
            66..73 => self.write_late(),
            73..87 => self.clone_range(),
            _ => self.truncate_or_punch(),
        }
    }

    fn verify(&self) {
        self.verify_files();
        self.bench.assert_consistent();
        let alive = self.alive();
        for (block, holes) in &self.punched {
            for (from, to) in &holes.ranges {
                let named = alive.range((*block, from / UNIT)..(*block, to / UNIT));
                assert_eq!(
                    named.count(),
                    0,
                    "{block} has punched ranges that files still reference"
                );
            }
        }
        for block in self.sealed.keys() {
            let live = self.bench.reader().live_bytes(*block).expect("reads");
            let units = alive.range((*block, 0)..(*block, u32::MAX)).count();
            assert_eq!(live as usize, units * UNIT as usize);
        }
    }
}

#[test]
fn only_unreferenced_bytes_are_freed() {
    let (mut punches, mut refused, mut joined) = (0, 0, 0);
    for seed in 0..12 {
        let mut world = world(seed);
        for step in 0..400 {
            match world.random.random_range(0..100) {
                0..88 => world.change_something(),
                88..92 => world.compaction(),
                92..97 => world.decide(),
                _ => world.collect_garbage(),
            }
            if step % 10 == 0 {
                world.verify();
            }
        }
        world.verify();
        punches += world.punched.values().map(|holes| holes.count).sum::<u32>();
        refused += world.refused;
        joined += world.joined;
    }
    let often = punches > 50 && refused > 20 && joined > 10;
    assert!(often, "{punches} {refused} {joined}");
}
