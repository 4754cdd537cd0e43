//! Sets, removes and lists directory quotas, and recounts their directories in background steps.

use super::state::SpaceState;
use crate::{leader_base::paths, paged};
use dfs_meta::{
    command::{Act, Outcome, QuotaRuleChange},
    quota::defaults,
    reader::QuotaRow,
    tables::{key::all, txn::Rows},
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    service::{Occupancy, QUOTAS_PER_ANSWER_MAX, QuotaOrigin, QuotaRule, QuotaStatus},
    view::Limits,
};
use std::{cmp::Reverse, time::Duration};

/// The rows that one view of the tables reads.
const ROWS_PER_READ: usize = 1000;

/// Quotas with their directories.
pub(crate) type Quotas = Vec<(InodeId, QuotaRow)>;

/// The use of a quota's tighter limit.
pub(crate) fn percent_used(row: &QuotaRow) -> u64 {
    row.limits
        .percent_used(row.counted.bytes, row.counted.inodes)
}

/// All quotas that have a limit, fullest first. `read` returns up to so many that follow a directory.
pub(crate) fn fullest(
    read: impl Fn(InodeId, usize) -> Result<Quotas, FsError>,
) -> Result<Quotas, FsError> {
    let (mut all, mut after) = (Quotas::new(), InodeId(0));
    loop {
        let rows = read(after, ROWS_PER_READ)?;
        let Some((last, _)) = rows.last() else {
            all.sort_by_cached_key(|(_, row)| Reverse((percent_used(row), row.counted.bytes)));
            return Ok(all);
        };
        after = *last;
        // A row without limits only marks the subtree of a client.
        all.extend(
            rows.into_iter()
                .filter(|(_, row)| row.limits != Limits::default()),
        );
    }
}

/// The size of the files, and the number of full quotas.
pub(crate) async fn occupancy(space: &SpaceState, all_count: bool) -> Result<Occupancy, FsError> {
    let all = space
        .scan(|reader| fullest(|after, limit| reader.quotas(after, limit)))
        .await?;
    let from = |percent| all.partition_point(|(_, row)| percent_used(row) >= percent) as u64;
    Ok(Occupancy {
        file_bytes: space.reader.totals()?.stored,
        quotas: all.len() as u64,
        full_quotas: from(100),
        nearly_full_quotas: from(Occupancy::NEARLY_FULL_PERCENT) - from(100),
        at: space.host.clock.wall(),
        all_count,
    })
}

/// Sets a quota. A small tree is counted immediately, a large one in the background.
pub(crate) async fn set(
    space: &SpaceState,
    directory: InodeId,
    limits: Limits,
) -> Result<QuotaStatus, FsError> {
    let limits = Some(limits);
    change(space, Act::Quota { directory, limits }).await?;
    tracing::info!(%directory, ?limits, "a quota was set");
    let quotas = of(space, directory).await?;
    let own = quotas
        .into_iter()
        .find(|quota| quota.directory == directory);
    // A concurrent call may have removed the quota.
    own.ok_or(FsError::NotFound)
}

/// Removes a quota, or replaces it with the parent's default. One that marks the subtree of a client or
/// has a default only loses its limits.
pub(crate) async fn remove(space: &SpaceState, directory: InodeId) -> Result<(), FsError> {
    let is_mark = space.trust.uses_subtree(directory);
    let has_rule =
        space.scan(move |reader| Ok(defaults::concerns(&reader.view_tables(), directory)?));
    if has_rule.await? {
        change(
            space,
            Act::QuotaRule(directory, QuotaRuleChange::Reset { is_mark }),
        )
        .await?;
    } else {
        let limits = is_mark.then(Limits::default);
        space
            .sessions
            .change_rule(Act::Quota { directory, limits })
            .await?;
        count_at_once(space).await;
    }
    tracing::info!(%directory, "a quota was removed");
    Ok(())
}

