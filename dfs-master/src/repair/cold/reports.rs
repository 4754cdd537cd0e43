//! Compares the shards that minions report with the stripes' rows.

use crate::paged;
use crate::repair::state::{PAGE, Repair};
use dfs_meta::{
    cold,
    command::ReplicaNews,
    reader::{Reader, ReplicaHealth},
    tables::{rows::StripeRow, txn::Rows},
};
use dfs_proto::{
    block::ReplicaState,
    cold::{STRIPE_IDS, StripeId},
    error::FsError,
    id::{BlockId, MinionId},
    minion::Task,
};

type News = Vec<(BlockId, MinionId, ReplicaNews)>;

/// Acts on one reported shard. No shard is dropped here: only `upkeep` sees the other forms.
pub(crate) fn compare(
    repair: &Repair,
    minion: MinionId,
    held: &ReplicaState,
    news: &mut News,
) -> Result<(), FsError> {
    let Some((id, index)) = held.block.as_shard() else {
        return Ok(());
    };
    let order = |task| {
        let orders = &mut repair.jobs.lock().orders;
        // A running rebuild is compared on completion.
        if !orders.copies(minion, held.block) {
            orders.issue_or_have_reported(minion, held.block, task);
        }
    };
    let Some(stripe) = repair.reader.view_tables().row::<StripeRow>(id)? else {
        order(Task::Describe);
        return Ok(());
    };
    let listed = stripe
        .shards
        .iter()
        .find(|one| (one.index, one.minion) == (index, minion));
    let length = stripe.outline.shard_bytes;
    let is_intact = held.sealed && held.length == length && !held.damaged;
    match listed.map(|one| one.health) {
        Some(ReplicaHealth::Whole) if held.damaged => {
            repair.replicas.note_damaged(held.block, minion)
        }
        Some(ReplicaHealth::Whole) if is_intact => {}
        // The other shards of a stripe that is being adopted.
        _ if is_intact && !stripe.is_dropped && !stripe.is_verified && listed.is_none() => {
            order(Task::Describe)
        }
        _ if is_intact && !stripe.is_dropped => order(Task::Rebuild {
            length,
            urgent: false,
        }),
        Some(ReplicaHealth::Lost) => {}
        _ => news.push((held.block, minion, ReplicaNews::Worthless)),
    }
    Ok(())
}

/// Finds the shards in `(from, to]` that the minion should hold but did not report.
pub(crate) async fn find_missing(
    repair: &Repair,
    minion: MinionId,
    (from, to): (BlockId, BlockId),
    named: &[ReplicaState],
    news: &mut News,
) -> Result<(), FsError> {
    let mut next = StripeId::around(if from.is_shard() { from } else { BlockId(0) });
    while next.shard(0) <= to {
        let read = move |reader: &Reader| Ok(cold::stripes(&reader.view_tables(), next, PAGE)?);
        paged::preload(&repair.reader, read).await;
        let page = read(&repair.reader)?;
        for stripe in &page {
            let shards = stripe
                .whole()
                .filter(|one| one.minion == minion)
                .map(|one| stripe.outline.stripe.shard(one.index));
            let is_missing = |shard: &BlockId| {
                from < *shard
                    && *shard <= to
                    && named
                        .binary_search_by_key(shard, |held| held.block)
                        .is_err()
            };
            news.extend(
                shards
                    .filter(is_missing)
                    .map(|shard| (shard, minion, ReplicaNews::Lost)),
            );
        }
        if news.len() >= PAGE {
            repair.log_news(std::mem::take(news)).await?;
        }
        let Some(after) = page
            .get(PAGE - 1)
            .and_then(|last| last.outline.stripe.0.checked_add(STRIPE_IDS))
        else {
            break;
        };
        next = StripeId(after);
        tokio::task::yield_now().await;
    }
    Ok(())
}
