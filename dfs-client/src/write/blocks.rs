//! Allocates, writes and seals the session's open blocks, with failover to new blocks.
//!
//! Small flushes of many files share one block. A stream gets its own block and passes it on to the
//! next stream. Files with different policies never share a block. When a minion fails, the block
//! closes at its acknowledged length, and the rest goes to a new block on other minions.

use super::{
    block::{Acknowledged, OpenBlock, Reserved, culprit},
    pieces::{Load, Segment, loads},
    share::Share,
};
use crate::{
    error::Error,
    link::{Failure, Master, MinionFailure, Minions, Session},
};
use dfs_host::task;
use dfs_proto::{
    block::{BlockPlace, Copies},
    change::{Change, Changed},
    error::FsError,
    extent::{BLOCK_BYTES_MAX, Extent},
    id::{BlockId, InodeId, MinionId},
};
use futures::future::join_all;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout_at},
};

/// Blocks kept open for the next stream.
const SPARES_MAX: usize = 4;

/// Fill level at which a stream's next block is preallocated.
const ALLOCATE_AHEAD_AT: u32 = BLOCK_BYTES_MAX / 4 * 3;

/// The time for which one refusal for lack of minions answers all flushes under its policy.
const REFUSAL_TERM: Duration = Duration::from_millis(40);

/// The file being flushed and its replication policy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Owner {
    pub(crate) inode: InodeId,
    pub(crate) policy: Option<Copies>,
}

/// Bytes that every replica has.
#[derive(Debug, Clone)]
pub(crate) struct Sent {
    pub(crate) extents: Vec<Extent>,
    /// The places of the blocks that the extents name.
    pub(crate) places: Vec<Arc<BlockPlace>>,
    /// The ends of bytes that are not yet on disk.
    pub(crate) unsynced: BTreeMap<BlockId, u32>,
}

impl Sent {
    /// Adds bytes that were sent later.
    pub(crate) fn join(&mut self, later: Sent) {
        let is_repeated = |block| later.places.iter().any(|place| place.block == block);
        self.places.retain(|place| !is_repeated(place.block));
        self.places.extend(later.places);
        self.extents.extend(later.extents);
        for (block, end) in later.unsynced {
            let known = self.unsynced.entry(block).or_default();
            *known = end.max(*known);
        }
    }

    /// Splits off the extents of the first `bytes`, which must end at a segment's end.
    pub(crate) fn split_to(&mut self, bytes: u64) -> Sent {
        let mut left = bytes;
        let is_inside = |extent: &&Extent| {
            let before = left;
            left = left.saturating_sub(u64::from(extent.len));
            before > 0
        };
        let count = self.extents.iter().take_while(is_inside).count();
        let extents: Vec<Extent> = self.extents.drain(..count).collect();
        let mut unsynced = BTreeMap::new();
        for extent in extents
            .iter()
            .filter(|e| self.unsynced.contains_key(&e.block))
        {
            let end = unsynced.entry(extent.block).or_default();
            *end = extent.block_end().max(*end);
        }
        Sent {
            extents,
            places: self.places.clone(),
            unsynced,
        }
    }
}

/// The open blocks.
pub(crate) struct Blocks {
    me: Weak<Blocks>,
    pub(super) master: Arc<Master>,
    pub(super) minions: Arc<Minions>,
    runtime: Handle,
    pub(super) timeout: Duration,
    /// The shared destination of small flushes, per policy.
    shared: Mutex<HashMap<Option<Copies>, Arc<Share>>>,
    spares: Mutex<Vec<Arc<OpenBlock>>>,
    pub(super) all: Mutex<HashMap<BlockId, Arc<OpenBlock>>>,
    pieces: AtomicU64,
    turn: AtomicU64,
    /// The last block whose failure is logged. Each of its appends meets that failure.
    logged: AtomicU64,
    /// The policies whose last allocation has lacked minions, with the time and the refusal.
    starved: Mutex<HashMap<Option<Copies>, (Instant, FsError)>>,
    /// The number of further appends that do not carry their sync, because one was slow.
    pub(super) separate_syncs: AtomicU32,
}

impl Blocks {
    pub(crate) fn new(
        master: Arc<Master>,
        minions: Arc<Minions>,
        runtime: Handle,
        timeout: Duration,
    ) -> Arc<Blocks> {
        Arc::new_cyclic(|me| Blocks {
            me: me.clone(),
            master,
            minions,
            runtime,
            timeout,
            shared: Mutex::default(),
            spares: Mutex::default(),
            all: Mutex::default(),
            pieces: AtomicU64::new(1),
            turn: AtomicU64::new(0),
            logged: AtomicU64::new(0),
            starved: Mutex::default(),
            separate_syncs: AtomicU32::new(0),
        })
    }

