//! Keeps the master's list of watched inodes current, and polls it for their changes.

use super::{nudge, watches};
use crate::{
    fair,
    mount::{channel::Point, options},
    settings::Settings,
    top,
};
use dfs_client::Dfs;
use dfs_host::task;
use dfs_proto::{
    id::InodeId,
    session::{ADDED_MAX, WATCHED_MAX, Watch},
    time::Timestamp,
};
use std::{collections::BTreeSet, fs, io, path::PathBuf, time::Duration};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The pause between searches for watches: at least this time, and so many times their cost.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);
const SEARCH_PAUSES: u32 = 150;

/// A failure is logged when so many polls in a row have failed.
const FAILURES_LOGGED: u32 = 20;

struct Subscription {
    dfs: Dfs,
    point: Point,
    /// The inodes that programs watch.
    watched: BTreeSet<InodeId>,
    /// The next request. It may add more inodes than one call takes.
    next: Watch,
    /// The start of the last search for watches.
    searched: Option<Timestamp>,
}

/// Starts the work, if the settings ask for it.
pub(in crate::mount) fn start(
    settings: &Settings,
    dfs: &Dfs,
    point: &Point,
) -> Option<AbortOnDropHandle<()>> {
    let switch = match options::of(settings).ok()?.notify {
        true => None,
        false => Some(settings.notify_for.clone()?),
    };
    let next = Watch {
        number: 0,
        since: dfs.master_time(),
        added: Vec::new(),
        added_since: None,
        removed: Vec::new(),
        root: top::get(),
    };
    let subscription = Subscription {
        dfs: dfs.clone(),
        point: point.clone(),
        watched: BTreeSet::new(),
        next,
        searched: None,
    };
    Some(AbortOnDropHandle::new(task::spawn(
        subscription.run(switch),
    )))
}

impl Subscription {
    async fn run(mut self, switch: Option<PathBuf>) {
        let (mut due, mut failures) = (Instant::now(), 0_u32);
        loop {
            if Instant::now() >= due && (self.next.added.is_empty() || failures > 0) {
                due = Instant::now() + self.search(switch.clone()).await;
            }
            let polled = self.poll().await;
            failures = if polled.is_ok() {
                0
            } else {
                failures.saturating_add(1)
            };
            match polled {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => {
                    if failures == FAILURES_LOGGED {
                        tracing::warn!("watchers get no events of other mounts for now: {error}");
                    }
                    self.restart();
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Puts the changes of the watches into the next request. Returns the pause before the next search.
    async fn search(&mut self, switch: Option<PathBuf>) -> Duration {
        let (device, previous) = (
            self.point.device.clone(),
            self.searched.replace(self.dfs.master_time()),
        );
        let has_entry = |folder| fs::read_dir(folder).is_ok_and(|mut all| all.next().is_some());
        let found =
            spawn_blocking(move || switch.is_none_or(has_entry).then(|| watches::find(&device)));
        let (users, cost) = found.await.ok().flatten().unwrap_or_default();
        let count = BTreeSet::from_iter(users.values().flatten()).len();
        if count > WATCHED_MAX && self.watched.len() < WATCHED_MAX {
            tracing::warn!(
                "programs watch {count} inodes; only {WATCHED_MAX} get events of other mounts, the oldest of each user"
            );
        }
        let found = fair::choose(users.into_values(), WATCHED_MAX);
        if let Some(previous) = previous {
            // A restart must cover the new watches too.
            self.next.since = match self.watched.is_empty() {
                true => previous,
                false => self.next.since.min(previous),
            };
        }
        let before = std::mem::replace(&mut self.watched, found);
        if self.next.added.is_empty() {
            self.next.added = self.watched.difference(&before).copied().collect();
            self.next.removed = before.difference(&self.watched).copied().collect();
            self.next.added_since = previous;
        } else {
            self.restart();
        }
        SEARCH_INTERVAL.max(cost * SEARCH_PAUSES)
    }

    fn restart(&mut self) {
        self.next = Watch {
            number: 0,
            added: self.watched.iter().copied().collect(),
            added_since: None,
            removed: Vec::new(),
            ..self.next
        };
    }

    /// Makes one call, and nudges the changed inodes. Returns whether more work is waiting.
    async fn poll(&mut self) -> io::Result<bool> {
        if self.watched.is_empty() && self.next.removed.is_empty() {
            self.restart();
            return Ok(false);
        }
        self.next.root = top::get();
        let later = self
            .next
            .added
            .split_off(self.next.added.len().min(ADDED_MAX));
        let Some(notices) = self.dfs.watch(&self.next).await.map_err(io::Error::other)? else {
            self.restart();
            return Ok(true);
        };
        let (until, point) = (
            notices.until.filter(|_| later.is_empty()),
            self.point.clone(),
        );
        if !notices.paths.is_empty() || !notices.unnamed.is_empty() {
            spawn_blocking(move || nudge::delegate(&point, &notices)).await??;
        }
        self.next = Watch {
            number: self.next.number + 1,
            since: until.unwrap_or(self.next.since),
            added: later,
            removed: Vec::new(),
            ..self.next
        };
        Ok(until.is_none())
    }
}
