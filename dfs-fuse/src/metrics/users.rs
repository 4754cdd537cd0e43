//! Finds the busiest users between two reports, in bounded memory.

use super::directories::{busiest, make_room};
use dfs_client::Program;
use dfs_host::procfs;
use dfs_proto::activity::{USERS_MAX, UserWork, Work};
use parking_lot::Mutex;
use std::{collections::BTreeMap, mem};

/// Work by user.
#[derive(Debug, Default)]
pub(crate) struct Users(Mutex<BTreeMap<u32, Share>>);

#[derive(Debug, Default)]
struct Share {
    work: Work,
    /// The thread with the majority of the requests, if there is one (Boyer-Moore), and its lead.
    busiest: (u32, u64),
    /// The thread of the last request.
    latest: u32,
}

impl Users {
    /// Adds work of the present caller. The kernel's writeback has none.
    pub(super) fn count(&self, work: Work) {
        let Some(caller) = Program::current().filter(|one| (one.id, one.uid) != (0, 0)) else {
            return;
        };
        let mut counted = self.0.lock();
        make_room(&mut counted, |share| share.work);
        let share = counted.entry(caller.uid).or_default();
        share.work += work;
        share.latest = caller.id;
        share.busiest = match share.busiest {
            (thread, lead) if thread == caller.id || lead == 0 => (caller.id, lead + 1),
            (thread, lead) => (thread, lead - 1),
        };
    }

    /// Returns the busiest users, and begins a new count.
    pub(crate) fn take(&self) -> Vec<UserWork> {
        let counted = mem::take(&mut *self.0.lock());
        let users = busiest(counted, USERS_MAX, |share| share.work).into_iter();
        Vec::from_iter(users.map(|(uid, share)| UserWork {
            uid,
            work: share.work,
            process: process(share.busiest.0).or_else(|| process(share.latest)),
        }))
    }
}

/// The id and name of a thread's process.
fn process(thread: u32) -> Option<(u32, String)> {
    let status = procfs::read(thread, "status")?;
    let pid = procfs::status_field(&status, "Tgid").parse().ok()?;
    Some((pid, procfs::read(pid, "comm")?.trim_end().to_owned()))
}
