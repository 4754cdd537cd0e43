//! One open block of this session: appends, and its reserved, acknowledged and synced lengths.
//!
//! open -> retired (full, or its file is closed) -> closed, or open -> closed (a minion failed).
//!
//! Closing fixes the length at the last acknowledged byte. A later acknowledgement beyond that
//! counts as a failure, so no commit references data that the seal cuts off (D2).

use super::pieces::Load;
use crate::link::{Failure, MinionFailure, Minions, STALL_MIN, Session};
use dfs_proto::{
    block::{BlockPlace, Copies},
    error::BlockError,
    extent::{BLOCK_BYTES_MAX, Extent},
    id::{BlockId, InodeId, MinionId},
    payload::Payload,
    service::{Append, Appended},
};
use futures::future::{OptionFuture, try_join_all};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{sync::oneshot, time::sleep};
use tokio_util::sync::CancellationToken;

/// Interval at which a slow append pings its minions to find the laggard.
const PING_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
struct Progress {
    /// The reserved length.
    next: u32,
    acked: u32,
    synced: u32,
    /// The part of `synced` that was reported to the master.
    reported: u32,
    /// The highest committed end.
    named: u32,
    in_flight: u32,
    retired: bool,
    closed: Option<u32>,
    /// A seal was requested from the master.
    sealing: bool,
    /// Closes when the last reserved append has been sent.
    last_turn: Option<oneshot::Receiver<()>>,
    /// A file with data in the block.
    inode: Option<InodeId>,
}

/// A block that this session appends to.
#[derive(Debug)]
pub(crate) struct OpenBlock {
    pub(crate) place: Arc<BlockPlace>,
    pub(crate) session: Arc<Session>,
    /// The replication policy of the block's files.
    pub(crate) policy: Option<Copies>,
    /// The wanted and the minimum number of replicas.
    copies: Copies,
    /// Minions that were being avoided at allocation. The chain may still include them.
    pub(crate) risky: Vec<MinionId>,
    /// The number of healthy minions at allocation. It includes full and draining ones, which take
    /// no blocks.
    pub(crate) sound: usize,
    progress: Mutex<Progress>,
    broke: CancellationToken,
    /// Held during a sync, so that one sync serves all waiters.
    pub(crate) syncing: tokio::sync::Mutex<()>,
    /// Held by the one append that pings the minions on behalf of all in flight.
    pinging: tokio::sync::Mutex<()>,
}

/// The result of an append.
#[derive(Debug, Clone)]
pub(crate) struct Acknowledged {
    pub(crate) extents: Vec<Extent>,
    /// Whether the bytes are on disk on every replica.
    pub(crate) synced: bool,
}

/// A block range reserved for one append. Appends leave in this order, because a minion waits only
/// briefly for a predecessor, which a slow link may delay for much longer.
#[derive(Debug)]
pub(crate) struct Reserved {
    pub(crate) offset: u32,
    predecessor: Option<oneshot::Receiver<()>>,
    turn: oneshot::Sender<()>,
}

impl OpenBlock {
    pub(crate) fn new(
        place: BlockPlace,
        session: Arc<Session>,
        (policy, copies): (Option<Copies>, Copies),
        (risky, sound): (Vec<MinionId>, usize),
    ) -> Arc<OpenBlock> {
        Arc::new(OpenBlock {
            place: Arc::new(place),
            session,
            policy,
            copies,
            risky,
            sound,
            progress: Mutex::default(),
            broke: CancellationToken::new(),
            syncing: tokio::sync::Mutex::new(()),
            pinging: tokio::sync::Mutex::new(()),
        })
    }

    pub(crate) fn id(&self) -> BlockId {
        self.place.block
    }

    /// Whether the block is under-replicated.
    pub(crate) fn is_short(&self) -> bool {
        self.place.replicas.len() < usize::try_from(self.copies.wanted).unwrap_or(usize::MAX)
    }

    /// Returns the minimum number of replicas for writing.
    pub(crate) fn least(&self) -> usize {
        usize::try_from(self.copies.least).unwrap_or(usize::MAX)
    }

    /// Returns the number of replicas that a sync must reach.
    pub(crate) fn enough(&self) -> usize {
        self.least().min(self.place.replicas.len())
    }

