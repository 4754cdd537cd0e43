//! The orders about stripes. A rebuild is a copy whose source is the stripe.

use super::copy::{CopyError, Pieces, Source, Target, fill};
use crate::{
    cold::{self, Blocks, Patience, Stripe},
    store::{Depth, Store},
};
use dfs_proto::{
    block::ReplicaState,
    checksum::Crc32c,
    cold::StripeId,
    error::BlockError,
    minion::{Order, Task},
    service::GivenUp,
};
use std::sync::Arc;

/// Runs the orders that write nothing. Each reports its result in a call of its own.
pub(super) async fn convert(blocks: &Blocks, order: &Order) -> Result<(), BlockError> {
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
pub(super) async fn rebuild(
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
