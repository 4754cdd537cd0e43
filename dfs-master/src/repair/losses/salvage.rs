//! Examines the doubtful blocks in the background, and moves the readable bytes out of spoiled ones.

use super::examine::{Examiner, basis};
use crate::repair::{
    compaction::{self, Begun, Plan},
    findings::{Finding, readable},
    state::{PAGE, Repair},
};
use dfs_meta::{
    cold::{Form, form},
    reader::BlockState,
};
use dfs_proto::{error::FsError, id::BlockId, minion::BlockRange};
use futures::{StreamExt, stream};
use std::{sync::Arc, time::Duration};

/// The blocks that are examined at once.
const AT_ONCE: usize = 8;
/// The pause after a salvage that has moved no reference.
const FRUITLESS_PAUSE: Duration = Duration::from_secs(300);

/// Examines a page of the doubtful blocks, and reviews the page of results from the block `from` on.
pub(crate) async fn review(repair: &Repair, from: &mut BlockId) -> Result<(), FsError> {
    let doubts = {
        let doubts = &mut repair.replicas.findings.lock().doubts;
        Vec::from_iter(std::iter::from_fn(|| doubts.pop_first()).take(PAGE))
    };
    if !doubts.is_empty() {
        let examiner = &Examiner::new(repair);
        let examine = |block| async move {
            if let Err(error) = examiner.examine(block, false).await {
                tracing::debug!(%block, "a block is not examined: {error}");
                repair.replicas.findings.lock().doubt(block);
            }
        };
        stream::iter(doubts)
            .for_each_concurrent(AT_ONCE, examine)
            .await;
    }
    let page = {
        let findings = repair.replicas.findings.lock();
        let page = findings.results.range(*from..).take(PAGE);
        Vec::from_iter(page.map(|(block, found)| (*block, Arc::clone(found))))
    };
    *from = page.get(PAGE - 1).map_or(BlockId(0), |(last, _)| *last);
    for (block, found) in page {
        let form = crate::paged::query(&repair.reader, move |reader| {
            Ok(form(&reader.view_tables(), block)?)
        });
        let is_due = found.retry_at.is_some_and(|at| repair.now() >= at);
        match form
            .await?
            .filter(|form| !is_due && basis(repair, form) == found.basis)
        {
            Some(form) if found.is_spoiled => salvage(repair, &form, found).await?,
            Some(_) => {}
            None => repair.replicas.findings.lock().doubt(block),
        }
    }
    Ok(())
}

/// Starts a compaction of the block's readable bytes, if it has any and a minion is free.
async fn salvage(repair: &Repair, form: &Form, found: Arc<Finding>) -> Result<(), FsError> {
    let block = form.block;
    // A removal changes no row of the block, so the counts would follow it late.
    repair.replicas.survey.lock().stir();
    let has_writer = form.row.state == BlockState::Open
        && !repair.replicas.unsettled.lock().waiting.contains(&block);
    let last = *found.salvaged.lock();
    if found.is_spent() || has_writer || !repair.jobs.lock().may_compact(block, repair.now()) {
        return Ok(());
    }
    let (mut minions, own) = (
        Vec::from_iter(found.basis.holders.iter().map(|one| one.minion)),
        Arc::clone(&found),
    );
    let ranges = repair.scan(move |reader| Ok(readable(&reader.view_tables(), block, &own.lost)?));
    let source = |(start, end)| BlockRange { block, start, end };
    let sources = Vec::from_iter(ranges.await?.into_iter().map(source));
    let (bytes, now) = (sources.iter().map(BlockRange::bytes).sum(), repair.now());
    if bytes == 0 {
        *found.salvaged.lock() = Some((0, now));
        return Ok(());
    }
    if last.is_some_and(|(before, at)| bytes == before && now < at + FRUITLESS_PAUSE) {
        return Ok(());
    }
    // The holders come first. Any other minion reads from them.
    minions.extend(
        repair
            .minions
            .roster
            .lock()
            .iter()
            .map(|(minion, _)| minion),
    );
    for by in minions {
        let is_alive = repair.minions.roster.lock().is_alive(by);
        let plan = Plan {
            sources: sources.clone(),
            copies: 1,
            wants: form.row.wants,
            ..Plan::default()
        };
        if is_alive
            && !repair.jobs.lock().is_compacting(by)
            && compaction::copy(repair, by, plan).await? == Begun::Soon
        {
            tracing::info!(%block, %by, "moving the readable bytes out of a block without a whole copy");
            *found.salvaged.lock() = Some((bytes, now));
            break;
        }
    }
    Ok(())
}
