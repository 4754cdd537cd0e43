//! Adds up the parts of the master's walk through a tree, for `dfs du` and the console.

use super::job::Job;
use crate::{
    admin::{Admin, ask, this_user},
    failure::Failure,
};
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

    pub(super) fn add(&mut self, group: u64, usage: Usage) {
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
