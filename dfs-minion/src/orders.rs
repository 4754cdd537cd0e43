//! Executes the master's orders in background tasks.
//!
//! An older order for a block never runs after a newer one. The master repeats an order until it
//! receives the result. A repeat is ignored until the master has acknowledged the result. After that
//! the order runs again, which is idempotent.

mod compaction;
mod copy;
mod drain;

use crate::{
    append::Appender,
    cold::{self, Blocks, Patience, Stripe},
    store::{Block, Depth, Destination, Store, Work},
};
use copy::{CopyError, Pieces, Source, Target, fill};
use dfs_host::task;
use dfs_proto::{
    block::ReplicaState,
    checksum::Crc32c,
    cold::StripeId,
    error::BlockError,
    id::{BlockId, SessionId},
    minion::{Finished, Order, Task},
    service::GivenUp,
    timing::BLOCK_COPY_MAX,
};
use futures::future::OptionFuture;
use parking_lot::Mutex;
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Notify, Semaphore},
    time::{sleep, timeout},
};

/// Maximum orders in progress. Further orders are ignored until the master repeats them.
const UNDER_WAY_MAX: usize = 2048;

/// Maximum orders that execute concurrently, excluding copies and compactions.
const AT_ONCE: usize = 8;

/// Timeout of a copy that shares its disk with others. Each step has its own, on silence.
const COPY_MAX: Duration = BLOCK_COPY_MAX.saturating_mul(4);

/// Timeout of one order. On expiry it is reported as failed, and the master decides.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Delay before a retry after resource exhaustion.
const RETRY: Duration = Duration::from_secs(1);

/// The running orders and the unreported results.
pub(crate) struct Orders {
    store: Arc<Store>,
    blocks: Arc<Blocks>,
    appender: Arc<Appender>,
    /// Allows one compaction at a time, to limit disk load.
    compacting: tokio::sync::Mutex<()>,
    /// Allow one encoding and one comparison at a time, to limit their memory and load.
    encoding: Semaphore,
    comparing: Semaphore,
    /// Blocks being copied. Two concurrent copies of one block would abort each other.
    copied: Mutex<HashSet<BlockId>>,
    under_way: Mutex<HashSet<(u64, u64)>>,
    finished: Mutex<Vec<Finished>>,
    turns: Semaphore,
    /// Notified when an order finishes.
    pub(crate) ended: Notify,
}

impl Orders {
    /// Creates an idle executor.
    pub(crate) fn new(blocks: Arc<Blocks>, appender: Arc<Appender>) -> Orders {
        Orders {
            store: Arc::clone(&appender.store),
            blocks,
            appender,
            encoding: Semaphore::new(1),
            comparing: Semaphore::new(1),
            compacting: tokio::sync::Mutex::default(),
            copied: Mutex::default(),
            under_way: Mutex::default(),
            finished: Mutex::default(),
            turns: Semaphore::new(AT_ONCE),
            ended: Notify::new(),
        }
    }

    /// Starts the orders that are not already running.
    pub(crate) fn carry_out(self: &Arc<Self>, orders: Vec<Order>) {
        let mut drops = Vec::new();
        for order in orders {
            // The block may be on a disk that is still starting. The master repeats the order.
            if self.store.is_starting() && self.store.block(order.block).is_none() {
                continue;
            }
            let key = (order.term, order.number);
            let begun = {
                let mut under_way = self.under_way.lock();
                under_way.len() < UNDER_WAY_MAX && under_way.insert(key)
            };
            if !begun {
                continue;
            }
            let known = self.store.block(order.block);
            if known.is_some_and(|block| !block.note_order(key)) {
                self.finish(&order, Err("superseded by a later order".into()));
                continue;
            }
            match order.task {
                Task::Drop { .. } => drops.push(order),
                Task::Compaction { .. } => {
                    let orders = Arc::clone(self);
                    task::spawn(async move { orders.compaction(order).await });
                }
                Task::Encode(..) | Task::Verify(_) | Task::Describe => {
                    let orders = Arc::clone(self);
                    task::spawn(async move { orders.convert(order).await });
                }
                Task::Copy { .. } | Task::Rebuild { .. } => {
                    let orders = Arc::clone(self);
                    task::spawn(async move { orders.copy(order).await });
                }
                Task::Seal { .. } | Task::Measure | Task::Punch { .. } => {
                    let orders = Arc::clone(self);
                    task::spawn(async move { orders.one(order).await });
                }
            }
        }
        if !drops.is_empty() {
            let orders = Arc::clone(self);
            task::spawn(async move { orders.drop_all(drops).await });
        }
    }

