//! Follows a master's long work on a tree, across changes of the leader.

use crate::{
    admin::{Admin, retry::Retry},
    args, deadline,
    failure::Failure,
    place::Place,
};
use dfs_host::progress::{Progress, Unit};
use std::time::Duration;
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
    pub(super) async fn poll<T>(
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
    pub(super) async fn watch(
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
