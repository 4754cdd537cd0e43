//! fsync: syncs written data on every live replica, then commits it to the master's synced log. A redo
//! commit needs only the first step.

use super::state::{Batch, File, State};
use crate::{
    error::Error,
    link::ask,
    write::{OTHERS_SYNC, RIDE_BYTES},
};
use dfs_proto::{change::Change, id::BlockId};
use futures::TryFutureExt;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};

impl File {
    /// Makes all earlier writes durable. Concurrent callers share one sync and one commit.
    pub(crate) async fn fsync(self: &Arc<Self>) -> Result<(), Error> {
        if self.session().window.lock().queue.volatile().is_some() {
            match self.core.master.is_distant() {
                // The bytes travel beside the window, which saves a round trip.
                true => self.start_sending(self.may_ride()),
                // The window must be sent anyway, so the commit needs no log entry of its own.
                false => self.defer_synced(),
            }
        }
        self.core.master.drain_volatile().await?;
        let (inodes, mut is_denied) = ([self.inode], self.core.master.is_denied.subscribe());
        let denied = async { is_denied.wait_for(|is_denied| *is_denied).await.is_ok() };
        tokio::select! {
            biased;
            followed = self.core.master.follow_backlog(&inodes) => followed?,
            true = denied => return Err(Error::HandleLost(self.inode)),
        }
        self.settled().await?;
        let wanted = self.state.lock().buffer.writes();
        let until = Instant::now() + self.core.settings.operation_timeout;
        let Ok(_held) = timeout_at(until, self.sync_lane.lock()).await else {
            return Err(self.gave_up("an earlier fsync"));
        };
        match self.sync_own(wanted).await {
            Err(Error::SessionLost) => {}
            synced => synced?,
        }
        self.settled().await?;
        self.check_lost()?;
        loop {
            let visible = self
                .await_invalidations()
                .and_then(|()| self.others_are_synced(until));
            let synced = match visible.await {
                Ok(()) => self.sync_log().await,
                failed => failed,
            };
            let is_over = synced == Err(Error::SessionLost) || self.is_between_sessions();
            if !is_over || Instant::now() >= until {
                return synced;
            }
            // The file continues in the next session, unless it is lost.
            self.settled().await?;
            self.check_lost()?;
        }
    }

    /// Waits until no other client can show the bytes that committed pages have replaced. The commit itself
    /// has not waited for that if it has crossed a recall (L3).
    pub(super) async fn await_invalidations(&self) -> Result<(), Error> {
        let Some(index) = self.state.lock().unawaited else {
            return Ok(());
        };
        let (master, inode) = (&self.core.master, self.inode);
        // The master answers this query only after those invalidations.
        let known = Vec::new();
        let asked = ask!(
            master,
            "an invalidation on other mounts",
            unsynced(inode, known)
        );
        Box::pin(asked).await?;
        self.state.lock().unawaited.take_if(|last| *last == index);
        Ok(())
    }

    /// Whether the dirty data is so small that its append should carry the sync.
    fn may_ride(&self) -> bool {
        self.state.lock().buffer.dirty_bytes() <= RIDE_BYTES
    }

    /// Syncs this client's writes since the open, at least up to write number `wanted`.
    async fn sync_own(self: &Arc<Self>, wanted: u64) -> Result<(), Error> {
        let session = self.session();
        if !self.is_durable(wanted) {
            self.try_redo().await;
        }
        if self.is_durable(wanted) {
            return Ok(());
        }
        let writes = self.state.lock().buffer.writes();
        self.replicate(self.may_ride()).await?;
        // A concurrent close may have deferred the commit of these writes.
        self.core.master.drain(&session, Some(self.inode)).await?;
        let unsynced = self.state.lock().unsynced();
        if let Err(error) = self.core.blocks.sync(unsynced.clone()).await {
            self.state.lock().errors.record(error);
            return Ok(());
        }
        let blocks = unsynced.keys().copied().collect();
        self.commit_durably(&session, blocks).await?;
        if session.ended.is_cancelled() {
            // An ended session's blocks are no longer tracked, synced or not. The move to the next
            // session determines durability and reports any error to the handles.
            return self.settled().await;
        }
        self.state.lock().durability.note_synced(writes, unsynced);
        Ok(())
    }

    /// Waits until data written by other clients, or by this one in an earlier open, is synced.
    /// Each writer syncs its own data.
    async fn others_are_synced(&self, until: Instant) -> Result<(), Error> {
        if !self.is_leased() {
            // Makes other writers flush.
            self.refresh().await?;
        }
        let Some(fetched_at) = self.state.lock().durability.foreign_unsynced() else {
            return Ok(());
        };
        let inode = self.inode;
        // Ignore later writes, or the wait might never end.
        let mut left = Vec::new();
        let mut pause = Duration::from_millis(5);
        loop {
            let master = &self.core.master;
            let asked = ask!(master, "the list of unsynced blocks", unsynced(inode, left));
            let asked = asked.await?;
            if asked.answer.is_empty() {
                self.state.lock().durability.note_foreign_synced(fetched_at);
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(self.gave_up("a sync of other clients' writes"));
            }
            left.clone_from(&asked.answer);
            let session = self.session();
            let blocks = &self.core.blocks;
            blocks.sync_first(&session, asked.answer, pause).await?;
            pause = (pause * 2).min(OTHERS_SYNC);
        }
    }

    /// Ensures that the known remote commits to the file, and this client's batches, are in the
    /// synced log.
    async fn sync_log(&self) -> Result<(), Error> {
        let master = &self.core.master;
        let fetched_at = self.state.lock().durability.fetched_at();
        let batched_at = self.session().window.lock().applied_at;
        if master.synced_index() < fetched_at.max(batched_at) {
            let synced = master.change(&self.session(), Change::Sync).await?;
            master.note_log_synced(synced.source.index);
        }
        Ok(())
    }

    /// Whether all writes up to number `wanted` are durable.
    fn is_durable(&self, wanted: u64) -> bool {
        let state = self.state.lock();
        state.durability.covers(wanted)
            && state.durability.unsynced().is_empty()
            && self.core.master.synced_index() >= state.committed.index
    }
}

impl State {
    /// Returns the end of the unsynced data, committed or replicated, in each block.
    fn unsynced(&self) -> BTreeMap<BlockId, u32> {
        let replicated = self.buffer.batches().iter().flat_map(Batch::unsynced);
        self.durability.unsynced_with(replicated)
    }
}
