//! Replicates a file's batches to minions. Retries after a timeout and while minions are missing, and
//! drops the batch after another refusal than for space. Never commits.

use super::{
    starved::Backoff,
    state::{File, Stage},
};
use crate::{
    error::Error,
    write::{Owner, Sent},
};
use bytes::Bytes;
use dfs_host::task;
use dfs_proto::error::FsError;
use std::{sync::Arc, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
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
