//! Lets a file wait for missing minions without holding up the files of other policies.
//!
//! Its accepted bytes are parked outside the dirty-byte budget, and further writes wait before they take any.

use super::{
    core::Core,
    progress::Progress,
    state::{Buffered, File},
};
use crate::{
    call::Call,
    error::Error,
    link::{Session, Wait},
};
use dfs_host::board::Row;
use dfs_proto::{block::Copies, extent::INLINE_BYTES_MAX};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// The first and the longest pause between two requests while minions are missing.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// The interval between checks that need no request.
const POLL: Duration = Duration::from_millis(50);
/// The time without progress after which other files' data joins stalled data in the backlog.
const CLEAR_WAIT: Duration = Duration::from_secs(1);
/// The longest check of a mapped file before a collection.
const SPARE_WAIT: Duration = Duration::from_secs(4);

/// Paces the attempts of one wait for minions, and lists it.
#[derive(Default)]
pub(crate) struct Backoff(Option<(Duration, Row<Wait>)>);

impl Backoff {
    pub(crate) async fn pause(&mut self, core: &Core, why: String) {
        let (pause, _) = self
            .0
            .get_or_insert_with(|| (BACKOFF.0, core.waits.write(Wait::Replicas(why))));
        sleep(*pause).await;
        *pause = (*pause * 2).min(BACKOFF.1);
    }
}

/// Parks the dirty data of those `files` that lack minions, and no other.
pub(crate) fn park(core: &Core, files: impl FnOnce() -> Vec<Arc<File>>) {
    let mut parked: HashMap<_, _> = core
        .blocks
        .starved()
        .into_iter()
        .map(|policy| (policy, 0))
        .collect();
    if !parked.is_empty() && core.dirty.taken() > 0 {
        for file in files() {
            if let Some(bytes) = parked.get_mut(&file.policy()) {
                *bytes += usize::try_from(file.unsent()).unwrap_or_default();
            }
        }
    }
    core.dirty.park(parked);
}

/// Begins a round for data that cannot be stored. The backlog is delivered in order, so writes pause
/// while the other files commit theirs. Cancel-safe.
pub(crate) async fn interrupt(core: &Core, session: &Session) {
    struct Pause<'a>(&'a Core);
    impl Drop for Pause<'_> {
        fn drop(&mut self) {
            self.0.master.backlog.is_imminent.send_replace(false);
        }
    }
    let (backlog, _pause) = (&core.master.backlog, Pause(core));
    let left = || core.dirty.moving() + u64::from(session.window.unapplied(None).is_some());
    let (round, mut progress) = (backlog.round(), Progress::new(core, left()));
    while backlog.round() == round {
        backlog.is_imminent.send_replace(true);
        if left() == 0 || progress.stalled_for(left()) >= CLEAR_WAIT {
            return core.master.interrupt(session);
        }
        core.pressed.notify_one();
        sleep(POLL).await;
    }
}

impl File {
    fn policy(&self) -> Option<Copies> {
        self.state.lock().committed.attr.policy
    }

    /// Whether the file has dirty data without minions.
    pub(crate) fn is_starved(&self) -> bool {
        let needs_minions = !self.state.lock().buffer.is_replicated(u64::MAX);
        needs_minions && self.core.blocks.starved().contains(&self.policy())
    }

    /// Returns once the file has had dirty data without minions for this `time`.
    pub(crate) async fn until_starved(&self, time: Duration) {
        let mut since = Instant::now();
        loop {
            sleep(POLL).await;
            if !self.is_starved() {
                since = Instant::now();
            } else if since.elapsed() >= time {
                return;
            }
        }
    }

    /// Completes a fenced round with the dirty pages of a mapping, so that they do not queue behind stalled
    /// data. They need no lease, and overwrite no newer work while the master has the file of their stamp.
    pub(crate) async fn spare_pages(&self, round: u64) {
        let has_pages = {
            let state = self.state.lock();
            state.buffered == Buffered::Pages && !state.buffer.is_empty()
        };
        if !has_pages || self.is_refused() || self.core.blocks.starved().contains(&self.policy()) {
            return;
        }
        // Recalls wait meanwhile. The backlog takes the pages after a timeout.
        let asked = timeout(SPARE_WAIT, async {
            let attr = self.core.master.applied_attr(self.inode).await?;
            // A late file does not repeat a failed send.
            self.arrival(u64::MAX).await.map(|()| attr)
        });
        let Ok(Ok(attr)) = asked.await else { return };
        let mut state = self.state.lock();
        let stamp = state.base.stamp;
        if stamp.version == Some(attr.data_version)
            && stamp.matches(&attr, false)
            && state.buffer.is_replicated(u64::MAX)
            && !state.session.ended.is_cancelled()
        {
            state.lease.end();
            (state.round, state.awaits_collection) = (round, false);
            self.progress.notify_waiters();
        }
    }

    /// Whether the file has yet to complete this round.
    pub(crate) fn is_before(&self, round: u64) -> bool {
        self.state.lock().round < round
    }

    /// Whether a write needs minions, and enough bytes wait for them already.
    pub(crate) fn lacks_minions(&self, offset: Option<u64>, len: u32) -> bool {
        self.core.dirty.is_parked_up(self.policy()) && {
            let state = self.state.lock();
            let end = offset.unwrap_or(state.size()).saturating_add(len.into());
            end.max(state.size()) > INLINE_BYTES_MAX.into() || !state.buffer.is_replicated(u64::MAX)
        }
    }

    /// Whether a write must call [`File::admit`].
    pub(crate) fn is_held_back(&self, offset: Option<u64>, len: u32) -> bool {
        let is_paused = *self.core.master.backlog.is_imminent.borrow();
        is_paused || self.lacks_minions(offset, len)
    }

    /// Waits until a write may take budget.
    pub(crate) async fn admit(&self, offset: Option<u64>, len: u32) -> Result<(), Error> {
        let until = Instant::now() + self.core.settings.operation_timeout;
        let mut backoff = Backoff::default();
        while self.is_held_back(offset, len) {
            if Call::is_withdrawn() {
                return Err(Error::Interrupted);
            }
            if Instant::now() >= until {
                return Err(self.gave_up("minions for earlier writes"));
            }
            backoff
                .pause(&self.core, "earlier writes wait for them".to_owned())
                .await;
            self.renew_policy().await;
        }
        Ok(())
    }

    /// Reads the policy again, which an administrator may have lowered.
    pub(super) async fn renew_policy(&self) {
        if let Ok(attr) = self.core.master.applied_attr(self.inode).await {
            let mut state = self.state.lock();
            (state.committed.attr.policy, state.base.policy) = (attr.policy, attr.policy);
        }
    }
}
