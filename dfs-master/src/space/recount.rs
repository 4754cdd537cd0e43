//! Recounts directories after a quota change and propagates policies, in background steps.

use super::state::SpaceState;
use crate::paged;
use dfs_meta::{
    command::{Act, Outcome},
    tables::{key::all, txn::Rows},
};
use dfs_proto::error::FsError;
use std::time::Duration;

/// Entries per step. A step blocks all other commands, and each entry may cost a disk read.
const COUNT_ENTRIES_MAX: u32 = 256;
/// Steps per tick: at most 65,000 entries a second, interleaved with other commands.
const COUNT_STEPS_MAX: usize = 128;
/// No further step begins after this time, because a request may be waiting.
const SHARE: Duration = Duration::from_secs(1);

/// Runs one tick's share of recounting and policy propagation.
pub(crate) async fn count(space: &SpaceState) -> Result<(), FsError> {
    let _alone = space.counting.lock().await;
    if !paged::query(&space.reader, |reader| reader.is_counting()).await? {
        if std::mem::take(&mut *space.propagated.lock()) > 0 {
            // Earlier grants ignore the limits that the steps have passed on.
            space.with_grants(|grants| grants.recall(None, space.now()));
        }
        return Ok(());
    }
    let until = space.now() + SHARE;
    for _ in 0..COUNT_STEPS_MAX {
        if space.now() > until || space.reserve.lock().read_only() {
            break;
        }
        let entries_max = COUNT_ENTRIES_MAX;
        match space.act(Act::Count { entries_max }).await? {
            Outcome::Counted { more: true } => *space.propagated.lock() += u64::from(entries_max),
            _ => break,
        }
    }
    Ok(())
}

/// The entries that the running propagation has passed, if one runs.
pub(crate) async fn propagated(space: &SpaceState) -> Result<Option<u64>, FsError> {
    let runs = space.scan(|reader| Ok(reader.view_tables().any(all::uncounted().prefix())?));
    Ok(runs.await?.then(|| *space.propagated.lock()))
}

/// Counts a small tree immediately, and leaves any remainder to the ticks.
pub async fn count_at_once(space: &SpaceState) {
    if let Err(error) = count(space).await {
        tracing::warn!("quota or policy recount failed and will be retried: {error}");
    }
}
