//! fsync: what was written is on disk on every live replica, and then in the master's synced log.

use super::state::{File, Stage, State};
use crate::{error::Error, write::OTHERS_SYNC};
use dfs_proto::{
    change::Change,
    id::{BlockId, SessionId},
    service::MasterClient,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Up to so many bytes, the sync rides in the append: one round trip instead of two.
const RIDE_BYTES: u64 = 256 << 10;

impl File {
    /// Makes everything written before durable. Who waits while another does it finds it done: many
    /// callers share one sync and one commit.
    pub(crate) async fn fsync(self: &Arc<Self>) -> Result<(), Error> {
        self.settled().await?;
        let wanted = self.state.lock().writes;
        let until = Instant::now() + self.core.settings.operation_timeout;
        let Ok(_held) = timeout_at(until, self.sync_lane.lock()).await else {
            return Err(self.gave_up("an earlier fsync"));
        };
        self.sync_own(wanted).await?;
        loop {
            let synced = match self.others_are_synced(until).await {
                Ok(()) => self.sync_log().await,
                failed => failed,
            };
            let is_over = synced == Err(Error::SessionLost) || self.is_between_sessions();
            if !is_over || Instant::now() >= until {
                return synced;
            }
            // The file goes on in the next session.
            self.settled().await?;
        }
    }

    /// What this client has written since it has the file open is on disk, up to the `wanted`-th write
    /// at least.
    async fn sync_own(self: &Arc<Self>, wanted: u64) -> Result<(), Error> {
        let session = self.session();
        if self.is_durable(wanted) {
            return Ok(());
        }
        let (writes, ride) = {
            let state = self.state.lock();
            (state.writes, state.dirty.bytes() <= RIDE_BYTES)
        };
        self.send_dirty(ride).await;
        // What was there may have gone together with what was written since.
        let sent = self.state.lock().writes;
        self.arrival(sent).await?;
        let unsynced = self.state.lock().unsynced();
        let blocks = &self.core.blocks;
        if let Err(error) = blocks.sync(unsynced.clone()).await {
            self.state.lock().failed(error);
            return Ok(());
        }
        let lane = self.lane.lock().await;
        let committed = self.commit_held(true).await?;
        let told: Vec<BlockId> = unsynced.keys().copied().collect();
        let index = self.state.lock().index;
        let news = blocks.news(told);
        let logged = self.core.master.synced_index() >= index;
        let nothing_to_tell = committed || (logged && news.is_empty());
        if !nothing_to_tell {
            let change = Change::Commit {
                files: Vec::new(),
                synced: news.clone(),
                durable: true,
            };
            let told = self.core.master.change(&session, change).await?;
            self.core.master.note_log_synced(told.source.index);
            blocks.committed(&[], &news);
        }
        drop(lane);
        if session.ended.is_cancelled() {
            // Blocks of a session that is over are forgotten, synced or not: what can be vouched
            // for is decided, and told to the handles, when the file moves to the next one.
            return self.settled().await;
        }
        let mut state = self.state.lock();
        state.durable = state.durable.max(writes);
        for (block, end) in unsynced {
            if state.unsynced.get(&block).is_some_and(|now| *now <= end) {
                state.unsynced.remove(&block);
            }
        }
        Ok(())
    }

    /// What others wrote to the file is on disk, and what this client did before it had let go of it:
    /// whoever wrote it syncs it, this client or another one.
    async fn others_are_synced(&self, until: Instant) -> Result<(), Error> {
        if !self.is_leased() {
            // Has those who write to it share that.
            self.refresh().await?;
        }
        let known = {
            let state = self.state.lock();
            if state.foreign_synced {
                return Ok(());
            }
            state.learned
        };
        let inode = self.inode;
        // What is written after this has begun is not waited for: there may always be more.
        let mut left = Vec::new();
        let mut pause = Duration::from_millis(5);
        loop {
            let unsynced = |client: MasterClient, context, session: SessionId| {
                let told = left.clone();
                async move { client.unsynced(context, session, inode, told).await }
            };
            let asked = self.core.master.ask("what is not on disk", unsynced);
            let asked = asked.await?;
            if asked.answer.is_empty() {
                let mut state = self.state.lock();
                state.foreign_synced = state.learned == known;
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(self.gave_up("a sync of what others wrote"));
            }
            left.clone_from(&asked.answer);
            let session = self.session();
            let blocks = &self.core.blocks;
            blocks.sync_first(&session, asked.answer, pause).await?;
            pause = (pause * 2).min(OTHERS_SYNC);
        }
    }

    /// What others have committed of the file, as far as it is known here, is in the synced log.
    async fn sync_log(&self) -> Result<(), Error> {
        let master = &self.core.master;
        if master.synced_index() < self.state.lock().learned {
            let synced = master.change(&self.session(), Change::Sync).await?;
            master.note_log_synced(synced.source.index);
        }
        Ok(())
    }

    /// Whether everything up to the `wanted`-th write is on disk everywhere.
    pub(crate) fn is_durable(&self, wanted: u64) -> bool {
        let state = self.state.lock();
        state.durable >= wanted
            && state.unsynced.is_empty()
            && self.core.master.synced_index() >= state.index
    }
}

impl State {
    /// The ends of what is committed or ready to be and not yet on disk.
    fn unsynced(&self) -> BTreeMap<BlockId, u32> {
        let mut ends = self.unsynced.clone();
        for batch in &self.batches {
            if let Stage::Sent(sent) = &batch.stage {
                for (block, end) in &sent.unsynced {
                    let known = ends.entry(*block).or_default();
                    *known = (*known).max(*end);
                }
            }
        }
        ends
    }
}