    /// Returns the destination of small flushes under this policy.
    pub(crate) fn shared(&self, policy: Option<Copies>) -> Arc<Share> {
        self.shared.lock().entry(policy).or_default().clone()
    }

    /// Whether small flushes under this policy have an open block on healthy minions. A policy that needs
    /// more than the usual two copies never has: it can starve alone, and its deferred bytes would hold up all later changes.
    pub(crate) fn is_ready(&self, session: &Session, policy: Option<Copies>) -> bool {
        if policy.is_some_and(|policy| policy.least > 2) {
            return false;
        }
        let block = self.shared(policy).block.lock().clone();
        block.is_some_and(|block| {
            let is_open = block.session.id == session.id && block.closed_at().is_none();
            is_open && self.minions.are_ready(&block.place.replicas)
        })
    }

    /// The policies under which the master has too few minions for a new block.
    pub(crate) fn starved(&self) -> Vec<Option<Copies>> {
        self.starved.lock().keys().copied().collect()
    }

    /// Sends segments, and returns when every replica has them (on disk, if `sync`). The extents
    /// follow the order of the segments. Does not wait for missing minions.
    pub(crate) async fn send(
        &self,
        share: &Share,
        session: &Arc<Session>,
        owner: Owner,
        segments: Vec<Segment>,
        sync: bool,
    ) -> Result<Sent, Error> {
        let (loads, rides) = (loads(segments), sync && self.may_ride());
        let parts = loads
            .iter()
            .map(|load| self.send_load(share, session, (owner, load), rides));
        let mut sent = Sent {
            extents: Vec::new(),
            places: Vec::new(),
            unsynced: BTreeMap::new(),
        };
        // A cancelled append would leave a gap in its block.
        for part in join_all(parts).await {
            let (block, acknowledged) = part?;
            if !acknowledged.synced {
                let ends = acknowledged.extents.iter().map(Extent::block_end);
                let end = sent.unsynced.entry(block.id()).or_default();
                *end = ends.max().unwrap_or(0).max(*end);
            }
            sent.extents.extend(acknowledged.extents);
            sent.places.push(block.place.clone());
        }
        if sync && !rides {
            self.sync(std::mem::take(&mut sent.unsynced)).await?;
        }
        Ok(sent)
    }

    async fn send_load(
        &self,
        share: &Share,
        session: &Arc<Session>,
        (owner, load): (Owner, &Load),
        sync: bool,
    ) -> Result<(Arc<OpenBlock>, Acknowledged), Error> {
        let until = Instant::now() + self.timeout;
        let Ok(Some(admitted)) = timeout_at(until, share.admit(load)).await else {
            let (waited_for, after) = ("appends before this one".to_owned(), self.timeout);
            return Err(Error::TimedOut { waited_for, after });
        };
        let mut avoid: Vec<MinionId> = Vec::new();
        let mut wait = Duration::ZERO;
        loop {
            let room = self.room(admitted.share, session, (owner, load.bytes), &avoid);
            let (block, reserved) = room.await?;
            self.minions.note_transfer(&self.runtime);
            let first = self.pieces.fetch_add(1024, Ordering::Relaxed);
            let sent = block.append(&self.minions, (owner.inode, load), reserved, first, sync);
            let began = Instant::now();
            let failure = match sent.await {
                Ok(acknowledged) => {
                    self.starved.lock().remove(&owner.policy);
                    share.note_sent(&admitted, began.elapsed());
                    if sync {
                        self.note_ride(began.elapsed());
                    }
                    self.seal_if_closed(&block);
                    return Ok((block, acknowledged));
                }
                Err(failure) => failure,
            };
            self.seal_if_closed(&block);
            if session.ended.is_cancelled() {
                return Err(Error::SessionLost);
            }
            if let Some(MinionFailure {
                minion,
                failure: Failure::Lags,
            }) = failure
            {
                avoid.push(minion);
            } else if failure.as_ref().is_some_and(MinionFailure::is_unauthorized) {
                tracing::debug!(block = %block.id(), "capability expired; moving on to a new block");
            } else if let Some(failure) = &failure {
                if self.logged.swap(block.id().0, Ordering::Relaxed) != block.id().0 {
                    tracing::warn!(block = %block.id(), "moving on to another block: {failure}");
                }
                if matches!(failure.failure, Failure::Stalled(_)) {
                    // The verdict may have pardoned the earlier culprits.
                    avoid.clear();
                }
                avoid.extend(culprit(failure).or(match failure.failure {
                    Failure::Refused(_) => Some(failure.minion),
                    _ => None,
                }));
            }
            if Instant::now() + wait >= until {
                let why =
                    failure.map_or_else(|| "its block was closed".to_owned(), |f| f.to_string());
                let (waited_for, after) = (format!("an append: {why}"), self.timeout);
                return Err(Error::TimedOut { waited_for, after });
            }
            // The first failover is immediate.
            sleep(wait).await;
            wait = (wait * 2).clamp(Duration::from_millis(20), Duration::from_millis(500));
        }
    }

