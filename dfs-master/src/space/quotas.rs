//! Admin requests that set, remove and list directory quotas.

use super::{recount::count_at_once, state::SpaceState};
use crate::leadership::paths;
use dfs_meta::{command::Act, reader::QuotaRow};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    service::{Occupancy, QUOTAS_PER_ANSWER_MAX, QuotaStatus},
    view::Limits,
};
use std::cmp::Reverse;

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
    // Accepted writes are committed under the old limit; later ones need a grant under the new.
    space.recall_all_space().await;
    space
        .sessions
        .change_rule(Act::Quota { directory, limits })
        .await?;
    tracing::info!(%directory, ?limits, "a quota was set");
    count_at_once(space).await;
    space.recall_all_space().await;
    let quotas = of(space, directory).await?;
    let own = quotas
        .into_iter()
        .find(|quota| quota.directory == directory);
    // A concurrent call may have removed the quota.
    own.ok_or(FsError::NotFound)
}

/// Removes a quota. One that marks the subtree of a client only loses its limits.
pub(crate) async fn remove(space: &SpaceState, directory: InodeId) -> Result<(), FsError> {
    let limits = space.trust.uses_subtree(directory).then(Limits::default);
    space
        .sessions
        .change_rule(Act::Quota { directory, limits })
        .await?;
    tracing::info!(%directory, "a quota was removed");
    count_at_once(space).await;
    Ok(())
}

/// The quotas that an inode is counted in, the nearest first.
pub(crate) async fn of(space: &SpaceState, inode: InodeId) -> Result<Vec<QuotaStatus>, FsError> {
    let quotas = space.scan(move |reader| reader.quotas_of(inode)).await?;
    described(space, quotas).await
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
    described(space, quotas).await
}

async fn described(
    space: &SpaceState,
    quotas: Vec<(InodeId, QuotaRow)>,
) -> Result<Vec<QuotaStatus>, FsError> {
    let directories = quotas.iter().map(|(directory, _)| *directory);
    let paths = paths::of_directories(space, directories.collect()).await?;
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
