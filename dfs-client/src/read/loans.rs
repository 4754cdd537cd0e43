//! Serves reads from block files that a minion on this machine has lent.
//!
//! A small read needs no message and no other thread: it polls a fast disk briefly. A large one waits in
//! a blocking thread. Both leave the range to a hedged read if the disk is slow. That read also finds
//! and reports any damage.
//!
//! FUSE passthrough cannot do this job: a block file interleaves many files, and the kernel would skip the checksums.

use crate::link::Minions;
use bytes::Bytes;
use dfs_host::{
    limits,
    loan::{EXCHANGE_MAX, Loan, Miss},
    task,
};
use dfs_proto::{block::BlockPlace, id::BlockId, timing::LOAN_TERM};
use lru::LruCache;
use parking_lot::Mutex;
use std::{num::NonZeroUsize, sync::Arc, time::Duration};
use tokio::{
    runtime::Handle,
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// The longest read that counts as small.
pub(crate) const LOAN_READ_BYTES_MAX: u32 = 64 << 10;

/// Maximum tracked blocks, and thus open files.
const BLOCKS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");

/// The fetches of a block that trigger a loan. The exchange costs about as much as they do.
const FETCHES_MIN: u8 = 3;

/// The longest wait for the disk. A read through the minion adds about as much.
const POLL_MAX: Duration = Duration::from_micros(500);

/// The most reads that skip polling after a slow one.
const SKIPS_MAX: u32 = 255;

/// Maximum concurrent large reads, and thus threads that a hung disk can block.
const LARGE_READS_MAX: usize = 4;

/// The longest wait for each step of a large read. Large reads then go to the minions for a term.
const LARGE_WAIT: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
enum Standing {
    Fetched(u8),
    /// The loan is on its way until the token is cancelled.
    Asked(CancellationToken),
    /// The loan was refused, or has failed.
    Failed,
    Held(Arc<Loan>),
}

/// Backs off exponentially from polling a slow disk. Pure.
#[derive(Debug, Default)]
struct Backoff {
    skips: u32,
    next_skips: u32,
}

impl Backoff {
    fn may_poll(&mut self) -> bool {
        let may = self.skips == 0;
        self.skips = self.skips.saturating_sub(1);
        may
    }

    fn polled(&mut self, has_arrived: bool) {
        *self = match has_arrived {
            true => Backoff::default(),
            false => Backoff {
                skips: self.next_skips,
                next_skips: (2 * self.next_skips + 1).min(SKIPS_MAX),
            },
        };
    }
}

/// The borrowed block files.
#[derive(Debug)]
pub(crate) struct Loans {
    blocks: Mutex<LruCache<BlockId, Standing>>,
    backoff: Mutex<Backoff>,
    large_reads: Arc<Semaphore>,
    /// The last time that a large read was too slow.
    slow_at: Mutex<Option<Instant>>,
}

impl Default for Loans {
    fn default() -> Loans {
        Loans {
            blocks: Mutex::new(LruCache::new(limits::cached_files(BLOCKS_MAX))),
            backoff: Mutex::default(),
            large_reads: Arc::new(Semaphore::new(LARGE_READS_MAX)),
            slow_at: Mutex::default(),
        }
    }
}

impl Loans {
    /// Counts a fetch, and borrows the block in the background once that pays.
    pub(crate) fn note_fetch(
        self: &Arc<Self>,
        minions: &Minions,
        place: &BlockPlace,
        runtime: &Handle,
    ) {
        let Some((socket, filesystem)) = minions.lender(place) else {
            return;
        };
        let (block, answered) = (place.block, CancellationToken::new());
        match self
            .blocks
            .lock()
            .get_or_insert_mut(block, || Standing::Fetched(0))
        {
            Standing::Fetched(fetches) if *fetches + 1 < FETCHES_MIN => return *fetches += 1,
            standing @ Standing::Fetched(_) => *standing = Standing::Asked(answered.clone()),
            Standing::Asked(_) | Standing::Failed | Standing::Held(_) => return,
        }
        let loans = self.clone();
        task::spawn_on(runtime, async move {
            match timeout(EXCHANGE_MAX, Loan::borrow(&socket, filesystem, block)).await {
                Ok(Ok(loan)) => loans.set(block, Standing::Held(Arc::new(loan))),
                failed => {
                    tracing::debug!(%block, "no loan of a local replica: {failed:?}");
                    loans.set(block, Standing::Failed);
                }
            }
            answered.cancel();
            sleep(LOAN_TERM).await;
            loans.set(block, Standing::Fetched(FETCHES_MIN - 1));
        });
    }

    fn set(&self, block: BlockId, new: Standing) {
        if let Some(standing) = self.blocks.lock().peek_mut(&block) {
            *standing = new;
        }
    }

    fn held(&self, block: BlockId) -> Option<Arc<Loan>> {
        match self.blocks.lock().get(&block)? {
            Standing::Held(loan) => Some(loan.clone()),
            Standing::Fetched(_) | Standing::Asked(_) | Standing::Failed => None,
        }
    }

    /// Returns a large range of a block, if it is borrowed and its disk delivers soon.
    pub(crate) async fn read_large(&self, block: BlockId, start: u32, end: u32) -> Option<Bytes> {
        if self
            .slow_at
            .lock()
            .is_some_and(|at| at.elapsed() < LOAN_TERM)
        {
            return None;
        }
        let standing = self.blocks.lock().peek(&block)?.clone();
        if let Standing::Asked(answered) = standing {
            self.soon(answered.cancelled()).await?;
        }
        let loan = self.held(block)?;
        let turn = timeout(LARGE_WAIT, self.large_reads.clone().acquire_owned())
            .await
            .ok()?;
        let read = async {
            let read = move || {
                let _turn = turn;
                loan.read_large(start, end)
            };
            tokio::task::spawn_blocking(read).await
        };
        self.soon(read).await?.ok()?.ok()
    }

    /// Runs a step of a large read, unless it takes too long.
    async fn soon<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        let done = timeout(LARGE_WAIT, step).await;
        done.inspect_err(|_| *self.slow_at.lock() = Some(Instant::now()))
            .ok()
    }

    /// Returns `[start, end)` of a block, if it is borrowed and its disk delivers at once.
    pub(crate) fn read(&self, block: BlockId, start: u32, end: u32) -> Option<Bytes> {
        let loan = self.held(block)?;
        let mut read = loan.read(start, end);
        if read == Err(Miss::Pending) && self.backoff.lock().may_poll() {
            let until = Instant::now() + POLL_MAX;
            while read == Err(Miss::Pending) && Instant::now() < until {
                std::thread::yield_now();
                read = loan.read(start, end);
            }
            self.backoff.lock().polled(read.is_ok());
        }
        if read == Err(Miss::Failed) {
            self.set(block, Standing::Failed);
        }
        read.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_disk_is_rarely_polled_until_it_is_fast_again() {
        let mut backoff = Backoff::default();
        let mut polls = |reads, has_arrived| {
            let mut poll = || backoff.may_poll().then(|| backoff.polled(has_arrived));
            (0..reads).filter_map(|_| poll()).count()
        };
        assert_eq!(polls(1, false), 1);
        assert_eq!(polls(100, true), 100);
        assert!(polls(10_000, false) < 50);
        assert!(polls(1000, true) >= 1000 - SKIPS_MAX as usize);
    }
}
