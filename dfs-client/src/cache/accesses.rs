//! Relatime access times, and the updates that have not yet been reported to the master.
//!
//! An update is visible locally at once and reported later in a batch, so no read waits for it. It
//! carries the ctime at the time of the read. The master ignores it if the inode has changed since,
//! which preserves an explicitly set atime. Changes by this session under a lease do not cancel its
//! updates: they move to the new ctime.

use dfs_proto::{attr::Attr, change::Access, id::InodeId, time::Timestamp};
use lru::LruCache;
use parking_lot::Mutex;
use std::{collections::BTreeSet, num::NonZeroUsize};
use tokio::sync::Notify;

/// Maximum number of inodes with a recorded access.
const NOTED_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("not zero");

/// Maximum age of an access time after a read.
const DAY_NS: i128 = 24 * 60 * 60 * 1_000_000_000;

/// Returns the new atime for a read at `now` (estimated master time), or `None` if it is unchanged.
/// Pure.
pub(crate) fn relatime(seen: &Attr, now: Timestamp) -> Option<Timestamp> {
    let old = now.as_nanos() - seen.atime.as_nanos() >= DAY_NS;
    if seen.atime > seen.mtime && seen.atime > seen.ctime && !old {
        return None;
    }
    // The estimate may lag behind a change that is already visible, but the read followed that
    // change.
    let after = Timestamp::from_nanos(seen.ctime.as_nanos() + 1);
    Some(now.max(after)).filter(|atime| *atime > seen.atime)
}

/// The access-time updates of one client.
#[derive(Debug)]
pub(crate) struct Accesses {
    noted: Mutex<Noted>,
    /// Signals an unreported update.
    pub(crate) came: Notify,
}

#[derive(Debug)]
struct Noted {
    /// Updates that the master's replies do not reflect yet.
    by_inode: LruCache<InodeId, Access>,
    unreported: BTreeSet<InodeId>,
}

impl Default for Accesses {
    fn default() -> Accesses {
        Accesses {
            noted: Mutex::new(Noted {
                by_inode: LruCache::new(NOTED_MAX),
                unreported: BTreeSet::new(),
            }),
            came: Notify::new(),
        }
    }
}

impl Accesses {
    /// Records a read of an inode.
    pub(crate) fn note(&self, access: Access) {
        let mut noted = self.noted.lock();
        if let Some((gone, _)) = noted.by_inode.push(access.inode, access) {
            noted.unreported.remove(&gone);
        }
        if noted.unreported.insert(access.inode) {
            self.came.notify_one();
        }
    }

    /// Applies a pending update to `attr`, if the ctime matches.
    pub(crate) fn overlay(&self, attr: &mut Attr) {
        let noted = self.noted.lock();
        let access = noted.by_inode.peek(&attr.inode);
        if let Some(access) = access.filter(|access| access.ctime == attr.ctime) {
            attr.atime = attr.atime.max(access.atime);
        }
    }

    /// Reconciles the pending update with attributes from the master. `before` is the previous
    /// ctime, if no other session can have changed the inode in between.
    pub(crate) fn learn(&self, attr: &Attr, before: Option<Timestamp>) {
        let mut noted = self.noted.lock();
        let Some(access) = noted.by_inode.peek_mut(&attr.inode) else {
            return;
        };
        if attr.atime >= access.atime || ![Some(attr.ctime), before].contains(&Some(access.ctime)) {
            noted.by_inode.pop(&attr.inode);
            noted.unreported.remove(&attr.inode);
        } else if access.ctime != attr.ctime {
            access.ctime = attr.ctime;
            if noted.unreported.insert(attr.inode) {
                self.came.notify_one();
            }
        }
    }

    /// Drops the pending update before the atime is set explicitly.
    pub(crate) fn forget(&self, inode: InodeId) {
        let mut noted = self.noted.lock();
        noted.by_inode.pop(&inode);
        noted.unreported.remove(&inode);
    }

    /// Drops an update that the master has, once no cached attributes need it.
    pub(crate) fn forget_reported(&self, inode: InodeId) {
        let mut noted = self.noted.lock();
        if !noted.unreported.contains(&inode) {
            noted.by_inode.pop(&inode);
        }
    }

    /// Whether all updates have been reported to the master.
    pub(crate) fn are_reported(&self) -> bool {
        self.noted.lock().unreported.is_empty()
    }

    /// Returns the unreported updates.
    pub(crate) fn unreported(&self) -> Vec<Access> {
        let noted = self.noted.lock();
        let unreported = noted.unreported.iter();
        unreported
            .filter_map(|inode| noted.by_inode.peek(inode).copied())
            .collect()
    }

