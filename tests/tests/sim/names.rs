//! The simulation's oracle for the namespace.
//!
//! Each client has a home directory, and a directory of sequentially created names. The latter
//! shows whether a prefix survives a power cut of the master.

use dfs_proto::id::InodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// No reader overtakes a deferred change sooner: a client defers only with this much of its lease.
const SET_ASIDE_AFTER: Duration = Duration::from_secs(2);

/// The inode that a name refers to, if any.
pub(crate) type Target = Option<InodeId>;

struct Slot {
    now: Target,
    /// Every target that the name has had since the last sync.
    recent: BTreeSet<Target>,
    /// The number of power cuts when `now` was recorded.
    cuts: u64,
}

/// The model of one client's names.
#[derive(Default)]
pub(crate) struct Names {
    /// The home directory and the ordered directory, once they are synced.
    pub(crate) home: Option<(InodeId, InodeId)>,
    slots: BTreeMap<String, Slot>,
    /// The names affected by the change in flight.
    changing: Vec<String>,
    /// The counter for new names.
    pub(crate) next: u64,
    /// The ordered names.
    pub(crate) order: Order,
    /// The directories that are filled with write-behind.
    pub(crate) trees: Vec<Tree>,
    /// The directory of the old files, once they are synced.
    pub(crate) old: Option<InodeId>,
    /// The number of writes to registers that are in flight or have failed.
    pub(crate) contested_writes: u64,
}

impl Names {
    /// Records the start of a change. Each name may now have its old or its new target.
    pub(crate) fn begin(&mut self, changes: &[(&str, Target)], cuts: u64) {
        for (name, target) in changes {
            let slot = self.slots.entry((*name).to_owned());
            let slot = slot.or_insert_with(|| Slot {
                now: None,
                recent: BTreeSet::from([None]),
                cuts,
            });
            if target.is_some() || slot.now.is_some() {
                slot.recent.insert(*target);
            }
        }
        self.changing = changes.iter().map(|(name, _)| (*name).to_owned()).collect();
    }

    /// Records that the change succeeded.
    pub(crate) fn done(&mut self, changes: &[(&str, Target)], cuts: u64) {
        self.changing.clear();
        for (name, target) in changes {
            if let Some(slot) = self.slots.get_mut(*name) {
                slot.now = *target;
                slot.recent.insert(*target);
                slot.cuts = slot.cuts.max(cuts);
            }
        }
    }

    /// Stops tracking the names of a change whose outcome is unknown.
    pub(crate) fn doubt(&mut self) {
        for name in std::mem::take(&mut self.changing) {
            self.slots.remove(&name);
        }
        self.order.doubt();
    }

    /// Records an acknowledged directory sync.
    pub(crate) fn synced(&mut self, cuts: u64) {
        for slot in self.slots.values_mut().filter(|slot| slot.cuts == cuts) {
            slot.recent = BTreeSet::from([slot.now]);
        }
    }

    /// Returns the names believed to exist, with their inodes.
    pub(crate) fn files(&self) -> Vec<(String, InodeId)> {
        let files = self.slots.iter();
        files
            .filter_map(|(name, slot)| Some((name.clone(), slot.now?)))
            .collect()
    }

    /// Returns all tracked names.
    pub(crate) fn all(&self) -> Vec<String> {
        self.slots.keys().cloned().collect()
    }

    /// Checks an observed target, then adopts it as the current one.
    pub(crate) fn check(&mut self, name: &str, seen: Target, cuts: u64) -> Result<(), String> {
        let Some(slot) = self.slots.get_mut(name) else {
            return Ok(());
        };
        let well = match slot.cuts == cuts {
            true => slot.now == seen,
            false => slot.recent.contains(&seen),
        };
        let wrong = format!(
            "{name} leads to {seen:?}, and not to {:?} (since the last sync {:?}; power cuts {} and {cuts})",
            slot.now, slot.recent, slot.cuts
        );
        slot.now = seen;
        slot.cuts = cuts;
        well.then_some(()).ok_or(wrong)
    }

