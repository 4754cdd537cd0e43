//! Write-back: sends dirty data to minions and commits it.
//!
//! Errors are recorded on the file and reported once per handle. A timed-out wait is returned only
//! to its caller, because the write-back continues.

use super::state::{File, Stage};
use crate::{error::Error, link::Wait, write::Owner};
use futures::future::join_all;
use std::{sync::Arc, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout_at},
};

/// Minimum size of a flush that goes to a block dedicated to the file.
const OWN_BLOCK_BYTES: u64 = 512 << 10;

impl File {
    /// Starts write-back in a background task.
    pub(crate) fn kick(self: &Arc<Self>) {
        let file = self.clone();
        self.core.runtime.spawn(async move {
            file.write_back().await;
        });
    }

    /// Sends and commits the current dirty data.
    async fn write_back(self: &Arc<Self>) {
        self.send_dirty(false).await;
        // Errors are recorded on the file.
        let _ = self.commit().await;
        if self.state.lock().buffer.has_backlog() {
            self.kick();
        }
    }

    /// Waits until all earlier writes are committed or have failed. Cancel-safe: work that has
    /// started continues.
    pub(crate) async fn flush(self: &Arc<Self>) -> Result<(), Error> {
        self.send_dirty(false).await;
        // Count only now: concurrent writes may have joined the same batch.
        let writes = self.state.lock().buffer.writes();
        loop {
            self.arrival(writes).await?;
            self.commit().await?;
            if self.state.lock().buffer.is_committed(writes) {
                return Ok(());
            }
        }
    }

    /// Waits until every batch with these writes is replicated or has failed.
    pub(super) async fn arrival(&self, writes: u64) -> Result<(), Error> {
        let until = Instant::now() + self.core.settings.operation_timeout;
        let arrived = |file: &File| file.state.lock().buffer.is_replicated(writes);
        self.wait_until(arrived, until, "replication of written data")
            .await
    }

    /// Waits until `done` holds, checking it at each progress notification.
    pub(super) async fn wait_until(
        &self,
        done: impl Fn(&File) -> bool,
        until: Instant,
        what: &'static str,
    ) -> Result<(), Error> {
        let inode = self.inode;
        let mut row = None;
        loop {
            let progress = self.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            if done(self) {
                return Ok(());
            }
            row.get_or_insert_with(|| self.core.waits.write(Wait::File { inode, what }));
            if timeout_at(until, progress).await.is_err() {
                return Err(Error::TimedOut {
                    waited_for: format!("inode {inode}: {what}"),
                    after: self.core.settings.operation_timeout,
                });
            }
        }
    }

    /// Sends the dirty data to minions, which sync it if `sync` is set.
    pub(super) async fn send_dirty(self: &Arc<Self>, sync: bool) {
        if self.state.lock().buffer.is_behind_inline() {
            // So that the next small write can go inline too.
            let _ = self.commit().await;
        }
        let numbers = self.state.lock().take();
        join_all(numbers.into_iter().map(|n| self.send_batch(n, sync))).await;
    }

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

    fn sending(self: &Arc<Self>, number: u64, sync: bool) -> JoinHandle<()> {
        let file = self.clone();
        self.core.runtime.spawn(async move {
            loop {
                let error = match file.try_send(number, sync).await {
                    Ok(()) => break,
                    Err(error) => error,
                };
                let lasting = matches!(error, Error::TimedOut { .. });
                file.state.lock().errors.record(error);
                if !lasting {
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

    async fn try_send(&self, number: u64, sync: bool) -> Result<(), Error> {
        let (segments, session, policy, sync, own) = {
            let mut state = self.state.lock();
            let policy = state.committed.attr.policy;
            let (size, overwrites) = (state.committed.attr.size, state.durability.overwrites);
            let session = state.session.clone();
            let Some(batch) = state.buffer.batch(number) else {
                return Ok(());
            };
            if !matches!(batch.stage, Stage::Sending) {
                return Ok(());
            }
            let over = batch.segments.first().is_some_and(|(at, _)| *at < size);
            let own = batch.bytes >= OWN_BLOCK_BYTES;
            let small = batch.bytes < OWN_BLOCK_BYTES;
            let sync = sync || (overwrites && over && small);
            (batch.segments.clone(), session, policy, sync, own)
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

    /// Discards a batch.
    pub(super) fn drop_batch(&self, number: u64) {
        let gone = self.state.lock().buffer.remove(number);
        let Some(gone) = gone else {
            return;
        };
        self.core.give_back(gone.bytes);
        // The grant did not cover these bytes, so the next write must ask again.
        self.core.grants.recall();
        // The kernel's pages hold data that will never be committed.
        self.core.attrs.doubt_pages(self.inode);
        self.core.cache_holder.forget_attributes(self.inode);
        self.core.cache_holder.forget_content(self.inode);
    }
}
