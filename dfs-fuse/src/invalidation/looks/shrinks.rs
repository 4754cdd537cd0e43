//! Delays invalidations of a file while the kernel learns from a read that the file has shrunk.
//!
//! The reading thread checks the size after it has unlocked the page. If the file has grown again by
//! then, the program reads the padding of the short reply.

use crate::invalidation::threads::{Proof, Receiver, Threads};
use dfs_host::procfs;
use dfs_proto::id::InodeId;
use parking_lot::Mutex;
use std::{collections::HashMap, time::Duration};
use tokio::time::Instant;

/// The longest delay. A reader may never need the missing page, or give no proof.
const LEARN_WAIT: Duration = Duration::from_millis(250);

/// The threads whose reads have met a stale size.
#[derive(Debug, Default)]
pub(super) struct Shrinks(Mutex<HashMap<InodeId, Vec<(Receiver, Instant)>>>);

impl Shrinks {
    /// Records a read of which a whole page is missing, before its reply.
    pub(super) fn note(&self, inode: InodeId, reader: Receiver) {
        let (mut files, now) = (self.0.lock(), Instant::now());
        files.retain(|_, readers| {
            readers.retain(|(_, until)| now < *until);
            !readers.is_empty()
        });
        files
            .entry(inode)
            .or_default()
            .push((reader, now + LEARN_WAIT));
    }

    /// Whether an invalidation that has `waited` may proceed.
    pub(super) fn is_ready(&self, inode: InodeId, threads: &Threads, waited: Duration) -> bool {
        let readers = self.0.lock().get(&inode).cloned().unwrap_or_default();
        let is_done = |(reader, until): (Receiver, Instant)| {
            Instant::now() >= until
                || threads.has(reader, Proof::Applied)
                || reader.thread().is_some_and(has_left)
        };
        waited >= LEARN_WAIT || readers.into_iter().all(is_done)
    }
}

/// Whether a thread has ended, or sleeps outside a request to FUSE.
fn has_left(thread: u32) -> bool {
    let is_elsewhere =
        |place: String| place != "0" && !place.contains("fuse") && !place.contains("request");
    procfs::state(thread)
        .is_none_or(|state| state == 'S' && procfs::read(thread, "wchan").is_some_and(is_elsewhere))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_invalidation_waits_for_a_reader_that_has_met_a_stale_size() {
        let (shrinks, threads, inode) = (Shrinks::default(), Threads::default(), InodeId(7));
        let own = nix::unistd::gettid().as_raw().unsigned_abs();
        let is_ready = |waited| shrinks.is_ready(inode, &threads, waited);
        shrinks.note(inode, threads.receiver(own));
        assert!(!is_ready(Duration::ZERO) && is_ready(LEARN_WAIT));
        threads.note(own, Proof::Applied);
        assert!(is_ready(Duration::ZERO));
    }
}