    /// Stops tracking names that are durably removed.
    pub(crate) fn tidy(&mut self) {
        let gone = BTreeSet::from([None]);
        self.slots.retain(|_, slot| slot.recent != gone);
    }
}

/// The model of sequentially created numeric names.
#[derive(Default)]
pub(crate) struct Order {
    /// The next number to create.
    pub(crate) next: u64,
    /// All below this are synced.
    pub(crate) synced: u64,
    making: Option<u64>,
    /// Numbers whose creation has an unknown outcome or position.
    loose: BTreeSet<u64>,
}

impl Order {
    /// Records the start of the next create.
    pub(crate) fn begin(&mut self) -> u64 {
        self.making = Some(self.next);
        self.next
    }

    /// Records a successful create. `cut` is set if a power cut overlapped it.
    pub(crate) fn done(&mut self, cut: bool) {
        if let Some(number) = self.making.take() {
            if cut {
                self.loose.insert(number);
            }
            self.next = number + 1;
        }
    }

    fn doubt(&mut self) {
        if let Some(number) = self.making.take() {
            self.loose.insert(number);
            self.next = number + 1;
        }
    }

    /// Checks that `seen` is a prefix. Unsynced names may be missing only if there was a `cut`.
    pub(crate) fn check(&mut self, seen: &BTreeSet<u64>, cut: bool) -> Result<(), String> {
        let mut sure = (0..self.next).filter(|number| !self.loose.contains(number));
        let lost: Vec<u64> = sure
            .clone()
            .filter(|number| !seen.contains(number))
            .collect();
        let Some(first) = lost.first().copied() else {
            return Ok(());
        };
        if let Some(later) = sure.find(|number| *number > first && seen.contains(number)) {
            return Err(format!(
                "ordered name {first} is lost, and {later} is there, of {} made: {seen:?}",
                self.next
            ));
        }
        if first < self.synced {
            return Err(format!("ordered name {first} is lost, and was synced"));
        }
        if !cut {
            return Err(format!("ordered name {first} is lost without a power cut"));
        }
        // Lost numbers are not reused: creation continues with new ones.
        self.loose.extend(lost);
        Ok(())
    }
}

/// The model of a directory whose numbered files are saved in order, with write-behind.
#[derive(Clone, Copy)]
pub(crate) struct Tree {
    pub(crate) directory: InodeId,
    /// The number of power cuts at its creation. A later cut voids the model.
    pub(crate) cuts: u64,
    /// The time of its creation.
    pub(crate) since: Duration,
    /// Its name in the client's home.
    pub(crate) number: u64,
    /// The number of files whose close has returned.
    pub(crate) closed: u64,
    /// The number of files whose rename has returned.
    pub(crate) acknowledged: u64,
    /// The number of files that a reader has seen or an fsync has covered.
    pub(crate) least: u64,
    /// Another client has tried to take this file's temporary name, and has stored its own bytes
    /// there if the flag is set.
    pub(crate) taken: Option<(u64, bool)>,
    /// The value of `acknowledged` at the start of that attempt.
    pub(crate) renamed_before_taken: u64,
}

impl Tree {
    /// Checks the names that a reader has `seen`, against the model from `before` its request.
    /// A disturbed client continues after the files that were set aside, which leaves a gap.
    pub(crate) fn check(
        &mut self,
        before: Tree,
        seen: &BTreeSet<u64>,
        now: Duration,
        is_disturbed: bool,
    ) -> Result<(), String> {
        let count = seen.len() as u64;
        let least = match now < self.since + SET_ASIDE_AFTER {
            true => before.acknowledged,
            false => before.least,
        };
        self.least = self.least.max(count);
        let is_ordered = is_disturbed || seen.iter().copied().eq(0..count);
        match self.taken.is_some() || is_ordered && count >= least {
            true => Ok(()),
            false => Err(format!(
                "tree {} has {seen:?}, not a prefix of at least {least}",
                self.directory
            )),
        }
    }
}