    /// Reserves `bytes` at the end, if the block is open and has space.
    pub(crate) fn reserve(&self, bytes: u32) -> Option<Reserved> {
        let mut progress = self.progress.lock();
        let shut = progress.retired || progress.closed.is_some();
        if shut || progress.next + bytes > BLOCK_BYTES_MAX {
            return None;
        }
        let offset = progress.next;
        progress.next += bytes;
        progress.in_flight += 1;
        let (turn, sent) = oneshot::channel();
        let predecessor = progress.last_turn.replace(sent);
        Some(Reserved {
            offset,
            predecessor,
            turn,
        })
    }

    /// Returns the file that was last written to the block.
    pub(crate) fn inode(&self) -> Option<InodeId> {
        self.progress.lock().inode
    }

    /// Returns the reserved length.
    pub(crate) fn used(&self) -> u32 {
        self.progress.lock().next
    }

    /// Appends a load at its reserved offset. The head of the chain forwards it, unless it `is_direct`.
    pub(crate) async fn append(
        &self,
        minions: &Minions,
        (inode, load): (InodeId, &Load),
        reserved: Reserved,
        sequence: u64,
        sync: bool,
    ) -> Result<Acknowledged, Option<MinionFailure>> {
        let guard = InFlight(self);
        self.progress.lock().inode = Some(inode);
        let (pieces, extents) = load.cut(self.id(), reserved.offset, sequence);
        let end = reserved.offset + load.bytes;
        let Some((head, rest)) = self.place.replicas.split_first() else {
            return Err(None);
        };
        let (chain, began) = (&self.place.replicas, minions.now());
        let timeout = minions.append_timeout(chain, self.least());
        let append = Append {
            capability: self.place.capability.clone(),
            session: self.session.id,
            block: self.id(),
            pieces,
            bytes: Payload(load.payload()),
            chain: minions.chain(rest),
            sync,
            timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
        };
        let wait = timeout + Duration::from_millis(500);
        let in_order = async {
            OptionFuture::from(reserved.predecessor).await;
            if self.broke.is_cancelled() {
                return Err(None);
            }
            let appended = match load.is_direct {
                true => append_each(minions, chain, append, wait).await,
                false => minions.append(*head, (append, reserved.turn), wait).await,
            };
            appended.map_err(Some)
        };
        let outcome = tokio::select! {
            biased;
            outcome = in_order => outcome,
            () = self.broke.cancelled() => Err(None),
            minion = self.laggard(minions) => Err(Some(MinionFailure {
                minion,
                failure: Failure::Lags,
            })),
        };
        let outcome = outcome.and_then(|there| self.acknowledge(there, end).ok_or(None));
        drop(guard);
        let took = minions.now().saturating_sub(began);
        match outcome {
            Ok(synced) => {
                minions.appended(chain, load.bytes, took);
                Ok(Acknowledged { extents, synced })
            }
            Err(failure) => {
                self.close();
                minions.append_failed();
                Err(failure.map(|failure| self.blame(minions, failure, load.bytes, took)))
            }
        }
    }

    /// Records a failed append in the health of its culprit. A stall becomes that minion's failure.
    fn blame(
        &self,
        minions: &Minions,
        failed: MinionFailure,
        bytes: u32,
        took: Duration,
    ) -> MinionFailure {
        let named = match failed.failure {
            Failure::Lags => None,
            Failure::Refused(BlockError::Unavailable(_)) if took >= STALL_MIN => {
                Some(failed.minion)
            }
            _ => culprit(&failed),
        };
        let Some(named) = named else {
            return failed;
        };
        if took < STALL_MIN {
            minions.failed(named);
            return failed;
        }
        let minion = minions.append_stalled(&self.place.replicas, named, bytes, self.least());
        minions.failed(minion);
        let failure = Failure::Stalled(failed.failure.to_string());
        MinionFailure { minion, failure }
    }

    /// Waits until a minion is found to delay the chain.
    async fn laggard(&self, minions: &Minions) -> MinionId {
        loop {
            sleep(PING_INTERVAL).await;
            let Ok(_pinging) = self.pinging.try_lock() else {
                continue;
            };
            let found = minions.laggard(&self.place.replicas, &self.risky, self.least());
            if let Some(minion) = found.await {
                return minion;
            }
        }
    }

    /// Records an acknowledgement and returns whether the data below `end` is synced. Returns
    /// `None` if it is short or came after the close.
    fn acknowledge(&self, there: Appended, end: u32) -> Option<bool> {
        let mut progress = self.progress.lock();
        if progress.closed.is_some_and(|length| end > length) || there.length < end {
            return None;
        }
        progress.acked = progress.acked.max(end);
        progress.synced = progress.synced.max(there.synced.min(progress.acked));
        Some(there.synced >= end)
    }

