//! Model test of snapshots: each must equal a plain copy of the tree made when it was taken.
//!
//! A second machine gets the random commands of the main model. It also takes and expires snapshots,
//! collects versions, compacts blocks and undoes removals. In another run it evicts and excludes files,
//! which a snapshot then has whole or not at all.

mod copy;
mod sight;
mod space;
mod undo;

use crate::{
    apply::Storage,
    command::{Act, Command, CompactionStep, MarkChange, Outcome, ReplicaNews, SnapshotChange},
    fsck::{Faults, audit},
    oracle::check,
    reader::moves,
    snapshots::{expiry::Sweep, index},
    tables::{key::all, rows::SnapshotsRow, snapshot::SnapshotView, txn::Rows},
    tests::{
        differences,
        model::{Pair, driver::Driver, steps},
    },
};
use copy::{Copy, Origins};
use dfs_proto::{
    id::{BlockId, InodeId, MinionId, SessionId},
    service::{Asker, Retention},
    time::Timestamp,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The machine with snapshots, and their copies.
struct Historian {
    pair: Pair,
    now: Timestamp,
    copies: BTreeMap<u32, Copy>,
    origins: Origins,
    /// The last id of this test's own blocks, sessions and inodes.
    id: u64,
    /// The files that snapshots may lack.
    evicted: BTreeSet<InodeId>,
    sweep: Sweep,
}

impl Historian {
    fn new(retention: Retention) -> Historian {
        let mut historian = Historian {
            pair: Pair::new(Storage::Memory(Arc::default())),
            now: Timestamp::EPOCH,
            copies: BTreeMap::new(),
            origins: Origins::new(),
            id: 1 << 40,
            evicted: BTreeSet::new(),
            sweep: Sweep::default(),
        };
        historian.change(SnapshotChange::Retain(retention));
        historian
    }

    fn act(&mut self, act: Act) -> Outcome {
        let now = self.now;
        self.pair.apply(vec![Command { now, act }]).remove(0)
    }

    fn change(&mut self, change: SnapshotChange) {
        assert_eq!(self.act(Act::Snapshots(change)), Outcome::Done);
    }

    fn id(&mut self) -> u64 {
        self.id += 1;
        self.id
    }

    fn history(&self) -> SnapshotsRow {
        let row = self.pair.reader().view_tables().row(());
        row.expect("reads").unwrap_or_default()
    }

    fn present(&self) -> Copy {
        copy::of_present(&self.pair.reader(), &self.origins)
    }

    /// Applies a command of the main model. Bytes that a crash takes are gone from snapshots too.
    fn follow(&mut self, command: Command) {
        let act = command.act.clone();
        if let (Act::SealMeasured { block, .. }, Outcome::Sealed(Some(length))) =
            (act, self.pair.apply(vec![command]).remove(0))
        {
            for seen in self.copies.values_mut().flat_map(Copy::values_mut) {
                seen.cells
                    .retain(|_, (of, at)| *of != block || *at < length);
            }
        }
    }

    /// Takes a snapshot, and returns the newest one. If the machine took none, the last one must
    /// still equal the present.
    fn snapshot(&mut self) -> Option<u32> {
        self.take(SnapshotChange::Snapshot)
    }

    fn take(&mut self, change: SnapshotChange) -> Option<u32> {
        self.change(change);
        self.drop_expired_copies();
        let history = self.history();
        let newest = history
            .snapshots
            .last()
            .filter(|_| history.retention != Retention::NONE)?
            .number;
        let present = self.present();
        assert!(*self.copies.entry(newest).or_insert_with(|| present.clone()) == present);
        Some(newest)
    }

    fn expire(&mut self, retention: Retention) {
        self.change(SnapshotChange::Expire(retention));
        self.drop_expired_copies();
    }

    fn drop_expired_copies(&mut self) {
        let kept = self.history().snapshots;
        self.copies
            .retain(|number, _| kept.iter().any(|one| one.number == *number));
    }

    fn collect(&mut self, limit: usize) {
        let reader = self.pair.reader();
        let keys = self.sweep.step(&reader.view_tables(), limit);
        self.change(SnapshotChange::Collect(keys.expect("reads")));
    }

    fn check_diff(&self, asker: &Asker) {
        let mut rng = SmallRng::seed_from_u64(self.now.seconds.cast_unsigned());
        differences::check(&self.pair.reader(), asker, |end| rng.random_range(0..end));
    }

    /// Moves some live bytes of a settled block to a new one, then punches what is dead.
    fn compact(&mut self, driver: &mut Driver) {
        let reader = self.pair.reader();
        let mut blocks = reader.blocks(BlockId(0), usize::MAX).expect("reads");
        blocks.retain(|(block, row)| row.is_settled() && reader.is_used(*block).expect("reads"));
        let last = u32::try_from(blocks.len().saturating_sub(1)).expect("few");
        let Some((source, row)) = blocks.get(driver.up_to(last) as usize) else {
            return;
        };
        let mut ranges = reader.alive(*source).expect("reads");
        for range in &mut ranges {
            range.start += driver.up_to(range.bytes() - 1) * u32::from(driver.one_in(4));
        }
        let (block, session, moves) = (BlockId(self.id()), SessionId(self.id()), moves(&ranges));
        let cells = ranges.iter().flat_map(|range| range.start..range.end);
        let mut length = 0;
        for cell in cells.map(|at| (*source, at)) {
            let origin = self.origins.get(&cell).copied().unwrap_or(cell);
            self.origins.insert((block, length), origin);
            length += 1;
        }
        let compaction = |step| Act::Compaction {
            block,
            session,
            step,
        };
        self.act(compaction(CompactionStep::Begin(
            vec![MinionId(1)],
            row.wants,
        )));
        self.act(compaction(CompactionStep::End(length)));
        self.act(Act::Replicas(vec![(
            block,
            MinionId(1),
            ReplicaNews::Sealed { length },
        )]));
        for part in moves.chunks(3) {
            let swapped = self.act(compaction(CompactionStep::SwapFrom(part.to_vec(), None)));
            assert!(matches!(swapped, Outcome::Swapped(_)), "{swapped:?}");
        }
        for one in crate::blocks::uses::uses(&reader.view_tables(), block).expect("reads") {
            self.act(Act::Marks(MarkChange::Join(one.map.inode, 0)));
        }
        self.act(Act::Punch {
            blocks: vec![*source],
        });
        self.pair.note("Compaction", None);
    }

    fn compare_all(&self) {
        let reader = self.pair.reader();
        let read = &reader.view_tables();
        for (snapshot, expected) in &self.copies {
            let found = copy::of_past(
                &SnapshotView {
                    read,
                    snapshot: *snapshot,
                },
                &self.origins,
            );
            let mut expected = expected.clone();
            expected.retain(|path, seen| {
                found.contains_key(path) || !self.evicted.contains(&seen.attr.inode)
            });
            let differs = expected
                .iter()
                .find(|(path, seen)| found.get(*path) != Some(seen));
            assert_eq!(
                differs.map(|(path, _)| found.get(path)),
                differs.map(|(_, seen)| Some(seen)),
                "snapshot {snapshot}"
            );
            assert_eq!(found.len(), expected.len(), "snapshot {snapshot}");
        }
        assert_eq!(check(read), Ok(Vec::new()));
        assert_eq!(audit(read, &mut |_| true), Ok(Faults::default()));
    }

    /// Sometimes does one of the things that the main model lacks.
    fn interfere(&mut self, driver: &mut Driver, evicts: bool) {
        let mut count = |most| u16::try_from(driver.up_to(most)).expect("small");
        let retention = Retention::of(count(6), count(3), count(2));
        match driver.up_to(1000) {
            0..40 => {
                self.snapshot();
                self.expire(self.history().retention);
            }
            40..42 => self.change(SnapshotChange::Retain(retention)),
            42..44 => self.expire(retention),
            44..60 => self.collect(driver.up_to(2000) as usize),
            60..85 => self.compact(driver),
            85..92 if evicts => self.exclude(driver),
            120..150 if evicts => self.evict(driver),
            85..92 => self.copy_remove_and_undo(driver),
            95..110 => drop(self.take(SnapshotChange::Base)),
            110..120 => self.expire(self.history().retention),
            92..95 => self.pair.reopen(driver.one_in(2)),
            _ => {}
        }
    }
}

fn run(seed: u64, steps: u32, evicts: bool) {
    let mut main = Pair::new(Storage::Memory(Arc::default()));
    let mut driver = Driver::new(seed);
    let mut historian = Historian::new(Retention::of(4, 3, 2));
    for step in 0..steps {
        let now = Timestamp::from_nanos((i128::from(step) + 100) * 1000);
        let command = Command {
            now,
            act: driver.next(now, &main.plain),
        };
        main.step(command.clone());
        if evicts {
            historian.note_excluded();
        }
        historian.follow(command);
        // Each step counts as a minute for the retention.
        historian.now.seconds += 60;
        historian.interfere(&mut driver, evicts);
        // The tables begin without the index, as those of an earlier release do.
        if step > steps / 5 && step % 4 == 0 {
            historian.change(SnapshotChange::Index);
        }
        if step % 10 == 0 {
            historian.check_diff(&Asker::privileged());
        }
        if step % if evicts { 50 } else { 200 } == 0 {
            historian.compare_all();
        }
    }
    historian.compare_all();
    let special: &[&str] = if evicts {
        &["Eviction", "Exclusion"]
    } else {
        &["Undo"]
    };
    for &what in special.iter().chain(&["Compaction"]) {
        assert!(
            historian
                .pair
                .seen
                .contains_key(&(what.to_owned(), "done".to_owned())),
            "no {what}"
        );
    }
    historian.expire(Retention::NONE);
    historian.sweep = Sweep::default();
    historian.collect(usize::MAX);
    historian.compare_all();
    let left = historian
        .pair
        .reader()
        .view_tables()
        .any(all::versions().prefix());
    assert_eq!(left, Ok(false));
    let reader = historian.pair.reader();
    assert_eq!(index::is_complete(&reader.view_tables()), Ok(true));
    assert_eq!(reader.view_tables().any(all::endings().prefix()), Ok(false));
}

#[test]
fn every_snapshot_equals_its_plain_copy() {
    run(1, steps(3_000), false);
}

#[test]
fn evicted_and_excluded_files_are_whole_or_absent() {
    run(2, steps(3_000), true);
}

#[test]
#[ignore = "the long run: some minutes"]
fn every_snapshot_equals_its_plain_copy_in_a_hundred_thousand_steps() {
    for seed in 10..20 {
        run(seed, 10_000, false);
        run(seed, 3_000, true);
    }
}
