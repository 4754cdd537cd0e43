//! The redo block of a session, and the queue of the files that want to use it.
//!
//! The block is not among the open ones of [`Blocks`], because only its commits may report its synced length (R4).

use super::{
    block::OpenBlock,
    blocks::{Blocks, Owner},
    pieces::{APPEND_BYTES_MAX, Load, Segment, loads},
};
use crate::{error::Error, link::Session};
use bytes::Bytes;
use dfs_proto::{
    block::{BlockPlace, Copies},
    extent::{BLOCK_BYTES_MAX, Extent},
    id::{BlockId, InodeId},
    session::redo::MARKER,
    time::Timestamp,
};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};

/// An append up to this size goes to all replicas at once, which saves a hop. The copies of a larger one, or
/// those of a distant mount, would wait for each other on its link.
const DIRECT_BYTES_MAX: u32 = 64 << 10;

/// The requests of files to the task that writes the redo block.
#[derive(Debug, Default)]
pub(crate) struct RedoQueue {
    /// The files whose `fsync` waits. Each sender is dropped after the attempt, whatever its outcome.
    pub(crate) commits: Mutex<VecDeque<(InodeId, oneshot::Sender<()>)>>,
    /// The files that should be admitted to the span.
    pub(crate) newcomers: Mutex<Vec<InodeId>>,
    /// Signals a new request.
    pub(crate) came: Notify,
    pub(crate) block: Mutex<Option<RedoBlock>>,
    /// The number of spans that have ended.
    spans: AtomicU64,
}

/// A block that takes only redo commits.
#[derive(Debug, Clone)]
pub(crate) struct RedoBlock(Arc<OpenBlock>);

impl RedoQueue {
    /// Identifies the present span.
    pub(crate) fn span(&self) -> u64 {
        self.spans.load(Ordering::Relaxed)
    }

    /// Voids all admissions of files.
    pub(crate) fn next_span(&self) {
        self.spans.fetch_add(1, Ordering::Relaxed);
    }

    /// Retires the redo block at the master's request. Returns false if `block` is another one.
    pub(crate) fn retire(&self, block: BlockId) -> bool {
        let own = self.block.lock().clone().filter(|own| own.0.id() == block);
        own.inspect(|own| own.0.retire())
            .inspect(|_| self.came.notify_one())
            .is_some()
    }
}

impl RedoBlock {
    pub(crate) fn place(&self) -> &Arc<BlockPlace> {
        &self.0.place
    }

    pub(crate) fn policy(&self) -> Option<Copies> {
        self.0.policy
    }

    /// The bytes that every replica has synced.
    pub(crate) fn length(&self) -> u32 {
        self.0.synced()
    }

    /// Stops all appends.
    pub(crate) fn close(&self) {
        self.0.close();
    }
}

/// The segment that makes the later commits depend on a position in the log.
pub(crate) fn marker(position: u64) -> Segment {
    (MARKER, position, Bytes::from_static(&[0]))
}

impl Blocks {
    /// Allocates a redo block, and syncs one byte in it. Returns `None` if that append fails.
    pub(crate) async fn open_redo(
        &self,
        session: &Arc<Session>,
        owner: Owner,
    ) -> Result<Option<RedoBlock>, Error> {
        let block = RedoBlock(self.allocate(session, owner, &[]).await?);
        self.all.lock().remove(&block.0.id());
        let first = vec![marker(0)];
        if self.append_redo(&block, first, Vec::new()).await.is_none() {
            self.seal_redo(&block);
            return Ok(None);
        }
        Ok(Some(block))
    }

    /// Whether a redo block takes one more append of any size.
    pub(crate) fn is_fit(&self, RedoBlock(block): &RedoBlock, session: &Session) -> bool {
        self.review(block, session);
        let room = (BLOCK_BYTES_MAX - block.used()) as usize;
        block.closed_at().is_none() && room >= APPEND_BYTES_MAX
    }

    /// Whether appends carry their syncs at present. Otherwise ordinary ones find out which disk is slow.
    pub(crate) fn are_riding(&self) -> bool {
        self.separate_syncs.load(Ordering::Relaxed) == 0
    }

    /// Appends the commits of files at these `times`, which fit into one append. Returns the extent of each
    /// segment, if every replica has synced them (R1). Otherwise the block is closed.
    pub(crate) async fn append_redo(
        &self,
        RedoBlock(block): &RedoBlock,
        segments: Vec<Segment>,
        times: Vec<(InodeId, Timestamp)>,
    ) -> Option<Vec<Extent>> {
        let [mut load]: [Load; 1] = loads(segments)
            .try_into()
            .expect("the caller limits the size");
        load.times = times;
        load.is_direct = load.bytes <= DIRECT_BYTES_MAX && !self.master.is_distant();
        let appended = async {
            let (reserved, began) = (block.reserve(load.bytes)?, Instant::now());
            let load = (load.segments[0].0, &load);
            let acknowledged = block.append(&self.minions, load, reserved, 0, true).await;
            let acknowledged = acknowledged.inspect_err(|failure| {
                if let Some(failure) = failure {
                    tracing::info!(block = %block.id(), "moving on to another redo block: {failure}");
                }
            });
            self.note_ride(began.elapsed());
            let acknowledged = acknowledged.ok()?;
            acknowledged.synced.then_some(acknowledged.extents)
        };
        let extents = appended.await;
        if extents.is_none() {
            block.close();
        }
        extents
    }

    /// Seals a redo block whose span has ended.
    pub(crate) fn seal_redo(&self, RedoBlock(block): &RedoBlock) {
        block.close();
        self.seal_if_closed(block);
    }
}
