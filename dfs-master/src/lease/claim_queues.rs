//! One at a time for each file, in the order of arrival: who claims the write lease on it, and who wants to
//! read what those who take that from each other have written.

use dfs_proto::id::InodeId;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};
use tokio::sync::{Mutex as Line, OwnedMutexGuard};

/// The files that somebody has his turn at, or waits for it.
#[derive(Debug, Default)]
pub struct ClaimQueues {
    lines: Mutex<HashMap<InodeId, Arc<Line<()>>>>,
}

/// A place in the line of a file, and the turn once it has come. Given back when it is dropped.
#[derive(Debug)]
pub struct Turn<'a> {
    claim_queues: &'a ClaimQueues,
    inode: InodeId,
    line: Option<Arc<Line<()>>>,
    held: Option<OwnedMutexGuard<()>>,
}

impl ClaimQueues {
    /// Waits for the turn at a file. Who is dropped while it waits leaves the line.
    pub async fn next(&self, inode: InodeId) -> Turn<'_> {
        let line = self.lines.lock().entry(inode).or_default().clone();
        let mut turn = Turn {
            claim_queues: self,
            inode,
            line: Some(Arc::clone(&line)),
            held: None,
        };
        turn.held = Some(line.lock_owned().await);
        turn
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.held = None;
        let mut lines = self.claim_queues.lines.lock();
        self.line = None;
        // Nobody else is in the line, nor can come or go while the table is held.
        if (lines.get(&self.inode)).is_some_and(|line| Arc::strong_count(line) == 1) {
            lines.remove(&self.inode);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt, poll};
    use std::pin::pin;

    #[tokio::test]
    async fn turns_come_in_the_order_of_arrival_and_nothing_is_left_of_them() {
        let (claim_queues, file) = (ClaimQueues::default(), InodeId(7));
        let first = claim_queues.next(file).await;
        let mut second = pin!(claim_queues.next(file));
        let mut third = Box::pin(claim_queues.next(file));
        let mut fourth = pin!(claim_queues.next(file));
        assert!(poll!(&mut second).is_pending());
        assert!(poll!(&mut third).is_pending());
        assert!(poll!(&mut fourth).is_pending());
        assert!(
            claim_queues.next(InodeId(8)).now_or_never().is_some(),
            "another file"
        );

        drop(first);
        assert!(poll!(&mut fourth).is_pending(), "the second is before it");
        let second = second.await;
        drop(third);
        drop(second);
        drop(fourth.await);
        assert!(claim_queues.lines.lock().is_empty());
    }
}
