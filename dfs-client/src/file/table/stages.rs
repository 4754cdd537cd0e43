//! The life of an open file, as a pure state machine.
//!
//! A file is used, released, perhaps retained until a deadline, and then closed. An inode has at
//! most one open or close in flight. [`Stages::check`] states the invariant.

use crate::outbox::ACQUIRED_IDLE_MAX;
use dfs_proto::id::InodeId;
use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

/// Maximum time for retaining a leased file. It is short: if this client dies, readers of those files
/// wait for its session to expire.
const KEEP: Duration = Duration::from_secs(30);

/// The stage of a file that the master holds open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The next sweep decides on the file.
    Released,
    /// The file is idle and leased, so a reopen needs no request.
    Kept,
    /// The file was opened ahead of any program.
    Acquired,
    /// The file is idle, and mounts lock or write it in turns.
    Lingering,
    /// The close has failed, and the next sweep repeats it. The file takes no handle.
    Unreported,
    /// The file has a handle. Only this last stage has no queue.
    Used,
}

/// A request in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Request {
    Open,
    /// A rename or a view may not open the file, so an acquisition must not leave the file to it.
    Attempt,
    Close,
}

/// The strongest reason to leave a file open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Need {
    Handle,
    /// Writes or unlocks have yet to reach the master.
    Unsent,
    /// The file is leased, and no program has opened it since its acquisition.
    Expected,
    /// The file is leased and delays no reader. It is costly to reopen, or not open at the master.
    Distant,
    Leased,
    /// Mounts use the file in turns.
    Turns,
    Nothing,
}

/// The most files that one sweep closes, and that stay open for their leases.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) closed: usize,
    pub(super) kept: usize,
}

struct Held<F> {
    file: F,
    stage: Stage,
    /// The end of the file's latest retention.
    deadline: Duration,
}

struct Entry<F> {
    held: Option<Held<F>>,
    request: Option<Request>,
}

/// The files of a session.
pub(super) struct Stages<F> {
    entries: HashMap<InodeId, Entry<F>>,
    /// An index of the entries by stage and deadline. Only [`Stages::edit`] changes either.
    queues: [BTreeSet<(Duration, InodeId)>; Stage::Used as usize],
}

impl<F> Default for Stages<F> {
    fn default() -> Self {
        Stages {
            entries: HashMap::new(),
            queues: Default::default(),
        }
    }
}

impl<F> Entry<F> {
    fn usable(&self) -> Option<&Held<F>> {
        self.held
            .as_ref()
            .filter(|held| held.stage != Stage::Unreported)
    }

    fn queued(&self) -> Option<(usize, Duration)> {
        let held = self
            .held
            .as_ref()
            .filter(|held| held.stage != Stage::Used)?;
        Some((held.stage as usize, held.deadline))
    }

    fn is_empty(&self) -> bool {
        self.held.is_none() && self.request.is_none()
    }
}

