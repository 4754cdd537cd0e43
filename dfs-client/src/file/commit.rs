//! Commits replicated writes at the master, one change at a time and in write order (D7).

use super::{
    merge::Conflicts,
    state::{
        Buffered, File, Stage, State,
        commits::{Next, Proposal},
    },
};
use crate::{
    error::Error,
    link::{Reply, Session, Source},
    write::Sent,
};
use bytes::Bytes;
use dfs_proto::{
    attr::Attr,
    change::{Change, Changed},
    error::FsError,
    id::BlockId,
};
use futures::{FutureExt, future::join_all};
use parking_lot::MutexGuard;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

impl File {
    /// Commits the replicated batches, in order.
    pub(super) async fn commit(self: &Arc<Self>) -> Result<(), Error> {
        if self.state.lock().buffer.batches().is_empty() {
            return Ok(());
        }
        let _lane = self.lane.lock().await;
        self.commit_held(false).await.map(|_| ())
    }

    /// Like [`File::commit`], with the lane already held. If `durable`, the master syncs its log.
    /// Returns whether anything was committed.
    pub(super) async fn commit_held(self: &Arc<Self>, durable: bool) -> Result<bool, Error> {
        let deadline = || Instant::now() + self.core.settings.operation_timeout;
        let (mut until, mut conflicts) = (deadline(), Conflicts::default());
        let (mut moved, mut synced_first) = (None::<(Sent, u64)>, Vec::new());
        let (mut any, mut over_quota) = (false, None);
        // A proposal depends on where the master has the content.
        let drained = self
            .core
            .master
            .drain(&self.session(), Some(self.inode))
            .await;
        self.or_drop_batches(drained, None)?;
        loop {
            self.settled().await?;
            let (next, round) = {
                let state = self.state.lock();
                (state.next(moved.as_ref(), self.core.now()), state.round)
            };
            let proposal = match next {
                Next::Nothing => return over_quota.map_or(Ok(any), Err),
                Next::Propose(proposal) => proposal,
                Next::Ask => {
                    let asked = self.catch_up(&mut conflicts, until).boxed().await;
                    self.or_drop_batches(asked, None)?;
                    continue;
                }
                Next::Send(number) => {
                    if let Some(batch) = self.state.lock().buffer.batch(number) {
                        batch.stage = Stage::Sending;
                    }
                    // Sync: an fsync that waits for the lane has already collected its blocks.
                    self.send_batch(number, true).await;
                    continue;
                }
                Next::Move(bytes, version) => {
                    let sent = self.move_inline(bytes).boxed().await?;
                    moved = sent.map(|sent| (sent, version));
                    continue;
                }
            };

            let outcome = self
                .propose((&proposal, round), &synced_first, durable)
                .await;
            match outcome {
                Ok(()) => (any, moved, until, conflicts.count) = (true, None, deadline(), 0),
                Err(_) if round != self.core.master.backlog.round() => moved = None,
                Err(error) if self.must_retain(&error) => {
                    self.make_late(error).boxed().await;
                    moved = None;
                }
                Err(error) if error.is_quota() => {
                    // Writes that do not grow the file proceed.
                    self.met_quota(&error, proposal.upto);
                    moved = None;
                    over_quota = Some(error);
                }
                Err(Error::Refused(error)) => {
                    if let FsError::BlockSealed { .. } | FsError::NotYourBlock(_) = &error {
                        moved = None;
                    }
                    let fixed = self.fix(error, &proposal, &mut synced_first).await;
                    let fixed = fixed.and_then(|()| match Instant::now() < until {
                        true => Ok(()),
                        false => Err(self.gave_up("a commit that the master accepts")),
                    });
                    self.or_drop_batches(fixed, Some(proposal.upto))?;
                }
                failed => _ = self.or_drop_batches(failed, Some(proposal.upto))?,
            }
        }
    }

    /// Copies inline bytes to a block. Returns `None` if the batches have become late changes.
    async fn move_inline(&self, bytes: Bytes) -> Result<Option<Sent>, Error> {
        match self.send_inline(bytes).await {
            Err(error) if self.must_retain(&error) => {
                self.make_late(error).map(|()| Ok(None)).await
            }
            sent => self.or_drop_batches(sent, None),
        }
    }

    /// Commits the replicated batches to the master's synced log, with the synced lengths of
    /// `blocks`. Without a batch, sends an empty commit, unless the synced log is up to date.
    pub(super) async fn commit_durably(
        self: &Arc<Self>,
        session: &Arc<Session>,
        blocks: Vec<BlockId>,
    ) -> Result<(), Error> {
        let _lane = self.lane.lock().await;
        if self.commit_held(true).await? {
            return Ok(());
        }
        let master = &self.core.master;
        let index = self.state.lock().committed.index;
        let synced = self.core.blocks.news(blocks);
        if synced.is_empty() && master.synced_index() >= index {
            return Ok(());
        }
        let change = Change::Commit {
            files: Vec::new(),
            synced: synced.clone(),
            durable: true,
        };
        let reply = master.change(session, change).await?;
        master.note_log_synced(reply.source.index);
        self.core.blocks.committed(&[], &synced);
        Ok(())
    }

    /// Syncs the blocks of an overwrite, once the master has refused one of this file for that (D3).
    async fn sync_overwrites(&self, proposal: &Proposal) -> Result<(), Error> {
        let size = {
            let state = self.state.lock();
            u64::from(state.durability.overwrites) * state.committed.attr.size
        };
        let over = proposal.extents.iter().filter(|one| one.file_offset < size);
        let mut ends = BTreeMap::new();
        for extent in over {
            let end = ends.entry(extent.block).or_default();
            *end = extent.block_end().max(*end);
        }
        self.core.blocks.sync(ends).await
    }