    /// Reserves `bytes` in the block of `share`, replacing a full block.
    async fn room(
        &self,
        share: &Share,
        session: &Arc<Session>,
        (owner, bytes): (Owner, u32),
        avoid: &[MinionId],
    ) -> Result<(Arc<OpenBlock>, Reserved), Error> {
        let mut avoid = avoid.to_vec();
        loop {
            if let Some(room) = self.room_now(share, session, (owner, bytes)) {
                return Ok(room);
            }
            let _replacing = share.replacing.lock().await;
            // Another task may have replaced the block meanwhile.
            if share.block.lock().is_none() {
                let block = match self.spare(owner.policy) {
                    Some(spare) => spare,
                    None => self.allocate(session, owner, &avoid).await?,
                };
                // The roster may not list a minion yet, and every block on it would be closed at once.
                let replicas = block.place.replicas.iter();
                avoid.extend(replicas.filter(|m| self.minions.is_doubted(**m)));
                *share.block.lock() = Some(block);
            }
        }
    }

    fn room_now(
        &self,
        share: &Share,
        session: &Arc<Session>,
        (owner, bytes): (Owner, u32),
    ) -> Option<(Arc<OpenBlock>, Reserved)> {
        let block = share.block.lock().clone()?;
        self.review(&block, session);
        if block.policy != owner.policy {
            block.retire();
        }
        let reserved = block.reserve(bytes);
        if reserved.is_none() {
            // Another task may have replaced the block meanwhile.
            share.block.lock().take_if(|now| Arc::ptr_eq(now, &block));
            block.retire();
            self.seal_if_closed(&block);
        }
        let reserved = reserved?;
        let ahead = reserved.offset < ALLOCATE_AHEAD_AT
            && reserved.offset + bytes >= ALLOCATE_AHEAD_AT
            && !self.has_spare(owner.policy);
        if ahead {
            self.allocate_ahead(session.clone(), owner);
        }
        Some((block, reserved))
    }

    /// Stops the appends to a block that has the wrong minions or an earlier session.
    pub(super) fn review(&self, block: &OpenBlock, session: &Session) {
        let doubted = |m: &MinionId| !block.risky.contains(m) && self.minions.is_doubted(*m);
        if block.session.id != session.id || block.place.replicas.iter().any(doubted) {
            block.close();
        }
        if block.is_short() && self.minions.sound() > block.sound {
            // The block was allocated while minions were down. One more failure would prevent
            // syncing it.
            block.retire();
        }
    }

    fn has_spare(&self, policy: Option<Copies>) -> bool {
        self.spares
            .lock()
            .iter()
            .any(|spare| spare.policy == policy)
    }

    fn spare(&self, policy: Option<Copies>) -> Option<Arc<OpenBlock>> {
        let mut spares = self.spares.lock();
        let at = spares.iter().rposition(|spare| spare.policy == policy)?;
        Some(spares.remove(at))
    }

    fn allocate_ahead(&self, session: Arc<Session>, owner: Owner) {
        let Some(blocks) = self.me.upgrade() else {
            return;
        };
        task::spawn_on(&self.runtime, async move {
            match blocks.allocate(&session, owner, &[]).await {
                Ok(block) => blocks.spares.lock().push(block),
                Err(error) => tracing::debug!("block preallocation failed: {error}"),
            }
        });
    }

    pub(super) async fn allocate(
        &self,
        session: &Arc<Session>,
        owner: Owner,
        avoid: &[MinionId],
    ) -> Result<Arc<OpenBlock>, Error> {
        if let Some((at, why)) = self.starved.lock().get(&owner.policy)
            && at.elapsed() < REFUSAL_TERM
        {
            return Err(why.clone().into());
        }
        let (doubted, head) = self.minions.avoided();
        let mut avoid = [avoid, &doubted].concat();
        avoid.sort_unstable();
        avoid.dedup();
        let near = self.minions.near(self.turn.fetch_add(1, Ordering::Relaxed));
        let near = head.or(near).filter(|m| !avoid.contains(m));
        let change = Change::Allocate {
            inode: owner.inode,
            policy: owner.policy,
            avoid: avoid.clone(),
            near,
        };
        let far = self.minions.far_for_chain(&self.runtime).await;
        self.master.report_distances(far).await;
        let placed = self.master.change(session, change).await;
        match &placed {
            Err(Error::Refused(why @ FsError::TooFewMinions { .. })) => self
                .starved
                .lock()
                .insert(owner.policy, (Instant::now(), why.clone())),
            _ => self.starved.lock().remove(&owner.policy),
        };
        let Changed::Placed { place, copies } = placed?.answer else {
            return Err(Error::Unfitting("to Allocate".to_owned()));
        };
        avoid.retain(|minion| self.minions.is_doubted(*minion));
        avoid.extend(self.minions.doubted());
        let known = (avoid, self.minions.sound());
        let block = OpenBlock::new(place, session.clone(), (owner.policy, copies), known);
        self.all.lock().insert(block.id(), block.clone());
        Ok(block)
    }