impl<F> Stages<F> {
    pub(super) fn get(&self, inode: InodeId) -> Option<&F> {
        Some(&self.entries.get(&inode)?.usable()?.file)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &F> {
        self.entries
            .values()
            .filter_map(|entry| Some(&entry.usable()?.file))
    }

    pub(super) fn is_opening(&self, inode: InodeId) -> bool {
        self.request(inode) == Some(Request::Open)
    }

    pub(super) fn is_closing(&self, inode: InodeId) -> bool {
        self.request(inode) == Some(Request::Close)
    }

    pub(super) fn closing(&self) -> Vec<InodeId> {
        self.entries
            .keys()
            .copied()
            .filter(|inode| self.is_closing(*inode))
            .collect()
    }

    /// Whether a file is retained only briefly.
    pub(super) fn has_brief(&self) -> bool {
        !self.queue(Stage::Acquired).is_empty() || !self.queue(Stage::Lingering).is_empty()
    }

    /// Begins the open of a file that is not held, unless a request is in flight.
    pub(super) fn begin_open(&mut self, inode: InodeId) -> bool {
        self.edit(inode, |entry| {
            let is_free = entry.request.is_none();
            if is_free {
                // An unreported close would undo the new open.
                (entry.held, entry.request) = (None, Some(Request::Open));
            }
            is_free
        })
    }

    pub(super) fn knows(&self, inode: InodeId) -> bool {
        self.entries.contains_key(&inode)
    }

    /// Begins a request that may add a file, unless the table knows that file.
    pub(super) fn begin_attempt(&mut self, inode: InodeId) -> bool {
        self.edit(inode, |entry| {
            let is_free = entry.is_empty();
            if is_free {
                entry.request = Some(Request::Attempt);
            }
            is_free
        })
    }

    /// Ends an open or a close. A failed close returns its file.
    pub(super) fn end_request(&mut self, inode: InodeId, unreported: Option<F>) {
        let (stage, deadline) = (Stage::Unreported, Duration::ZERO);
        self.edit(inode, |entry| {
            entry.request = None;
            if entry.held.is_none() {
                entry.held = unreported.map(|file| Held {
                    file,
                    stage,
                    deadline,
                });
            }
        });
    }

    /// Adds a used file, in place of any other.
    pub(super) fn insert(&mut self, inode: InodeId, file: F) {
        let (stage, deadline) = (Stage::Used, Duration::ZERO);
        self.edit(inode, |entry| {
            entry.held = Some(Held {
                file,
                stage,
                deadline,
            })
        });
    }

    /// Removes a file without a close.
    pub(super) fn forget(&mut self, inode: InodeId) {
        self.edit(inode, |entry| entry.held = None);
    }

    /// Notes a new handle.
    pub(super) fn hold(&mut self, inode: InodeId) {
        self.enter(inode, Stage::Used, None);
    }

    /// Has the next sweep decide on a file. Returns whether the file is held.
    pub(super) fn release(&mut self, inode: InodeId) -> bool {
        self.enter(inode, Stage::Released, None)
    }

    /// Begins or prolongs the wait for a file's first program.
    pub(super) fn acquire(&mut self, inode: InodeId, now: Duration) {
        let held = self.entries.get(&inode).and_then(Entry::usable);
        let stage = match held.map(|held| held.stage) {
            Some(Stage::Released) => Stage::Released,
            _ => Stage::Acquired,
        };
        self.enter(inode, stage, Some(now + ACQUIRED_IDLE_MAX));
    }

    /// Ends all those waits.
    pub(super) fn expire_acquired(&mut self) {
        for stage in [Stage::Acquired, Stage::Released] {
            for (_, inode) in self.queue(stage).clone() {
                self.enter(inode, stage, Some(Duration::ZERO));
            }
        }
    }

    /// Begins the closes that are due, and returns their files. Also returns whether work remains.
    pub(super) fn sweep(
        &mut self,
        now: Duration,
        most: Limits,
        need: impl Fn(&F) -> Need,
    ) -> (Vec<F>, bool) {
        let mut gone = Vec::new();
        while gone.len() < most.closed
            && let Some(&(_, inode)) = self.queue(Stage::Unreported).first()
        {
            gone.extend(self.begin_close(inode));
        }
        for (_, inode) in self.queue(Stage::Released).clone() {
            let (stage, deadline) = match self.get(inode).map_or(Need::Nothing, &need) {
                Need::Handle => (Stage::Used, None),
                Need::Expected => (Stage::Acquired, None),
                Need::Distant | Need::Leased => (Stage::Kept, Some(now + KEEP)),
                Need::Turns => (Stage::Lingering, Some(now + ACQUIRED_IDLE_MAX)),
                Need::Nothing if gone.len() < most.closed => {
                    gone.extend(self.begin_close(inode));
                    continue;
                }
                Need::Unsent | Need::Nothing => continue,
            };
            self.enter(inode, stage, deadline);
        }
        for stage in [Stage::Kept, Stage::Acquired, Stage::Lingering] {
            while gone.len() < most.closed
                && let Some(&(deadline, inode)) = self.queue(stage).first()
                && (deadline <= now || stage == Stage::Kept)
            {
                let may_stay = stage == Stage::Kept && self.queue(stage).len() <= most.kept;
                match self.get(inode).map_or(Need::Nothing, &need) {
                    Need::Handle => self.hold(inode),
                    Need::Unsent => _ = self.release(inode),
                    Need::Distant | Need::Leased if may_stay && now < deadline => break,
                    Need::Distant if may_stay => _ = self.enter(inode, stage, Some(now + KEEP)),
                    _ => gone.extend(self.begin_close(inode)),
                }
            }
        }
        let again = gone.len() >= most.closed || !self.queue(Stage::Released).is_empty();
        (gone, again)
    }

    /// Panics unless each file has a handle, or waits in exactly one queue, which leads to its close.
    pub(super) fn check(&self, has_handle: impl Fn(&F) -> bool) {
        let mut index = Self::default().queues;
        for (inode, entry) in &self.entries {
            assert!(!entry.is_empty(), "inode {inode} has an empty entry");
            if let Some((queue, deadline)) = entry.queued() {
                index[queue].insert((deadline, *inode));
            }
            let Some(Held { file, stage, .. }) = &entry.held else {
                continue;
            };
            let fits = match stage {
                Stage::Used => has_handle(file),
                Stage::Kept | Stage::Lingering => !has_handle(file),
                Stage::Unreported => !has_handle(file) && entry.request.is_none(),
                Stage::Released | Stage::Acquired => true,
            };
            assert!(fits, "inode {inode} cannot be in the stage {stage:?}");
        }
        assert_eq!(index, self.queues);
    }

    fn request(&self, inode: InodeId) -> Option<Request> {
        self.entries.get(&inode)?.request
    }

    fn queue(&self, stage: Stage) -> &BTreeSet<(Duration, InodeId)> {
        &self.queues[stage as usize]
    }

    /// Leaves the file to a later sweep while a request is in flight, which the close could overtake.
    fn begin_close(&mut self, inode: InodeId) -> Option<F> {
        if self.request(inode).is_some() {
            self.release(inode);
            return None;
        }
        self.edit(inode, |entry| {
            let held = entry.held.take()?;
            entry.request = Some(Request::Close);
            Some(held.file)
        })
    }

    fn enter(&mut self, inode: InodeId, stage: Stage, deadline: Option<Duration>) -> bool {
        self.edit(inode, |entry| match &mut entry.held {
            Some(held) if held.stage != Stage::Unreported => {
                (held.stage, held.deadline) = (stage, deadline.unwrap_or(held.deadline));
                true
            }
            _ => false,
        })
    }

    fn edit<T>(&mut self, inode: InodeId, change: impl FnOnce(&mut Entry<F>) -> T) -> T {
        let (held, request) = (None, None);
        let entry = self.entries.entry(inode).or_insert(Entry { held, request });
        if let Some((queue, deadline)) = entry.queued() {
            self.queues[queue].remove(&(deadline, inode));
        }
        let result = change(entry);
        if let Some((queue, deadline)) = entry.queued() {
            self.queues[queue].insert((deadline, inode));
        }
        if entry.is_empty() {
            self.entries.remove(&inode);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Need::{Distant, Expected, Handle, Leased, Nothing, Turns, Unsent},
        *,
    };
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const MOST: Limits = Limits { closed: 2, kept: 2 };
    const IDLE: [Need; 6] = [Unsent, Expected, Distant, Leased, Turns, Nothing];

    /// Plain sets beside the machine.
    #[derive(Default)]
    struct Model {
        stages: Stages<InodeId>,
        held: BTreeMap<InodeId, Need>,
        requests: BTreeMap<InodeId, Request>,
        failed: BTreeSet<InodeId>,
        now: Duration,
    }

    impl Model {
        fn sweep(&mut self, pause: Duration) -> bool {
            self.now += pause;
            let (gone, again) = self.stages.sweep(self.now, MOST, |file| self.held[file]);
            assert!(gone.len() <= MOST.closed);
            for file in gone {
                let need = self.held.remove(&file);
                assert!(!matches!(need, Some(Handle | Unsent)));
                assert_ne!(need.is_some(), self.failed.remove(&file));
                assert_eq!(self.requests.insert(file, Request::Close), None);
            }
            again
        }

        fn add(&mut self, file: InodeId, need: Need) {
            self.stages.insert(file, file);
            self.held.insert(file, need);
            self.failed.remove(&file);
        }

        fn step(&mut self, event: u8, file: InodeId, need: Need) {
            match (event, self.held.get_mut(&file)) {
                (0, Some(held)) => {
                    *held = Handle;
                    self.stages.hold(file);
                }
                (0, None) => {
                    let is_free = !self.requests.contains_key(&file);
                    assert_eq!(self.stages.begin_open(file), is_free);
                    self.requests.entry(file).or_insert(Request::Open);
                    self.failed.remove(&file);
                }
                (1, _) => self.add(file, Handle),
                (2 | 3, Some(held)) => {
                    *held = need;
                    self.stages.release(file);
                }
                (2, None) => {
                    self.add(file, Expected);
                    self.stages.acquire(file, self.now);
                }
                (4, held) => assert_eq!(self.stages.release(file), held.is_some()),
                (5 | 6, held) if self.requests.contains_key(&file) => {
                    let fails = self.requests.remove(&file) == Some(Request::Close) && event == 6;
                    self.stages.end_request(file, fails.then_some(file));
                    self.failed
                        .extend((fails && held.is_none()).then_some(file));
                }
                (6, Some(_)) => {
                    self.held.remove(&file);
                    self.stages.forget(file);
                }
                (7, _) => self.stages.expire_acquired(),
                _ => _ = self.sweep(Duration::from_secs(file.0.pow(2))),
            }
            self.stages
                .check(|file| self.held.get(file) == Some(&Handle));
            assert!(
                BTreeSet::from_iter(self.stages.all())
                    .into_iter()
                    .eq(self.held.keys())
            );
        }
    }

    proptest! {
        #[test]
        fn each_file_is_closed_once_and_never_while_needed(
            events in prop::collection::vec((0..9_u8, 0..5_u64, 0..IDLE.len()), 0..100),
        ) {
            let mut model = Model::default();
            for (event, file, need) in events {
                model.step(event, InodeId(file), IDLE[need]);
            }
            for file in std::mem::take(&mut model.requests).into_keys() {
                model.stages.end_request(file, None);
            }
            model.held.values_mut().filter(|need| **need != Handle).for_each(|need| *need = Nothing);
            while model.sweep(KEEP) {}
            assert!(model.failed.is_empty() && model.held.values().all(|need| *need == Handle));
        }
    }

    #[test]
    fn an_idle_file_stays_open_as_long_as_its_need_allows() {
        let seconds = IDLE.map(|need| {
            let (mut stages, file) = (Stages::default(), InodeId(2));
            stages.insert(file, ());
            stages.acquire(file, Duration::ZERO);
            stages.release(file);
            (0..99).find(|now| {
                stages
                    .sweep(Duration::from_secs(*now), MOST, |()| need)
                    .0
                    .len()
                    == 1
            })
        });
        assert_eq!(seconds, [None, Some(2), None, Some(30), Some(2), Some(0)]);
    }
}
