//! Replicates a file's batches to minions, and decides about those that meet missing minions, a quota or a
//! full disk. Never commits.
//!
//! A batch is retried after a timeout, and dropped after another refusal than for space.
//!
//! A file without minions must not hold up other policies, so its accepted bytes are parked outside the
//! dirty-byte budget, and further writes wait before they take any.
//!
//! Space grants normally fail the `write` itself, and a write that waits for its commit is dropped with
//! an error. Other bytes have been accepted: pages of a mapping, and writes from before a quota was
//! lowered or a disk was filled. They become late changes, which wait for the disks. No quota refuses
//! those, so pages beyond one are set aside.

use super::{
    core::Core,
    flush::Progress,
    state::{Buffered, File, Stage},
};
use crate::{
    call::Call,
    error::Error,
    link::{Session, Wait},
    write::{Owner, Sent},
};
use bytes::Bytes;
use dfs_host::{board::Row, task};
use dfs_proto::{block::Copies, error::FsError, extent::INLINE_BYTES_MAX};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

/// Minimum size of a flush that goes to a block dedicated to the file.
const OWN_BLOCK_BYTES: u64 = 512 << 10;

impl File {
    /// Sends a batch in its own task, so that it survives cancellation of the caller. Retries for
    /// as long as the session lives.
    pub(super) async fn send_batch(self: &Arc<Self>, number: u64, sync: bool) {
        let unsent = {
            let mut state = self.state.lock();
            let batch = state.buffer.batch(number);
            batch.is_some_and(|b| matches!(b.stage, Stage::Sending))
        };
        if unsent {
            // Errors are recorded on the file.
            let _ = self.sending(number, sync).await;
        }
    }

    /// Sends the dirty data in the background, unless an earlier write-back is under way.
    pub(super) fn start_sending(self: &Arc<Self>, sync: bool) {
        let mut state = self.state.lock();
        if state.buffer.batches().is_empty() {
            let numbers = state.take();
            drop(state);
            numbers
                .into_iter()
                .for_each(|number| drop(self.sending(number, sync)));
        }
    }

    pub(super) fn sending(self: &Arc<Self>, number: u64, sync: bool) -> JoinHandle<()> {
        let file = self.clone();
        task::spawn_on(&self.core.runtime, async move {
            let mut backoff = Backoff::default();
            loop {
                let error = match file.try_send(number, sync).await {
                    Ok(()) => break,
                    Err(error) => error,
                };
                if file.is_late(&file.state.lock())
                    || file.state.lock().buffer.batch(number).is_none()
                {
                    break;
                }
                if let Error::Refused(FsError::TooFewMinions { .. }) = error {
                    backoff.pause(&file.core, error.to_string()).await;
                    file.review(number).await;
                    continue;
                }
                if file.must_retain(&error) {
                    break file.make_late(error).await;
                }
                if !matches!(error, Error::TimedOut { .. }) {
                    file.record_dropped(&mut file.state.lock().errors, &error);
                    file.drop_batch(number);
                    break;
                }
                tracing::warn!(inode = %file.inode, "written bytes cannot be flushed; retrying");
                sleep(Duration::from_secs(1)).await;
            }
            // The caller that was to commit the batch may have timed out.
            file.ages();
            file.progress.notify_waiters();
        })
    }

    /// Drops a batch without minions if its file is removed and closed. Otherwise the first one renews the policy.
    async fn review(&self, number: u64) {
        let (is_gone, is_first) = {
            let state = self.state.lock();
            let mut batches = state.buffer.batches().iter();
            let first = batches.find(|batch| matches!(batch.stage, Stage::Sending));
            (
                state.handles == 0 && state.committed.attr.links == 0,
                first.is_some_and(|batch| batch.number == number),
            )
        };
        if is_gone {
            self.drop_batch(number);
        } else if is_first {
            self.renew_policy().await;
        }
    }

    async fn try_send(&self, number: u64, sync: bool) -> Result<(), Error> {
        let (segments, session, policy, sync, own) = {
            let mut state = self.state.lock();
            let policy = state.committed.attr.policy;
            let (size, overwrites) = (state.committed.attr.size, state.durability.overwrites);
            let (session, fits_a_batch) = (state.session.clone(), state.fits_a_batch());
            let Some(batch) = state.buffer.batch(number) else {
                return Ok(());
            };
            if !matches!(batch.stage, Stage::Sending) {
                return Ok(());
            }
            let over = batch.segments.first().is_some_and(|(at, _)| *at < size);
            // The next such file can be deferred only if the shared block is open.
            let own = batch.bytes >= OWN_BLOCK_BYTES && !fits_a_batch;
            let small = batch.bytes < OWN_BLOCK_BYTES;
            let sync = sync || (overwrites && over && small);
            let segments = batch.segments.iter();
            let segments = segments.map(|(at, bytes)| (self.inode, *at, bytes.clone()));
            (segments.collect(), session, policy, sync, own)
        };
        let owner = Owner {
            inode: self.inode,
            policy,
        };
        let blocks = &self.core.blocks;
        let shared = (!own).then(|| blocks.shared(policy));
        let share = shared.as_deref().unwrap_or(&self.stream);
        let sent = blocks.send(share, &session, owner, segments, sync).await?;
        if let Some(batch) = self.state.lock().buffer.batch(number) {
            batch.note_arrived(sent);
        }
        Ok(())
    }

