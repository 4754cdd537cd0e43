//! Serves small reads from block files that a minion on this machine has lent.
//!
//! Such a read needs no message and no other thread. It never blocks: it polls a fast disk briefly, and
//! otherwise leaves the range to a hedged read. That read also finds and reports any damage.

use crate::link::Minions;
use bytes::Bytes;
use dfs_host::{
    limits,
    loan::{EXCHANGE_MAX, Loan, Miss},
};
use dfs_proto::{block::BlockPlace, id::BlockId};
use lru::LruCache;
use parking_lot::Mutex;
use std::{num::NonZeroUsize, sync::Arc, time::Duration};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout},
};

/// The longest read that uses a loan.
pub(crate) const LOAN_READ_BYTES_MAX: u32 = 64 << 10;

/// Maximum tracked blocks, and thus open files.
const BLOCKS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");

/// The small fetches of a block that trigger a loan. The exchange costs about as much as they do.
const FETCHES_MIN: u8 = 3;

/// The lifetime of a loan or a refusal. An open file delays the return of a deleted block's space.
const TERM: Duration = Duration::from_secs(5);

/// The longest wait for the disk. A read through the minion adds about as much.
const POLL_MAX: Duration = Duration::from_micros(500);

/// The most reads that skip polling after a slow one.
const SKIPS_MAX: u32 = 255;

#[derive(Debug)]
enum Standing {
    Fetched(u8),
    /// The loan is on its way, was refused, or has failed.
    Asked,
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
}

impl Default for Loans {
    fn default() -> Loans {
        Loans {
            blocks: Mutex::new(LruCache::new(limits::cached_files(BLOCKS_MAX))),
            backoff: Mutex::default(),
        }
    }
}

impl Loans {
    /// Counts a small fetch, and borrows the block in the background once that pays.
    pub(crate) fn note_fetch(
        self: &Arc<Self>,
        minions: &Minions,
        place: &BlockPlace,
        runtime: &Handle,
    ) {
        let Some((socket, filesystem)) = minions.lender(place) else {
            return;
        };
        let block = place.block;
        match self
            .blocks
            .lock()
            .get_or_insert_mut(block, || Standing::Fetched(0))
        {
            Standing::Fetched(fetches) if *fetches + 1 < FETCHES_MIN => return *fetches += 1,
            standing @ Standing::Fetched(_) => *standing = Standing::Asked,
            Standing::Asked | Standing::Held(_) => return,
        }
        let loans = self.clone();
        runtime.spawn(async move {
            match timeout(EXCHANGE_MAX, Loan::borrow(&socket, filesystem, block)).await {
                Ok(Ok(loan)) => loans.set(block, Standing::Held(Arc::new(loan))),
                failed => tracing::debug!(%block, "no loan of a local replica: {failed:?}"),
            }
            sleep(TERM).await;
            loans.set(block, Standing::Fetched(FETCHES_MIN - 1));
        });
    }

    fn set(&self, block: BlockId, new: Standing) {
        if let Some(standing) = self.blocks.lock().peek_mut(&block) {
            *standing = new;
        }
    }

    /// Returns `[start, end)` of a block, if it is borrowed and its disk delivers at once.
    pub(crate) fn read(&self, block: BlockId, start: u32, end: u32) -> Option<Bytes> {
        let loan = match self.blocks.lock().get(&block)? {
            Standing::Held(loan) => loan.clone(),
            Standing::Fetched(_) | Standing::Asked => return None,
        };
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
            self.set(block, Standing::Asked);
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