    async fn one(&self, order: Order) {
        match (&order.task, self.store.block(order.block)) {
            (Task::Punch { .. }, Some(block)) => {
                block
                    .drive
                    .load
                    .read((Work::Move, 0), self.execute(&order))
                    .await
            }
            _ => self.execute(&order).await,
        }
    }

    async fn execute(&self, order: &Order) {
        let Ok(_turn) = self.turns.acquire().await else {
            return;
        };
        let work = async {
            match &order.task {
                Task::Seal { length } => self.seal(order.block, *length).await,
                Task::Measure => self.store.close(order.block).await,
                Task::Punch { count, ranges } => {
                    self.punch(order.block, *count, ranges.clone()).await
                }
                _ => unreachable!("dispatched separately"),
            }
        };
        let outcome = timeout(TIMEOUT, work).await;
        let outcome = outcome.map_err(|_| "the disk does not answer".to_owned());
        let outcome = outcome.and_then(|done| done.map_err(|error| error.to_string()));
        self.finish(order, outcome);
    }

    async fn seal(&self, block: BlockId, length: u32) -> Result<Option<ReplicaState>, BlockError> {
        loop {
            return match self.store.seal(block, length).await {
                Ok(replica) => Ok(Some(replica)),
                // Leave the replica unchanged. Its state shows the master that it is unusable.
                Err(BlockError::Short { .. } | BlockError::Sealed { .. }) => {
                    Ok(self.store.replica(block))
                }
                // The order is wrong, not the replica. A failure would make the master drop it.
                Err(BlockError::Malformed(why)) => {
                    tracing::warn!("{why}: its writer or another minion gave a false length");
                    Ok(self.store.replica(block))
                }
                Err(BlockError::NotHere(_)) => Ok(None),
                // Possibly transient. Retry here, because the master abandons a replica after a few
                // failures.
                Err(BlockError::Unavailable(_)) => {
                    sleep(RETRY).await;
                    continue;
                }
                Err(error) => Err(error),
            };
        }
    }

    /// Runs a compaction. It is slow, so it takes none of the permits of other orders.
    async fn compaction(&self, order: Order) {
        let _alone = self.compacting.lock().await;
        let Task::Compaction {
            session,
            sources,
            chain,
        } = &order.task
        else {
            return;
        };
        let target = compaction::Target {
            block: order.block,
            session: *session,
            chain,
            capability: &order.capability,
        };
        let written = compaction::compaction(&self.blocks, &self.appender, &target, sources);
        let outcome = written.await.map_err(|error| error.to_string());
        let there = outcome.map(|()| self.store.replica(order.block));
        self.finish(&order, there);
    }

    async fn convert(&self, order: Order) {
        let turns = match order.task {
            Task::Encode(..) => &self.encoding,
            Task::Verify(_) => &self.comparing,
            _ => &self.turns,
        };
        let _turn = turns.acquire().await;
        let outcome = timeout(BLOCK_COPY_MAX, convert(&self.blocks, &order)).await;
        let outcome = outcome.map_err(|_| "the order timed out".to_owned());
        self.finish(
            &order,
            outcome.and_then(|done| done.map(|()| None).map_err(|error| error.to_string())),
        );
    }