    /// Closes the block at its acknowledged length. Appends in flight fail.
    pub(crate) fn close(&self) {
        let mut progress = self.progress.lock();
        if progress.closed.is_none() {
            progress.closed = Some(progress.acked);
            drop(progress);
            self.broke.cancel();
        }
    }

    /// Stops new appends. The block closes when those in flight finish.
    pub(crate) fn retire(&self) {
        let mut progress = self.progress.lock();
        progress.retired = true;
        if progress.in_flight == 0 && progress.closed.is_none() {
            progress.closed = Some(progress.acked);
        }
    }

    /// Returns the final length, once the block is closed.
    pub(crate) fn closed_at(&self) -> Option<u32> {
        self.progress.lock().closed
    }

    /// Returns `true` to the first caller only, which must request the seal.
    pub(crate) fn seal_once(&self) -> bool {
        let mut progress = self.progress.lock();
        !std::mem::replace(&mut progress.sealing, true)
    }

    /// Bytes on every replica.
    pub(crate) fn acked(&self) -> u32 {
        self.progress.lock().acked
    }

    /// Bytes on disk on every replica.
    pub(crate) fn synced(&self) -> u32 {
        self.progress.lock().synced
    }

    /// Notes that everything below `end` is on disk.
    pub(crate) fn note_synced(&self, end: u32) {
        let mut progress = self.progress.lock();
        progress.synced = progress.synced.max(end);
    }

    /// Records that data up to `end` is committed.
    pub(crate) fn note_named(&self, end: u32) {
        let mut progress = self.progress.lock();
        progress.named = progress.named.max(end);
    }

    /// Returns the synced length, if it is not yet reported to the master.
    pub(crate) fn news(&self) -> Option<(BlockId, u32)> {
        let progress = self.progress.lock();
        (progress.synced > progress.reported).then_some((self.id(), progress.synced))
    }

    /// Records that the synced length `end` was reported.
    pub(crate) fn note_reported(&self, end: u32) {
        let mut progress = self.progress.lock();
        progress.reported = progress.reported.max(end);
    }

    /// Returns the length to sync, if committed data is unsynced.
    pub(crate) fn unsynced(&self) -> Option<u32> {
        let progress = self.progress.lock();
        let end = progress.acked.min(progress.closed.unwrap_or(u32::MAX));
        // A closed block is synced whole, because a commit in flight may reference its end.
        let wanted = progress.closed.map_or(progress.named, |_| end);
        (wanted > progress.synced).then_some(end)
    }

    /// Whether the block is closed, its seal is requested, and nothing is left to report.
    pub(crate) fn is_over(&self) -> bool {
        let progress = self.progress.lock();
        let all_reported = progress.closed.is_some_and(|end| end <= progress.reported);
        all_reported && progress.in_flight == 0 && progress.sealing
    }
}

/// Sends an append to all replicas at once, and returns the lengths that all have reached.
async fn append_each(
    minions: &Minions,
    replicas: &[MinionId],
    mut append: Append,
    wait: Duration,
) -> Result<Appended, MinionFailure> {
    append.chain.clear();
    // The head is often on this machine, and would take the processor before the others have their copies.
    let each = replicas
        .iter()
        .rev()
        .map(|minion| minions.append(*minion, (append.clone(), ()), wait));
    let all = try_join_all(each).await?.into_iter();
    let least = all.reduce(|one, other| Appended {
        length: one.length.min(other.length),
        synced: one.synced.min(other.synced),
    });
    Ok(least.expect("the chain has a head"))
}

/// Counts an append as in flight until dropped.
struct InFlight<'a>(&'a OpenBlock);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut progress = self.0.progress.lock();
        progress.in_flight -= 1;
        if progress.retired && progress.in_flight == 0 && progress.closed.is_none() {
            progress.closed = Some(progress.acked);
        }
    }
}

/// Returns the minion to avoid after a failed append.
pub(crate) fn culprit(failure: &MinionFailure) -> Option<MinionId> {
    match &failure.failure {
        Failure::Refused(BlockError::NextFailed { minion, .. }) => Some(*minion),
        Failure::Refused(_) => None,
        _ => Some(failure.minion),
    }
}