/// Sets or removes the default quota of a directory's subdirectories.
pub(crate) async fn set_default(
    space: &SpaceState,
    directory: InodeId,
    each: Option<Limits>,
) -> Result<(), FsError> {
    let rule = space
        .scan(move |reader| Ok(defaults::rule(&reader.view_tables(), directory)?))
        .await?;
    if each.or(rule.each).is_none() {
        let why = "it has no default quota; `dfs quota list` shows which directories have";
        return Err(FsError::Invalid(why.to_owned()));
    }
    change(
        space,
        Act::QuotaRule(directory, QuotaRuleChange::Each(each)),
    )
    .await?;
    tracing::info!(%directory, ?each, "a default quota was changed");
    // The directory may have a quota only for the sake of its default.
    let is_idle = |own: &QuotaStatus| own.directory == directory && own.limits == Limits::default();
    if each.is_none()
        && rule.origin == QuotaOrigin::Own
        && of(space, directory).await?.iter().any(is_idle)
    {
        remove(space, directory).await?;
    }
    Ok(())
}

/// Logs a change that may lower limits.
async fn change(space: &SpaceState, act: Act) -> Result<(), FsError> {
    // Accepted writes are committed under the old limit; later ones need a grant under the new.
    space.recall_all_space().await;
    space.sessions.change_rule(act).await?;
    count_at_once(space).await;
    space.recall_all_space().await;
    Ok(())
}

/// A page of all quota rules.
pub(crate) async fn rules(space: &SpaceState, after: InodeId) -> Result<Vec<QuotaRule>, FsError> {
    space
        .scan(move |reader| Ok(defaults::page(&reader.view_tables(), after, ROWS_PER_READ)?))
        .await
}

/// The quotas that an inode is counted in, the nearest first.
pub(crate) async fn of(space: &SpaceState, inode: InodeId) -> Result<Vec<QuotaStatus>, FsError> {
    let quotas = space.scan(move |reader| reader.quotas_of(inode)).await?;
    described(space, quotas, Duration::MAX).await
}

/// A page of all quotas.
pub(crate) async fn page(
    space: &SpaceState,
    after: InodeId,
    limit: u32,
) -> Result<Vec<QuotaStatus>, FsError> {
    let limit = limit.clamp(1, QUOTAS_PER_ANSWER_MAX);
    let limit = usize::try_from(limit).expect("32 bits");
    let quotas = space
        .scan(move |reader| reader.quotas(after, limit))
        .await?;
    described(space, quotas, Duration::MAX).await
}

/// The fullest quotas, for display.
pub(crate) async fn fullest_described(space: &SpaceState) -> Result<Vec<QuotaStatus>, FsError> {
    let mut all = space
        .scan(|reader| fullest(|after, limit| reader.quotas(after, limit)))
        .await?;
    all.truncate(QUOTAS_PER_ANSWER_MAX as usize);
    let mut all = described(space, all, paths::SEARCH_MAX).await?;
    for one in &mut all {
        one.path = paths::shown(Some(one.path.clone()));
    }
    Ok(all)
}

async fn described(
    space: &SpaceState,
    quotas: Quotas,
    search: Duration,
) -> Result<Vec<QuotaStatus>, FsError> {
    let directories = quotas.iter().map(|(directory, _)| *directory);
    let paths = paths::of_directories_within(space, directories.collect(), search).await?;
    let status = quotas.into_iter().map(|(directory, row)| QuotaStatus {
        directory,
        path: paths.get(&directory).cloned().unwrap_or_default(),
        limits: row.limits,
        bytes: row.counted.bytes,
        inodes: row.counted.inodes,
        counting: row.counted.uncounted > 0,
    });
    Ok(status.collect())
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_of_thousands_of_quotas_come_first_by_either_limit() {
        let quota = |number: u64| {
            let mut row = QuotaRow::default();
            (row.counted.bytes, row.counted.inodes) = (number, 5);
            (row.limits.bytes, row.limits.inodes) = match number {
                7 => (Some(0), None),
                1500 => (Some(10_000), Some(5)),
                2500 => (None, None),
                _ => (Some(10_000), None),
            };
            (InodeId(number), row)
        };
        let read = |after: InodeId, limit: usize| -> Result<Quotas, FsError> {
            Ok((after.0 + 1..=2500).take(limit).map(quota).collect())
        };
        let order = fullest(read)
            .unwrap()
            .into_iter()
            .take(10)
            .map(|(one, _)| one.0);
        let expected = [7, 1500].into_iter().chain((2492..2500).rev());
        assert_eq!(Vec::from_iter(order), Vec::from_iter(expected));
    }
}
