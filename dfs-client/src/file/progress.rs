//! Measures how long a flush has made no progress. Only such a flush may be cut short.

use super::core::Core;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(250);

/// Returns a number that grows whenever bytes of the client's appends reach a minion.
pub(crate) fn traffic(core: &Core) -> u64 {
    core.minions.moved() + core.minions.delivered()
}

/// The progress of one flush. Its caller supplies a *mark*, which changes with each completed step.
pub(crate) struct Progress<'a> {
    core: &'a Core,
    mark: u64,
    /// The bytes that minions had acknowledged at the last change of the mark.
    delivered: u64,
    traffic: u64,
    at: Instant,
}

impl Progress<'_> {
    pub(crate) fn new(core: &Core, mark: u64) -> Progress<'_> {
        Progress {
            core,
            mark,
            delivered: core.minions.delivered(),
            traffic: traffic(core),
            at: Instant::now(),
        }
    }

    /// Returns the time since the last progress. One step can take long on a narrow link, so moving
    /// bytes count too. Far more than all buffered bytes belong to other files, or to retries.
    pub(crate) fn stalled_for(&mut self, mark: u64) -> Duration {
        let core = self.core;
        let may_be_own = core.minions.delivered() - self.delivered <= 2 * core.settings.dirty_bytes;
        if self.mark != mark {
            *self = Progress::new(core, mark);
        } else if may_be_own && self.traffic != traffic(core) {
            (self.traffic, self.at) = (traffic(core), Instant::now());
        }
        self.at.elapsed()
    }

    /// Returns once there has been no progress for `limit`.
    pub(crate) async fn until_stalled(
        core: &Core,
        mark: impl Fn() -> u64,
        limit: impl Fn() -> Duration,
    ) {
        let mut progress = Progress::new(core, mark());
        while progress.stalled_for(mark()) < limit() {
            sleep(POLL).await;
        }
    }
}
