//! Follows a master's long work on a tree across changes of the leader, and adds up the parts of its walks.

use super::{
    admin::{Admin, ask, retry::Retry, this_user},
    deadline,
    failure::Failure,
    place::Place,
};
use crate::args;
use dfs_host::progress::{Progress, Unit};
use dfs_proto::{
    id::InodeId,
    name::Name,
    service::{Asker, Usage, UsagePart, UsageRequest},
};
use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher, RandomState},
    time::Duration,
};
use tokio::time::sleep;

/// The pause between two questions about the progress.
const PAUSE: Duration = Duration::from_millis(250);

/// A connection that follows the leader.
pub(crate) struct Job {
    admin: Admin,
    place: Place,
    timeout: Duration,
}

impl Job {
    pub(crate) fn new(admin: Admin, place: Place, master: &args::Master) -> Job {
        Job {
            admin,
            place,
            timeout: master.timeout,
        }
    }

    /// Makes a call, and repeats it on new links while a failover or a restart can explain its failure.
    pub(crate) async fn poll<T>(
        &mut self,
        mut call: impl AsyncFnMut(&Admin) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let attempt = async |is_repeat| {
            // A relay answers only about inodes that its link has found.
            if is_repeat
                && let Ok(admin) = Admin::of_place(&self.place, self.timeout).await
                && admin.find(&self.place, true).await.is_ok()
            {
                self.admin = admin;
            }
            call(&self.admin).await
        };
        Retry::OUTAGE.run(attempt).await
    }

    /// Shows the count that `done` returns, until it returns none or the count stands still.
    pub(crate) async fn watch(
        &mut self,
        label: &str,
        mut done: impl AsyncFnMut(&Admin) -> Result<Option<u64>, Failure>,
    ) -> Result<(), Failure> {
        let progress = Progress::begin(label, Unit::Items, None);
        let (mut last, mut still) = (0, Duration::ZERO);
        while let Some(now) = self.poll(&mut done).await? {
            progress.at(now);
            (last, still) = (now, (still + PAUSE) * u32::from(now == last));
            if still > deadline::USUAL {
                drop(progress);
                eprintln!(
                    "dfs: the rule is set, but has not reached all files; the master continues when it can"
                );
                break;
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }
}

/// Timeout for one part. The master answers within a second, but a full part may meet a slow link.
const PART_TIMEOUT: Duration = Duration::from_secs(30);

/// The sum of a walk's parts.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) total: Usage,
    pub(crate) groups: HashMap<u64, Usage>,
    pub(crate) names: HashMap<u64, Name>,
    linked: HashSet<InodeId>,
    pub(crate) unreadable: Vec<Vec<u8>>,
    /// Whether a mount has failed to send its last changes.
    pub(crate) lacks_changes: bool,
}

impl Tally {
    fn take(&mut self, part: UsagePart) {
        if part.is_first {
            *self = Tally::default();
        }
        self.lacks_changes = part.lacks_changes;
        self.names.extend(part.names);
        self.unreadable
            .extend(part.unreadable.into_iter().map(Vec::from));
        for (group, usage) in part.sums {
            self.add(group, usage);
        }
        for (inode, group, usage) in part.linked {
            if self.linked.insert(inode) {
                self.add(group, usage);
            }
        }
    }

    pub(crate) fn add(&mut self, group: u64, usage: Usage) {
        self.total += usage;
        *self.groups.entry(group).or_default() += usage;
    }
}

/// Counts a tree. `observe` sees the sums after each part, and ends the walk early by returning false.
pub(crate) async fn walk(
    job: &mut Job,
    shown: &str,
    (directory, by_owner): (InodeId, bool),
    mut observe: impl FnMut(&Tally) -> bool,
) -> Result<Tally, Failure> {
    let user = this_user();
    let asker = Asker {
        is_privileged: user.uid == 0,
        user,
        ..Asker::privileged()
    };
    let (mut tally, mut intact) = (Tally::default(), None);
    loop {
        let next = async |admin: &Admin| {
            // A failed call may have lost a part, so its token is not used again.
            let token = intact
                .take()
                .unwrap_or_else(|| RandomState::new().hash_one(directory));
            let request = UsageRequest {
                token,
                directory,
                by_owner,
            };
            let part = ask!(admin, shown, usage(asker.clone(), request), PART_TIMEOUT).await?;
            intact = Some(token);
            Ok(part)
        };
        let part = job.poll(next).await?;
        let is_last = part.is_last;
        tally.take(part);
        if !observe(&tally) || is_last {
            return Ok(tally);
        }
    }
}