    pub(super) fn seal_if_closed(&self, block: &Arc<OpenBlock>) {
        let Some(length) = block.closed_at() else {
            return;
        };
        if !block.seal_once() {
            return;
        }
        let (master, block) = (self.master.clone(), block.clone());
        task::spawn_on(&self.runtime, async move {
            let id = block.id();
            let seal = Change::Seal { block: id, length };
            // Retry, because an open block is never re-replicated.
            while let Err(error) = master.change(&block.session, seal.clone()).await {
                tracing::debug!(block = %id, "sealing failed: {error}");
                // The requests of a stopped client would prevent its session from expiring.
                let over = block.session.ended.is_cancelled() || master.stopped.is_cancelled();
                if over || !matches!(error, Error::TimedOut { .. }) {
                    break;
                }
                sleep(Duration::from_secs(1)).await;
            }
        });
    }

    /// Returns a finished stream's blocks to the spares.
    pub(crate) fn give_back(&self, share: &Share) {
        share.take_blocks().for_each(|block| self.keep_spare(block));
    }

    fn keep_spare(&self, block: Arc<OpenBlock>) {
        let gone = {
            let mut spares = self.spares.lock();
            match block.used() < ALLOCATE_AHEAD_AT {
                false => Some(block),
                true => {
                    spares.push(block);
                    // The oldest spare may have a policy that no file uses any more.
                    (spares.len() > SPARES_MAX).then(|| spares.remove(0))
                }
            }
        };
        if let Some(gone) = gone {
            gone.retire();
            self.seal_if_closed(&gone);
        }
    }

    /// Retires and seals a block at the master's request.
    pub(crate) fn seal_soon(&self, block: BlockId) {
        let found = self.all.lock().get(&block).cloned();
        if let Some(block) = found {
            block.retire();
            return self.seal_if_closed(&block);
        }
        // The allocation reply was lost, so the block is empty.
        let master = self.master.clone();
        task::spawn_on(&self.runtime, async move {
            let seal = Change::Seal { block, length: 0 };
            let sealed = match master.session().await {
                Ok(session) => master.change(&session, seal).await.map(drop),
                Err(error) => Err(error),
            };
            if let Err(error) = sealed {
                tracing::debug!(%block, "sealing failed: {error}");
            }
        });
    }

    /// Whether a block of this session still needs a sync, a seal or a report.
    pub(crate) fn has(&self, block: BlockId) -> bool {
        self.all.lock().contains_key(&block)
    }

    /// Whether any of these ends lies beyond the synced length of its block.
    pub(crate) fn lack_sync(&self, ends: &BTreeMap<BlockId, u32>) -> bool {
        let all = self.all.lock();
        let mut ends = ends.iter();
        ends.any(|(block, end)| all.get(block).is_some_and(|block| block.synced() < *end))
    }

    /// Returns the unreported synced lengths of these blocks.
    pub(crate) fn news(&self, blocks: impl IntoIterator<Item = BlockId>) -> Vec<(BlockId, u32)> {
        let all = self.all.lock();
        let news = blocks.into_iter().filter_map(|b| all.get(&b)?.news());
        news.collect()
    }

    /// Records that the master has accepted these extents and synced lengths.
    pub(crate) fn committed(&self, extents: &[Extent], synced: &[(BlockId, u32)]) {
        let mut all = self.all.lock();
        for extent in extents {
            if let Some(block) = all.get(&extent.block) {
                block.note_named(extent.block_end());
            }
        }
        for (block, end) in synced {
            if let Some(block) = all.get(block) {
                block.note_reported(*end);
            }
        }
        for id in synced.iter().map(|(block, _)| block) {
            if all.get(id).is_some_and(|b| b.is_over()) {
                all.remove(id);
            }
        }
    }

    /// Whether the master knows that all committed bytes are synced.
    pub(crate) fn are_synced(&self) -> bool {
        self.all
            .lock()
            .values()
            .all(|block| block.unsynced().is_none() && block.news().is_none())
    }

    /// Drops the blocks of ended sessions. The blocks of `session` remain, because they still need
    /// syncing.
    pub(crate) fn forget_all_but(&self, session: &Session) {
        let is_over = |block: &Arc<OpenBlock>| block.session.id != session.id;
        let mut all = self.all.lock();
        for (_, block) in all.extract_if(|_, block| is_over(block)) {
            block.close();
        }
        drop(all);
        self.spares.lock().retain(|spare| !is_over(spare));
    }
}