    /// Waits until every batch with these writes is replicated or has failed.
    pub(super) async fn arrival(&self, writes: u64) -> Result<(), Error> {
        let until = Instant::now() + self.core.settings.operation_timeout;
        let arrived = |file: &File| file.state.lock().buffer.is_replicated(writes);
        self.wait_until(arrived, until, "replication of written data")
            .await
    }

    /// Discards a batch.
    pub(super) fn drop_batch(&self, number: u64) {
        let mut state = self.state.lock();
        if state
            .buffer
            .batch(number)
            .is_some_and(|batch| batch.is_outdated() || batch.is_merged)
        {
            // Later pages build on this batch, and lack the same changes.
            state.outdate_pages();
        }
        let Some(gone) = state.buffer.remove(number) else {
            return;
        };
        state.note_sent();

        drop(state);
        self.core.give_back(gone.bytes);
        // The grant did not cover these bytes, so the next write must ask again.
        self.core.grants.recall();
        // The kernel's pages hold data that will never be committed.
        self.core.attrs.doubt_pages(self.inode);
        self.core.cache_holder.forget_attributes(self.inode);
        self.core.cache_holder.forget_content(self.inode);
        self.progress.notify_waiters();
    }

    /// Copies committed inline data to a block.
    pub(super) async fn send_inline(&self, bytes: Bytes) -> Result<Sent, Error> {
        let until = Instant::now() + self.core.settings.operation_timeout;
        let mut backoff = Backoff::default();
        loop {
            let why = match self.try_send_inline(bytes.clone()).await {
                Err(Error::Refused(why @ FsError::TooFewMinions { .. })) => why.to_string(),
                sent => return sent,
            };
            if Instant::now() >= until || self.is_late(&self.state.lock()) {
                return Err(self.gave_up(&why));
            }
            backoff.pause(&self.core, why).await;
            self.renew_policy().await;
        }
    }

    async fn try_send_inline(&self, bytes: Bytes) -> Result<Sent, Error> {
        let session = self.session();
        let owner = Owner {
            inode: self.inode,
            policy: self.state.lock().committed.attr.policy,
        };
        let blocks = &self.core.blocks;
        let share = blocks.shared(owner.policy);
        let segments = vec![(self.inode, 0, bytes)];
        // Sync, to match the durability that the data had in the master's log.
        blocks.send(&share, &session, owner, segments, true).await
    }
}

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
    async fn renew_policy(&self) {
        if let Ok(attr) = self.core.master.applied_attr(self.inode).await {
            let mut state = self.state.lock();
            (state.committed.attr.policy, state.base.policy) = (attr.policy, attr.policy);
        }
    }
}

/// Whether a quota or a full disk is the reason of a refusal.
pub(super) fn lacks_space(error: &Error) -> bool {
    error.is_quota() || matches!(error, Error::Refused(FsError::NoSpace(_)))
}

/// Ignores a quota error of the flush before an independent change, which may free space. The next
/// fsync or close reports the error.
pub(crate) fn ignore_quota_error(done: Result<(), Error>) -> Result<(), Error> {
    match done {
        Err(error) if error.is_quota() => Ok(()),
        done => done,
    }
}

impl File {
    /// Whether the buffer has bytes whose write has succeeded.
    pub(super) fn has_accepted(&self) -> bool {
        let state = self.state.lock();
        state.has_accepted && !state.buffer.is_empty()
    }

    /// Whether the buffer must outlast this refusal, through [`File::make_late`].
    pub(super) fn must_retain(&self, error: &Error) -> bool {
        lacks_space(error) && self.has_accepted()
    }

    /// Begins a round for the buffer. The handles report the refusal if its bytes are set aside. Cancel-safe.
    pub(super) async fn make_late(&self, refusal: Error) {
        self.state.lock().errors.refusal = Some(refusal);
        self.core.grants.recall();
        self.ages();
        if !self.is_late(&self.state.lock()) {
            interrupt(&self.core, &self.session()).await;
        }
    }

    /// Whether the file is late for lack of space.
    pub(crate) fn is_refused(&self) -> bool {
        self.state.lock().errors.refusal.is_some()
    }

    /// Drops the batches up to `upto`, whose writes wait for a commit that a quota has refused.
    /// Bytes inside the file may replace others, and are still committed. Each handle reports the error once.
    pub(super) fn met_quota(&self, error: &Error, upto: u64) {
        let mut state = self.state.lock();
        self.record_dropped(&mut state.errors, error);
        self.core.grants.recall();
        let size = state.committed.attr.size;
        let bytes = state.buffer.drop_growth(size, upto);
        state.note_sent();
        drop(state);
        tracing::debug!(inode = %self.inode, bytes, "written bytes dropped: {error}");
        self.core.give_back(bytes);
        // The kernel caches the larger size and the dropped data.
        self.core.cache_holder.forget_attributes(self.inode);
        self.core.cache_holder.forget_content(self.inode);
        self.progress.notify_waiters();
    }
}
