//! Ends a serving process so that a successor loses nothing: flushes, halts all requests, and exits.

use super::channel::{Channel, ChildMessage};
use crate::{caches::Invalidator, requests::answer::Answers, wakeups::Handoff};
use dfs_client::{Dfs, Handover};
use dfs_host::clock::Clock;
use std::{convert::Infallible, path::Path, thread, time::Duration};
use tokio::{
    sync::RwLock,
    time::{Instant, sleep, timeout, timeout_at},
};

/// The longest halt of the first attempt, and of any. A request may wait for one that is not read yet.
const HALT: (Duration, Duration) = (Duration::from_millis(400), Duration::from_secs(1));

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The parts of a mount that a handover stops.
pub(super) struct Predecessor<'a> {
    pub(super) dfs: &'a Dfs,
    pub(super) answers: &'a Answers,
    pub(super) handoff: &'a Handoff,
    pub(super) lock_attempts: &'a RwLock<()>,
    pub(super) invalidator: &'a Invalidator,
    pub(super) clock: &'a dyn Clock,
    pub(super) supervisor: &'a Channel,
    pub(super) dir: &'a Path,
}

/// Lets the request threads continue when it is dropped.
struct Halt<'a>(&'a Handoff);

impl Drop for Halt<'_> {
    fn drop(&mut self) {
        self.0.set_halting(false);
    }
}

async fn until(is_done: impl Fn() -> bool) {
    while !is_done() {
        sleep(POLL_INTERVAL).await;
    }
}

impl Predecessor<'_> {
    /// Exits the process, or returns why it could not within this time (J6).
    pub(super) async fn hand_over(&self, within: Duration) -> String {
        let deadline = Instant::now() + within.max(HALT.1);
        let handover = self.dfs.prepare_handover().await;
        let mut limit = HALT.0;
        let mut why = "the cluster has not stored the mount's changes; see `dfs status`".to_owned();
        // Most of the work is done while programs still run.
        let prepare = || async {
            until(|| self.invalidator.has_no_names()).await;
            handover.sync().await
        };
        while let Ok(prepared) = timeout_at(deadline, prepare()).await {
            Err(why) = match prepared {
                Ok(()) => self.attempt(&handover, limit).await,
                Err(error) => Err(error.to_string()),
            };
            tracing::debug!("the handover is postponed: {why}");
            sleep(limit).await;
            limit = (limit * 5 / 4).min(HALT.1);
        }
        format!("no handover within {} s: {why}", within.as_secs())
    }

    async fn attempt(&self, handover: &Handover, limit: Duration) -> Result<Infallible, String> {
        let (since, _halt) = (self.clock.monotonic(), Halt(self.handoff));
        self.handoff.set_halting(true);
        // An idle thread needs a request to halt, and the kernel never caches statfs.
        for _ in 0..self.handoff.running() {
            let dir = self.dir.to_owned();
            let waking = thread::Builder::new().spawn(move || nix::sys::statfs::statfs(&dir));
            waking.map_err(|error| error.to_string())?;
        }
        let mut awaited = "another mount hides the mount point, or it has moved";
        let halted = timeout(limit, async {
            until(|| self.handoff.running() == 0).await;
            awaited = "requests are waiting; see `dfs mounts`";
            until(|| self.answers.is_idle()).await;
            let no_locking = self.lock_attempts.write().await;
            awaited = "a flush takes more than a second; repeat it under less load";
            handover.sync().await.map(|()| no_locking)
        })
        .await;
        let _no_locking = halted
            .or(Err(awaited))?
            .map_err(|error| error.to_string())?;
        handover.finish().await.map_err(|error| error.to_string())?;
        self.supervisor.say(&ChildMessage::HandedOver(since));
        // Destructors would answer the lock waits.
        std::process::exit(0)
    }
}
