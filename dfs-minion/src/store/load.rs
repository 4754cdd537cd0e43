//! The work on one disk: the use by programs, and the lanes of background work.
//!
//! A copy holds the writing lane while it waits for its sources. The reading lane is held only during
//! local I/O, so minions that copy from each other cannot deadlock.

use super::lane::{Lane, Ticket, Work};
use dfs_proto::id::BlockId;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// A request marks its disk as used for this long.
pub(super) const REQUEST_TERM: Duration = Duration::from_millis(250);
/// A block counts as a stream for this long after an append.
const STREAM_TERM: Duration = Duration::from_secs(2);
/// More streams than this make no difference to the choice of a disk.
const STREAMS_MAX: usize = 64;

/// The load of a disk.
#[derive(Default)]
pub(crate) struct Load {
    reading: Arc<Lane>,
    writing: Arc<Lane>,
    /// Held while a whole replica is verified, so that a returned disk reads one file at a time.
    pub(crate) verifying: tokio::sync::Mutex<()>,
    used_until: Mutex<Option<Instant>>,
    /// The blocks that writers fill, each with its last append.
    streams: Mutex<Vec<(BlockId, Instant)>>,
}

impl Load {
    /// Records that a program uses the disk, now and for `term`.
    pub(super) fn note_use(&self, term: Duration) {
        let mut until = self.used_until.lock();
        *until = until.max(Some(Instant::now() + term));
    }

    /// Whether a program has used the disk since that time.
    pub(crate) fn is_used_since(&self, time: Instant) -> bool {
        *self.used_until.lock() > Some(time)
    }

    /// Records an append, and whether the block can take more.
    pub(super) fn note_stream(&self, block: BlockId, continues: bool) {
        let (mut streams, now) = (self.streams.lock(), Instant::now());
        streams.retain(|(other, at)| *other != block && now < *at + STREAM_TERM);
        if continues && streams.len() < STREAMS_MAX {
            streams.push((block, now));
        }
    }

    /// The number of blocks that writers fill or that copies wait to write.
    pub(super) fn writers(&self) -> usize {
        let (streams, now) = (self.streams.lock(), Instant::now());
        let live = streams.iter().filter(|(_, at)| now < *at + STREAM_TERM);
        live.count() + self.writing.len()
    }

    /// Queues a copy for the writing lane.
    pub(super) fn queue_copy(&self, work: Work) -> Ticket {
        self.writing.enter(work)
    }

    /// Runs one short step in the reading lane.
    pub(crate) async fn step<T>(&self, work: Work, step: impl Future<Output = T>) -> T {
        self.step_of(&mut self.reading.enter(work), step).await
    }

    /// Runs one step in the lane of a ticket.
    pub(crate) async fn step_of<T>(&self, ticket: &mut Ticket, step: impl Future<Output = T>) -> T {
        ticket.wait().await;
        let began = Instant::now();
        let done = step.await;
        if self.is_used_since(began) {
            ticket.rest(began.elapsed());
        }
        done
    }
}
