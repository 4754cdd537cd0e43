//! Checks that all clients' reads and writes of shared files are linearizable.
//!
//! This implies one write lease at a time, no use of recalled data, and no change by a fenced
//! session.
//!
//! A power cut may lose unsynced writes. The surviving value is the last synced write or a later
//! one, and the history is linearizable again from there.

use dfs_proto::id::InodeId;
use dfs_tests::registers::{Deed, Operation, Value, check};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long after a power cut clients may use earlier leases, whose data may have been lost.
pub(crate) const UNSETTLED: Duration = Duration::from_secs(9);

/// A started operation, with the number of power cuts before it.
#[derive(Clone, Copy)]
pub(crate) struct Begun {
    inode: InodeId,
    operation: usize,
    cuts: usize,
}

/// The operations on one file since the last power cut.
struct History {
    /// The values that the file may have held after that cut.
    initial: BTreeSet<Value>,
    operations: Vec<Operation>,
    /// The indexes of the synced writes in `operations`.
    synced: Vec<usize>,
}

/// The histories of all shared files.
#[derive(Default)]
pub(crate) struct Registers {
    histories: BTreeMap<InodeId, History>,
    cuts: usize,
    last_cut: Option<Duration>,
}

fn nanos(at: Duration) -> u64 {
    u64::try_from(at.as_nanos()).expect("not for centuries")
}

impl Registers {
    /// Whether all leases from before the last power cut have expired.
    pub(crate) fn are_settled(&self, now: Duration) -> bool {
        self.last_cut.is_none_or(|last| now > last + UNSETTLED)
    }

    /// Records the start of a write or read. A read's value is supplied to `end`.
    pub(crate) fn begin(&mut self, inode: InodeId, deed: Deed, by: &str, now: Duration) -> Begun {
        let fresh = || History {
            initial: BTreeSet::from([0]),
            operations: Vec::new(),
            synced: Vec::new(),
        };
        let history = self.histories.entry(inode).or_insert_with(fresh);
        history.operations.push(Operation {
            start: nanos(now),
            end: None,
            deed,
            by: by.to_owned(),
        });
        Begun {
            inode,
            operation: history.operations.len() - 1,
            cuts: self.cuts,
        }
    }

    /// Records a successful completion. Ignores an operation that spans a power cut, which may have
    /// lost it.
    pub(crate) fn end(&mut self, begun: Begun, deed: Deed, synced: bool, now: Duration) {
        if begun.cuts != self.cuts {
            return;
        }
        let history = self.histories.get_mut(&begun.inode).expect("it was begun");
        let operation = &mut history.operations[begun.operation];
        (operation.deed, operation.end) = (deed, Some(nanos(now)));
        if synced {
            history.synced.push(begun.operation);
        }
    }

    /// Records a power cut. Returns any violation in the history before it.
    pub(crate) fn cut(&mut self, now: Duration) -> Result<(), String> {
        let checked = self.check();
        self.cuts += 1;
        self.last_cut = Some(now);
        for history in self.histories.values_mut() {
            history.cut(nanos(now));
        }
        checked
    }

    /// Checks that the history since the last power cut is linearizable.
    pub(crate) fn check(&self) -> Result<(), String> {
        let wrong = |(inode, history): (&InodeId, &History)| {
            let why = history.check().err()?;
            Some(format!("inode {inode} is not linearizable: {why}"))
        };
        self.histories.iter().find_map(wrong).map_or(Ok(()), Err)
    }
}

impl History {
    fn check(&self) -> Result<(), String> {
        let mut why = Ok(());
        for initial in &self.initial {
            why = check(*initial, &self.operations);
            if why.is_ok() {
                break;
            }
        }
        why
    }

    fn cut(&mut self, now: u64) {
        let outdated = |end: u64| {
            let mut synced = self.synced.iter().map(|one| &self.operations[*one]);
            synced.any(|one| one.start > end)
        };
        let mut left = BTreeSet::new();
        if self.synced.is_empty() {
            left.append(&mut self.initial.clone());
        }
        let mut under_way = Vec::new();
        for operation in &self.operations {
            let Deed::Write(value) = operation.deed else {
                continue;
            };
            if !operation.end.is_some_and(outdated) {
                left.insert(value);
            }
            if operation.end.is_none() {
                under_way.push(Operation {
                    start: now,
                    ..operation.clone()
                });
            }
        }
        *self = History {
            initial: left,
            operations: under_way,
            synced: Vec::new(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: InodeId = InodeId(7);

    fn at(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    fn does(registers: &mut Registers, deed: Deed, synced: bool, second: u64) {
        let begun = registers.begin(FILE, deed, "one", at(second));
        registers.end(begun, deed, synced, at(second) + Duration::from_millis(1));
    }

    #[test]
    fn a_power_cut_may_lose_only_unsynced_writes() {
        for (after, well) in [(0, false), (1, false), (2, true), (3, true), (4, false)] {
            let mut registers = Registers::default();
            does(&mut registers, Deed::Write(1), true, 1);
            does(&mut registers, Deed::Write(2), true, 2);
            does(&mut registers, Deed::Write(3), false, 3);
            registers.cut(at(4)).expect("is linearizable");
            assert!(!registers.are_settled(at(5)));
            does(&mut registers, Deed::Read(after), false, 20);
            assert_eq!(registers.check().is_ok(), well, "{after}");
        }
    }

    #[test]
    fn a_write_in_flight_may_land_after_a_cut_and_then_persists() {
        let mut registers = Registers::default();
        registers.begin(FILE, Deed::Write(1), "one", at(1));
        registers.cut(at(2)).expect("is linearizable");
        for value in [0, 1] {
            does(&mut registers, Deed::Read(value), false, 20 + value);
        }
        registers
            .check()
            .expect("the write landed between the reads");
        does(&mut registers, Deed::Read(0), false, 30);
        registers.check().expect_err("a visible write vanished");
    }
}