    /// Marks updates as reported.
    pub(crate) fn note_reported(&self, accesses: &[Access]) {
        let mut noted = self.noted.lock();
        for access in accesses {
            // The inode may have been read again or changed locally in the meantime.
            if noted.by_inode.peek(&access.inode) == Some(access) {
                noted.unreported.remove(&access.inode);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::attrs::tests::attr;
    use proptest::prelude::*;

    fn at(nanos: i128) -> Timestamp {
        Timestamp::from_nanos(nanos)
    }

    fn seen(atime: i128, mtime: i128, ctime: i128) -> Attr {
        Attr {
            atime: at(atime),
            mtime: at(mtime),
            ctime: at(ctime),
            ..attr(1, 0)
        }
    }

    #[test]
    fn a_read_counts_after_a_change_and_once_a_day() {
        let read = |times: (i128, i128, i128), now| {
            let (atime, mtime, ctime) = times;
            relatime(&seen(atime, mtime, ctime), at(now)).map(Timestamp::as_nanos)
        };
        assert_eq!(read((5, 5, 5), 9), Some(9));
        assert_eq!(read((6, 5, 5), 9), None);
        assert_eq!(read((6, 5, 7), 9), Some(9), "an attribute was changed");
        assert_eq!(read((6, 7, 5), 9), Some(9), "the content was changed");
        assert_eq!(read((6, 5, 5), 5 + DAY_NS), None);
        assert_eq!(read((6, 5, 5), 6 + DAY_NS), Some(6 + DAY_NS));
        // The clock estimate lags.
        assert_eq!(read((5, 5, 5), 4), Some(6));
        // An atime in the future does not move back.
        assert_eq!(read((8 * DAY_NS, 9 * DAY_NS, 5), 9), None);
    }

    /// One inode at the master, and a session that reads it.
    struct World {
        now: i128,
        master: Attr,
        known: Attr,
        leased: bool,
        accesses: Accesses,
        in_flight: Vec<Vec<Access>>,
        answers: Vec<Vec<Access>>,
        /// The explicitly set atime, if no read followed.
        set: Option<Timestamp>,
        /// The atime of the last read, unless another session has changed the inode since.
        read: Option<Timestamp>,
    }

    impl World {
        fn shown(&self) -> Attr {
            let mut attr = self.known.clone();
            self.accesses.overlay(&mut attr);
            attr
        }

        fn read(&mut self) {
            if let Some(atime) = relatime(&self.shown(), at(self.now)) {
                self.accesses.note(Access {
                    inode: self.known.inode,
                    atime,
                    ctime: self.known.ctime,
                });
                assert_eq!(self.shown().atime, atime);
                // The cached attributes may be stale; the master detects that.
                self.set = self.set.filter(|_| self.known.ctime != self.master.ctime);
                self.read = Some(atime).filter(|_| self.leased);
            }
        }

        fn change(&mut self, ours: bool, set: bool) {
            if ours && set {
                self.accesses.forget(self.master.inode);
            }
            self.master.ctime = at(self.now);
            if set {
                self.master.atime = at(self.now - 50);
                self.set = Some(self.master.atime);
            }
            if set || !ours {
                self.read = None;
            }
            match ours {
                true => self.learn(),
                false => self.leased = false,
            }
        }

        fn learn(&mut self) {
            let before = self.leased.then_some(self.known.ctime);
            self.accesses.learn(&self.master, before);
            self.known = self.master.clone();
            self.leased = true;
        }

        fn send(&mut self) {
            let unreported = self.accesses.unreported();
            assert_eq!(unreported.is_empty(), self.accesses.are_reported());
            self.in_flight.push(unreported);
        }

        /// Applies a report as the master does.
        fn arrive(&mut self, nth: usize) {
            let accesses = self.in_flight.remove(nth);
            for access in &accesses {
                if access.ctime == self.master.ctime {
                    self.master.atime = self.master.atime.max(access.atime);
                }
            }
            self.answers.push(accesses);
        }

        fn step(&mut self, step: u8, nth: prop::sample::Index) {
            self.now += 10;
            match step {
                0..3 => self.read(),
                3 => self.change(true, false),
                4 => self.change(true, true),
                5 => self.change(false, false),
                6 => self.change(false, true),
                7 => self.learn(),
                8 => self.send(),
                9 if !self.in_flight.is_empty() => {
                    self.arrive(nth.index(self.in_flight.len()));
                }
                10 if !self.answers.is_empty() => {
                    let answer = self.answers.remove(nth.index(self.answers.len()));
                    self.accesses.note_reported(&answer);
                }
                _ => {}
            }
        }
    }

    proptest! {
        /// Under any reordering, an explicit atime lasts until the next read, and no report moves
        /// an atime back. A read eventually reaches the master unless another session changes the
        /// inode.
        #[test]
        fn reads_reach_the_master_and_an_explicit_atime_survives(
            steps in prop::collection::vec((0u8..11, any::<prop::sample::Index>()), 0..80),
        ) {
            let first = seen(100, 100, 100);
            let mut world = World {
                now: 1000,
                master: first.clone(),
                known: first,
                leased: true,
                accesses: Accesses::default(),
                in_flight: Vec::new(),
                answers: Vec::new(),
                set: None,
                read: None,
            };
            for (step, nth) in steps {
                let before = world.master.atime;
                world.step(step, nth);
                if let Some(set) = world.set {
                    prop_assert_eq!(world.master.atime, set);
                } else {
                    prop_assert!(world.master.atime >= before, "atime moved back");
                }
                if let Some(read) = world.read {
                    prop_assert_eq!(world.shown().atime, read, "local atime");
                }
            }
            // Send once more and deliver everything in flight.
            while !world.in_flight.is_empty() || !world.accesses.are_reported() {
                if world.in_flight.is_empty() {
                    world.send();
                }
                world.arrive(0);
                for answer in std::mem::take(&mut world.answers) {
                    world.accesses.note_reported(&answer);
                }
            }
            if let Some(read) = world.read {
                prop_assert_eq!(world.master.atime, read);
            }
        }
    }
}