    async fn propose(
        self: &Arc<Self>,
        (proposal, round): (&Proposal, u64),
        first: &[(BlockId, u32)],
        durable: bool,
    ) -> Result<(), Error> {
        self.sync_overwrites(proposal).await?;
        let mut blocks = proposal.blocks.clone();
        blocks.extend(self.state.lock().durability.unsynced().keys());
        blocks.sort_unstable();
        blocks.dedup();
        let mut synced = self.core.blocks.news(blocks);
        synced.extend(first);
        let change = Change::Commit {
            files: vec![proposal.commit.clone()],
            synced: synced.clone(),
            durable,
        };
        let session = self.session();
        self.note_committing(&proposal.commit, proposal.upto);
        let reply = self.core.master.change_in((&session, round), &change).await;
        let Reply { source, answer, .. } = reply?;
        let Changed::Committed(attrs) = answer else {
            return Err(Error::Unfitting("to Commit".to_owned()));
        };
        let Some(attr) = attrs.into_iter().next() else {
            return Err(Error::Unfitting("to Commit: no attributes".to_owned()));
        };
        if durable {
            self.core.master.note_log_synced(source.index);
        }
        self.core.blocks.committed(&proposal.extents, &synced);
        // A program's truncation recalls the write lease first. The seal of a dead writer's block does
        // not, so the bytes that it has clipped go to the backlog (W6).
        if proposal.exceeds(attr.size) && self.state.lock().buffered == Buffered::Claimed {
            self.core.master.interrupt(&session);
            self.state.lock().base.stamp.version = None;
        }
        let state = self.state.lock();
        // The late changes of a later round repeat these bytes, because they build on the file before them.
        if round == self.core.master.backlog.round() {
            self.committed(state, proposal, &attr, source);
        }
        Ok(())
    }

    /// Applies an accepted commit to the local state. A redo commit has predicted attributes.
    pub(super) fn committed(
        &self,
        mut state: MutexGuard<'_, State>,
        proposal: &Proposal,
        attr: &Attr,
        source: Source,
    ) {
        let mut reported = state.committed.attr.clone();
        state.buffer.overlay(&mut reported);
        let base = state.committed.attr.data_version;
        let now = self.core.now();
        let mut done = state.accept(proposal, attr, source, now);
        if !state.session.ended.is_cancelled() {
            // Sealed blocks are synced, and the master knows that.
            state.durability.prune(|block| self.core.blocks.has(block));
        }
        self.set_base(&mut state);
        // A recall may end now, and a repeated write would then replace another client's.
        done.iter_mut().for_each(|batch| batch.records.clear());
        self.core.attrs.learn_own(attr, base, source, now);
        drop(state);
        if (reported.mtime, reported.ctime, reported.mode) != (attr.mtime, attr.ctime, attr.mode) {
            // The kernel holds predicted attributes that turned out wrong.
            self.core.cache_holder.forget_attributes(self.inode);
        }
        if proposal.exceeds(attr.size) {
            self.core.cache_holder.forget_content(self.inode);
        }
        self.core.give_back(done.iter().map(|b| b.bytes).sum());
        self.progress.notify_waiters();
    }

    /// Resolves the cause of a rejection, so that the commit can be retried.
    async fn fix(
        self: &Arc<Self>,
        error: FsError,
        proposal: &Proposal,
        first: &mut Vec<(BlockId, u32)>,
    ) -> Result<(), Error> {
        match error {
            FsError::SyncFirst(blocks) => {
                self.state.lock().durability.overwrites = true;
                self.core.blocks.sync(blocks.iter().copied()).await?;
                *first = blocks;
                Ok(())
            }
            FsError::ContentMoved { .. } => {
                sleep(Duration::from_millis(1)).await;
                self.view_batches().boxed().await
            }
            FsError::BlockSealed { block, .. } | FsError::NotYourBlock(block) => {
                self.core.blocks.seal_soon(block);
                let again = self.state.lock().buffer.unsend(block, proposal.upto);
                // Data synced in the old block must be synced in the new one too. Start all sends
                // at once, because the caller may be cancelled during the first.
                let sent = again
                    .into_iter()
                    .map(|number| self.send_batch(number, true));
                join_all(sent).await;
                Ok(())
            }
            error => Err(error.into()),
        }
    }

    /// After a refusal, drops the batches up to `upto`, or the first one for `None`. A timeout
    /// retains them. Returns `None` if they have become late changes.
    fn or_drop_batches<T>(
        &self,
        outcome: Result<T, Error>,
        upto: Option<u64>,
    ) -> Result<Option<T>, Error> {
        let Err(error) = &outcome else {
            return outcome.map(Some);
        };
        let mut state = self.state.lock();
        if self.is_late(&state) || *error == Error::SessionLost {
            return Ok(None);
        }
        if matches!(error, Error::TimedOut { .. }) {
            state.buffer.start_aging();
            drop(state);
            self.core.note_dirty(self.inode);
        } else {
            self.record_dropped(&mut state.errors, error);
            let upto = upto.or(state.buffer.batches().front().map(|b| b.number));
            let all: Vec<u64> = state.buffer.batches().iter().map(|b| b.number).collect();
            drop(state);
            tracing::warn!(inode = %self.inode, "written bytes are lost: {error}");
            for number in all.into_iter().filter(|n| Some(*n) <= upto) {
                self.drop_batch(number);
            }
        }
        self.progress.notify_waiters();
        outcome.map(Some)
    }
}
