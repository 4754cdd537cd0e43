//! Admin requests about the space of old contents, and the policy `--snapshots none`.

use super::{requests::unavailable, state::SnapshotState};
use crate::{leader_base::paths, space::count_at_once};
use bytes::Bytes;
use dfs_host::threads;
use dfs_meta::{
    command::{Act, HistoryChange},
    snapshots::space::{SpaceChange, by_cause, by_directory},
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    service::{CauseSpace, DirectorySpace},
};

/// Lists the old contents by directory, from a fresh checkpoint.
pub(crate) async fn directories(snapshots: &SnapshotState) -> Result<Vec<DirectorySpace>, FsError> {
    snapshots.checkpoint().await?;
    let reader = snapshots.reader.clone();
    let listed = threads::blocking(move || by_directory(&reader.stored()?));
    Ok(listed.await.map_err(unavailable)??)
}

/// Lists the old rows by cause, from the checkpoint that [`directories`] has just written.
pub(crate) async fn causes(snapshots: &SnapshotState) -> Result<Vec<CauseSpace>, FsError> {
    let reader = snapshots.reader.clone();
    let listed = threads::blocking(move || by_cause(&reader.stored()?));
    Ok(listed.await.map_err(unavailable)??)
}

/// Sets or removes a directory's exclusion. A small tree is updated immediately.
pub(crate) async fn exclude(
    snapshots: &SnapshotState,
    directory: InodeId,
    is_excluded: bool,
) -> Result<(), FsError> {
    let change = HistoryChange::Space(SpaceChange::Exclude(directory, is_excluded));
    snapshots.sessions.change_rule(Act::History(change)).await?;
    tracing::info!(%directory, is_excluded, "a snapshot policy was changed");
    count_at_once(&snapshots.space).await;
    Ok(())
}

/// The paths of the directories with an exclusion of their own.
pub(crate) async fn excluded(snapshots: &SnapshotState) -> Result<Vec<Bytes>, FsError> {
    let directories = snapshots.snapshot_space_row()?.excluded;
    let paths = paths::of_directories(snapshots, directories).await?;
    Ok(paths.into_values().collect())
}
