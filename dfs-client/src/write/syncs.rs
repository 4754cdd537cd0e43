//! Syncs open blocks on their replicas and reports the synced lengths to the master.

use super::{block::OpenBlock, blocks::Blocks};
use crate::{
    error::Error,
    link::{Failure, MinionFailure, Session},
};
use dfs_host::task;
use dfs_proto::{
    change::Change,
    error::{BlockError, FsError},
    id::{BlockId, InodeId, SessionId},
    service::MasterClient,
};
use futures::{
    StreamExt,
    future::{join_all, try_join_all},
    stream::FuturesUnordered,
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Interval for polling whether another session has synced its writes.
pub(crate) const OTHERS_SYNC: Duration = Duration::from_millis(200);

/// Maximum bytes for which an append carries their sync, saving a round trip.
pub(crate) const RIDE_BYTES: u64 = 256 << 10;

/// The silence after which a sync fails. A minion reports a hung disk a little sooner.
const SILENCE_MAX: Duration = Duration::from_secs(11);

/// A replica is abandoned after this time, and after so many times as long as the others have taken.
const SYNC_MAX: Duration = Duration::from_secs(3);
const SYNC_FACTOR: u32 = 4;

/// The same time for a minion that has failed recently.
const SUSPECT_SYNC_MAX: Duration = Duration::from_millis(500);

/// An append that carries its sync does not show which replica is slow. After one of this duration,
/// so many appends are followed by a sync call to each replica.
const SLOW_RIDE: Duration = Duration::from_millis(250);
const SEPARATE_SYNCS: u32 = 16;

/// Whether a minion runs, and has lost the bytes that it had acknowledged.
fn lacks_bytes(failed: &MinionFailure) -> bool {
    use BlockError::{Damaged, NotHere, Short};
    matches!(
        failed.failure,
        Failure::Refused(NotHere(_) | Short { .. } | Damaged { .. })
    )
}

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
        let began = Instant::now();
        loop {
            let _syncing = block.syncing.lock().await;
            if block.synced() >= end {
                return Ok(());
            }
            let target = block.acked().max(end);
            let replicas = &block.place.replicas;
            let failures = self.sync_replicas(block, target).await;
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
            let is_lost = failures.iter().filter(|one| lacks_bytes(one)).count() == replicas.len();
            // The blocks of an ended session are the master's to seal.
            let is_over = Instant::now() >= until || block.session.ended.is_cancelled();
            if is_over || is_lost || self.is_cut_short(block, end).await {
                let why: Vec<String> = failures.iter().map(ToString::to_string).collect();
                let (block, why) = (block.id(), why.join("; "));
                return Err(Error::TimedOut {
                    waited_for: format!("a sync of block {block} on {replicas:?}: {why}"),
                    after: began.elapsed(),
                });
            }
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Syncs all replicas at once, and returns the failures. Only a replica that is far slower than
    /// one that has synced counts as late.
    async fn sync_replicas(&self, block: &OpenBlock, end: u32) -> Vec<MinionFailure> {
        let (began, minions) = (Instant::now(), &self.minions);
        let mut pending = block.place.replicas.clone();
        let sync = |m| async move { (m, minions.sync(m, &block.place, end, SILENCE_MAX).await) };
        let mut syncs: FuturesUnordered<_> = pending.iter().copied().map(sync).collect();
        let (mut failures, mut usual) = (Vec::new(), None::<Duration>);
        while !pending.is_empty() {
            let least = match pending.iter().all(|minion| minions.is_suspect(*minion)) {
                true => SUSPECT_SYNC_MAX,
                false => SYNC_MAX,
            };
            let next = match usual.map(|usual| least.max(usual * SYNC_FACTOR)) {
                Some(limit) => timeout_at(began + limit, syncs.next()).await.ok().flatten(),
                None => syncs.next().await,
            };
            let Some((minion, outcome)) = next else { break };
            pending.retain(|other| *other != minion);
            match outcome {
                Ok(()) => usual = Some(began.elapsed()),
                Err(failure) => failures.push(failure),
            }
        }
        failures.extend(pending.into_iter().map(|minion| MinionFailure {
            minion,
            failure: Failure::TimedOut(began.elapsed()),
        }));
        failures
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
        kept && self.sealed_length(block).await >= block.closed_at()
    }

    /// Whether the bytes below `end` are known to be lost, because no replica had them at the seal.
    async fn is_cut_short(&self, block: &OpenBlock, end: u32) -> bool {
        let sealed = self.sealed_length(block).await;
        sealed.is_some_and(|length| length < end)
    }

    /// The length at which the master has sealed a closed block; less than this client's if its tail was
    /// lost. An unreferenced block counts as whole.
    async fn sealed_length(&self, block: &OpenBlock) -> Option<u32> {
        let length = block.closed_at()?;
        let seal = Change::Seal {
            block: block.id(),
            length,
        };
        match self.master.change(&block.session, seal).await {
            Ok(_) | Err(Error::Refused(FsError::NotYourBlock(_))) => Some(length),
            // The master measured the block while the session was dormant.
            Err(Error::Refused(FsError::BlockSealed { length: at, .. })) => Some(at),
            Err(_) => None,
        }
    }

    /// Ejects the silent minions of the open blocks in the background. A lost master's machine often
    /// had one, and the next append would notice that only after the failover's pause.
    pub(crate) fn probe_chains(&self) {
        let all = self.all.lock();
        for block in all.values().filter(|block| block.closed_at().is_none()) {
            let (minions, block) = (self.minions.clone(), block.clone());
            task::spawn(async move {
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
