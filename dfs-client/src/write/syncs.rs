//! Syncs open blocks on their replicas and reports the synced lengths to the master.

use super::{block::OpenBlock, blocks::Blocks};
use crate::{
    error::Error,
    link::{Failure, Session},
};
use dfs_proto::{
    change::Change,
    error::FsError,
    id::{BlockId, InodeId, SessionId},
    service::MasterClient,
};
use futures::future::{join_all, try_join_all};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// Interval for polling whether another session has synced its writes.
pub(crate) const OTHERS_SYNC: Duration = Duration::from_millis(200);

/// Maximum bytes for which an append carries their sync, saving a round trip.
pub(crate) const RIDE_BYTES: u64 = 256 << 10;

/// Timeout of a sync on one replica.
const SYNC_MAX: Duration = Duration::from_secs(3);

/// An append that carries its sync does not show which replica is slow. After one of this duration,
/// so many appends are followed by a sync call to each replica.
const SLOW_RIDE: Duration = Duration::from_millis(250);
const SEPARATE_SYNCS: u32 = 16;

impl Blocks {
    /// Whether the next append may carry its sync.
    pub(super) fn may_ride(&self) -> bool {
        let count_down = |left: u32| left.checked_sub(1);
        self.separate_syncs
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, count_down)
            .is_err()
    }

    /// Records the duration of an append that has carried its sync.
    pub(super) fn note_ride(&self, took: Duration) {
        if took > SLOW_RIDE {
            self.separate_syncs.store(SEPARATE_SYNCS, Ordering::Relaxed);
        }
    }

    /// Syncs these blocks at least up to these ends, on every live replica.
    pub(crate) async fn sync(
        &self,
        ends: impl IntoIterator<Item = (BlockId, u32)>,
    ) -> Result<(), Error> {
        let syncs = ends.into_iter().map(|(block, end)| async move {
            let found = self.all.lock().get(&block).cloned();
            match found {
                Some(block) => {
                    let until = Instant::now() + self.timeout;
                    self.sync_block(&block, end, until).await
                }
                // An untracked block was already synced and reported.
                None => Ok(()),
            }
        });
        try_join_all(syncs).await.map(|_| ())
    }

    /// Syncs all committed bytes, and reports that to the master.
    pub(crate) async fn sync_all(&self, session: &Session) -> Result<(), Error> {
        let ends = Vec::from_iter(
            self.all
                .lock()
                .values()
                .filter_map(|block| Some((block.id(), block.unsynced()?))),
        );
        self.sync(ends).await?;
        self.sync_and_report(session).await;
        Ok(())
    }

    /// Resolves a `SyncFirst` rejection: syncs these blocks and reports that to the master.
    pub(crate) async fn sync_first(
        &self,
        session: &Arc<Session>,
        ends: Vec<(BlockId, u32)>,
        pause: Duration,
    ) -> Result<(), Error> {
        let own: Vec<(BlockId, u32)> = {
            let all = self.all.lock();
            let own = ends.into_iter();
            own.filter(|(block, _)| all.contains_key(block)).collect()
        };
        if own.is_empty() {
            // Another session wrote them, and syncs and reports them within a second or two.
            sleep(pause).await;
            return Ok(());
        }
        self.sync(own.iter().copied()).await?;
        let change = Change::Commit {
            files: Vec::new(),
            synced: own.clone(),
            durable: false,
        };
        self.master.change(session, change).await?;
        self.committed(&[], &own);
        Ok(())
    }

    async fn sync_block(
        &self,
        block: &Arc<OpenBlock>,
        end: u32,
        until: Instant,
    ) -> Result<(), Error> {
        loop {
            let _syncing = block.syncing.lock().await;
            if block.synced() >= end {
                return Ok(());
            }
            let target = block.acked().max(end);
            let replicas = &block.place.replicas;
            let syncs = replicas
                .iter()
                .map(|m| self.minions.sync(*m, &block.place, target, SYNC_MAX));
            let outcomes = join_all(syncs).await;
            let failures: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
            if failures.is_empty() {
                block.note_synced(target);
                self.minions.judge_syncs(&block.place, block.least());
                return Ok(());
            }
            // New writes move to live minions; existing data stays on its replicas. The seal also
            // syncs the replicas, which ends the wait if the capability has expired.
            block.close();
            self.seal_if_closed(block);
            let has_enough = replicas.len() - failures.len() >= block.enough();
            for failed in &failures {
                if has_enough && matches!(failed.failure, Failure::TimedOut(_)) {
                    self.minions.sync_stalled(failed.minion, block.least());
                }
            }
            if has_enough || self.is_replicated(block, target).await {
                block.note_synced(target);
                return Ok(());
            }
            if Instant::now() >= until {
                let why: Vec<String> = failures.iter().map(ToString::to_string).collect();
                let (block, why) = (block.id(), why.join("; "));
                return Err(Error::TimedOut {
                    waited_for: format!("a sync of block {block} on {replicas:?}: {why}"),
                    after: self.timeout,
                });
            }
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Whether the master knows the block to be complete on enough minions. A failed minion's data
    /// may have been re-replicated.
    async fn is_replicated(&self, block: &OpenBlock, end: u32) -> bool {
        let Some(inode) = block.inode() else {
            return false;
        };
        let unsynced = |client: MasterClient, context, session: SessionId| {
            let pending = vec![(block.id(), end)];
            async move {
                match client
                    .unsynced(context, session, inode, pending.clone())
                    .await
                {
                    // The inode only selects the policy, and a limited client cannot name a removed
                    // one.
                    Ok(Err(FsError::Stale(_))) => {
                        client
                            .unsynced(context, session, InodeId::ROOT, pending)
                            .await
                    }
                    answer => answer,
                }
            }
        };
        let asked = self
            .master
            .ask("the list of unsynced blocks", None, unsynced);
        let kept = match timeout(SYNC_MAX, asked).await {
            Ok(Ok(pending)) => pending.answer.is_empty(),
            Ok(Err(_)) | Err(_) => false,
        };
        kept && self.is_sealed_whole(block).await
    }

    /// Whether the block was sealed at this client's length, and not shorter because its tail was
    /// lost. An unreferenced block counts as whole.
    async fn is_sealed_whole(&self, block: &OpenBlock) -> bool {
        let Some(length) = block.closed_at() else {
            return false;
        };
        let seal = Change::Seal {
            block: block.id(),
            length,
        };
        match self.master.change(&block.session, seal).await {
            Ok(_) | Err(Error::Refused(FsError::NotYourBlock(_))) => true,
            // The master measured the block while the session was dormant.
            Err(Error::Refused(FsError::BlockSealed { length: at, .. })) => at >= length,
            Err(_) => false,
        }
    }

    /// Ejects the silent minions of the open blocks in the background. A lost master's machine often
    /// had one, and the next append would notice that only after the failover's pause.
    pub(crate) fn probe_chains(&self) {
        let all = self.all.lock();
        for block in all.values().filter(|block| block.closed_at().is_none()) {
            let (minions, block) = (self.minions.clone(), block.clone());
            tokio::spawn(async move {
                minions
                    .laggard(&block.place.replicas, &block.risky, block.least())
                    .await
            });
        }
    }

    /// Syncs committed but unsynced data and reports it. Called periodically.
    pub(crate) async fn sync_and_report(&self, session: &Session) {
        let stale: Vec<_> = {
            let all = self.all.lock();
            // Some blocks closed when their last append was cancelled.
            all.values().for_each(|block| self.seal_if_closed(block));
            let stale = all
                .values()
                .filter_map(|b| Some((b.clone(), b.unsynced()?)));
            stale.collect()
        };
        // Try each block once and independently, so that dead minions do not delay other blocks.
        let now = Instant::now();
        let syncs = stale
            .iter()
            .map(|(block, end)| self.sync_block(block, *end, now));
        for outcome in join_all(syncs).await {
            if let Err(error) = outcome {
                tracing::debug!("background sync failed: {error}");
            }
        }
        let ids: Vec<BlockId> = {
            let mut all = self.all.lock();
            all.retain(|_, block| !block.is_over());
            all.keys().copied().collect()
        };
        let news = self.news(ids);
        if news.is_empty() {
            return;
        }
        let change = Change::Commit {
            files: Vec::new(),
            synced: news.clone(),
            durable: false,
        };
        match self.master.change(session, change).await {
            Ok(_) => self.committed(&[], &news),
            Err(error) => tracing::debug!("could not report synced blocks: {error}"),
        }
    }
}