    /// Runs a copy or a rebuild in the lanes of its disk.
    async fn copy(&self, order: Order) {
        let (session, length, urgent, sources) = match &order.task {
            Task::Copy {
                session,
                length,
                urgent,
                sources,
            } => (*session, length, urgent, Some(sources)),
            Task::Rebuild { length, urgent } => (SessionId(0), length, urgent, None),
            _ => return,
        };
        let is_look = sources.is_some_and(Vec::is_empty);
        // A returned disk brings many verifications, which wait outside the timeout.
        let here = self
            .store
            .block(order.block)
            .filter(|block| block.in_service().is_ok());
        let verified = here.filter(|_| is_look || sources.is_none() && !urgent);
        let _alone = OptionFuture::from(
            verified
                .as_ref()
                .map(|block| block.drive.load.verifying.lock()),
        )
        .await;
        let target = Target {
            block: order.block,
            session,
            length: *length,
            capability: order.capability.clone(),
            work: match (verified.is_some(), urgent) {
                (true, _) => Work::Verification,
                (false, true) => Work::Repair,
                (false, false) => Work::Move,
            },
            destination: Destination::Slow,
        };
        if !self.copied.lock().insert(order.block) {
            return self.finish(&order, Err("the block is already being copied".to_owned()));
        }
        let copied = async {
            let copied = match sources {
                _ if is_look => return self.look(order.block).await,
                Some(sources) => copy::copy(&self.store, &self.appender, &target, sources).await,
                None => rebuild(&self.store, &self.blocks, &target).await,
            };
            copied.map_err(|error| error.to_string())
        };
        let outcome = timeout(COPY_MAX, copied).await;
        let outcome = outcome.unwrap_or_else(|_| Err("the order timed out".to_owned()));
        if outcome.is_err() && !is_look {
            let discarded = timeout(TIMEOUT, self.store.discard_copy(order.block)).await;
            if !matches!(discarded, Ok(Ok(()))) {
                tracing::warn!(block = %order.block, ?discarded, "cannot remove a partial copy");
            }
        }
        self.copied.lock().remove(&order.block);
        // Reject older drop orders from now on. One may just have removed the replica.
        let here = self.store.block(order.block);
        let stays = here.is_some_and(|block| block.note_order((order.term, order.number)));
        let outcome = outcome.and_then(|there| match stays {
            true => Ok(Some(there)),
            false => Err("the replica was dropped meanwhile".to_owned()),
        });
        self.finish(&order, outcome);
    }

    /// Verifies the local replica, which counts again if intact. A damaged one stays, because its
    /// intact pieces may exist nowhere else.
    async fn look(&self, block: BlockId) -> Result<ReplicaState, String> {
        let looked = self
            .store
            .look(block, Depth::Paced(Work::Verification))
            .await;
        let looked = looked.map_err(|error| error.to_string())?;
        Ok(looked.replica)
    }

    async fn punch(
        &self,
        block: BlockId,
        count: u32,
        ranges: Vec<(u32, u32)>,
    ) -> Result<Option<ReplicaState>, BlockError> {
        match self.store.punch(block, count, ranges).await {
            Ok(replica) => Ok(Some(replica)),
            // Nothing is freed. The replica's state shows the master why.
            Err(BlockError::Damaged { .. }) => Ok(self.store.replica(block)),
            Err(BlockError::NotHere(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Drops replicas in one batch, so that they share one directory sync.
    async fn drop_all(&self, orders: Vec<Order>) {
        let Ok(_turn) = self.turns.acquire().await else {
            return;
        };
        let blocks: Vec<BlockId> = orders.iter().map(|order| order.block).collect();
        let numbers = orders.iter().map(|one| (one.block, (one.term, one.number)));
        let numbers: HashMap<BlockId, (u64, u64)> = numbers.collect();
        // Skip a replica that received a newer order while the batch was running.
        let goes = |block: &Block| {
            let number = numbers.get(&block.id);
            number.is_none_or(|number| block.note_order(*number))
        };
        let dropped = timeout(TIMEOUT, self.store.drop_those(&blocks, goes)).await;
        let outcome = match dropped {
            Ok(Ok(())) => Ok(None),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("the disk does not answer".to_owned()),
        };
        for order in orders {
            self.finish(&order, outcome.clone());
        }
    }

    fn finish(&self, order: &Order, outcome: Result<Option<ReplicaState>, String>) {
        tracing::debug!(?order, ?outcome, "order carried out");
        self.finished.lock().push(Finished {
            term: order.term,
            number: order.number,
            block: order.block,
            outcome,
        });
        self.ended.notify_one();
    }

    /// Returns the results that the master has not acknowledged yet.
    pub(crate) fn finished(&self) -> Vec<Finished> {
        self.finished.lock().clone()
    }

    /// Discards the first `acknowledged` results, which the master has received.
    pub(crate) fn acknowledged(&self, acknowledged: usize) {
        let mut under_way = self.under_way.lock();
        for result in self.finished.lock().drain(..acknowledged) {
            under_way.remove(&(result.term, result.number));
        }
    }
}

/// Runs the orders that write nothing. Each reports its result in a call of its own.
async fn convert(blocks: &Blocks, order: &Order) -> Result<(), BlockError> {
    let stripe = StripeId::around(order.block);
    match &order.task {
        Task::Encode(coding, shape) if shape.is_valid() => {
            cold::encode(blocks, (stripe, *shape), coding).await
        }
        Task::Verify(coding) => cold::verify(blocks, stripe, coding).await,
        Task::Describe => cold::describe(blocks, order.block).await,
        task => Err(BlockError::Malformed(format!(
            "an impossible order to {}",
            task.name()
        ))),
    }
}

struct Shard {
    stripe: Stripe,
    index: u8,
    /// The checksum of the bytes so far.
    sum: Crc32c,
}

impl Source for Shard {
    async fn given_up(&mut self) -> Result<GivenUp, CopyError> {
        Ok(GivenUp::default())
    }

    async fn read(&mut self, at: u32, end: u32, length: u32) -> Result<Option<Pieces>, CopyError> {
        let fail = |errors| CopyError::NoSource {
            at,
            errors,
            responded: false,
        };
        let (pieces, bytes) = self
            .stripe
            .shard(self.index, (at, end))
            .await
            .map_err(|error| fail(error.to_string()))?;
        self.sum = self.sum.then(Crc32c::of(&bytes), bytes.len() as u64);
        if end == length && Some(self.sum) != self.stripe.sum(self.index) {
            return Err(fail(
                "the shard lacks the checksum that its encoder has recorded".to_owned(),
            ));
        }
        Ok(Some((pieces, bytes)))
    }
}

/// Creates a shard, unless an intact one is here. Any other one stays until then (C4).
async fn rebuild(
    store: &Arc<Store>,
    blocks: &Blocks,
    target: &Target,
) -> Result<ReplicaState, CopyError> {
    let (_, index) = target
        .block
        .as_shard()
        .ok_or(BlockError::NotHere(target.block))?;
    let opened = Stripe::open(&blocks.links, target.block, Patience::REPAIR).await;
    let stripe = opened.map_err(|error| CopyError::NoSource {
        at: 0,
        errors: error.to_string(),
        responded: false,
    })?;
    if store
        .replica(target.block)
        .is_some_and(|there| there.sealed)
    {
        let looked = store.look(target.block, Depth::Paced(target.work)).await?;
        if looked.payload.is_some() && looked.payload == stripe.sum(index) {
            return Ok(looked.replica);
        }
    }
    fill(
        store,
        target,
        Shard {
            stripe,
            index,
            sum: Crc32c::of(&[]),
        },
    )
    .await
}
