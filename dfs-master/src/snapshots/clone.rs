//! Turns an undo into a clone: a copy in another directory, under a hidden name until it is whole.

use super::state::SnapshotState;
use crate::space::{INODE_BYTES_MIN, Room};
use dfs_meta::{
    reader::Reader,
    snapshots::retention::PAUSE_PERCENT,
    tables::rows::{Cloning, Job},
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    name::Name,
    service::{UndoReport, UndoRequest, UndoScope},
};

/// The most bytes that a file has in the tables.
const INLINE_BYTES: u64 = 4096;
/// The pages that rows may need which no checkpoint has written yet.
const UNWRITTEN_BYTES: u64 = 64 << 20;
/// A clone leaves at least the room for its next step.
const STEP_BYTES: u64 = 2 << 20;

/// The room that both the leader and a majority of the voters have.
fn room(snapshots: &SnapshotState) -> Room {
    let (own, group) = (
        snapshots.space.room().unwrap_or_default(),
        &snapshots.host.group,
    );
    let (membership, mut others) = (group.membership(), group.peers.answering(|one| one.member));
    others.retain(|id| membership.voters.contains(id));
    let of = |id| group.rooms.lock().get(id).copied().unwrap_or(u64::MAX);
    let mut lacks = Vec::from_iter(others.iter().map(|id| own.bytes().saturating_sub(of(id))));
    lacks.push(0);
    lacks.sort_unstable();
    own.without(lacks.get(membership.majority() - 1).copied().unwrap_or(0))
}

/// Whether these further names and bytes leave enough room for snapshots and for other writers.
pub(super) async fn fits(
    snapshots: &SnapshotState,
    names: u64,
    bytes: u64,
) -> Result<bool, FsError> {
    let present = snapshots.reader.totals()?.inodes;
    let fits_beside = |other: u64| {
        let room = room(snapshots);
        // Old versions inflate the average, and files on minions the bytes.
        let by_size = 2 * INODE_BYTES_MIN + (bytes / names.max(1)).min(INLINE_BYTES);
        let needed = names.saturating_mul(by_size.min(room.inode_bytes(present)));
        let left = room.without(needed.saturating_add(other));
        left.bytes() > STEP_BYTES && !left.is_below(PAUSE_PERCENT)
    };
    if fits_beside(UNWRITTEN_BYTES) {
        return Ok(true);
    }
    snapshots.checkpoint().await?;
    Ok(fits_beside(0))
}

/// The facts of a clone, or `None` if its name is in use.
pub(super) fn facts(
    reader: &Reader,
    request: &UndoRequest,
    to: InodeId,
) -> Result<Option<Cloning>, FsError> {
    let (UndoScope::At(_), Some(name)) = (request.scope, request.new_name.clone()) else {
        return Err(FsError::Invalid(
            "a clone needs a time and a new name".to_owned(),
        ));
    };
    match reader.lookup(to, &name) {
        Ok(_) => return Ok(None),
        Err(FsError::NotFound) => {}
        Err(error) => return Err(error),
    }
    Ok(Some(Cloning {
        token: request.token,
        from: request.subject.directory,
        name,
        snapshot: None,
    }))
}

/// Points a resolved job at the destination.
pub(super) fn redirect(job: &mut Job, to: InodeId) {
    job.request.subject.directory = to;
    job.request.new_name = Some(job.request.hidden_name());
}

/// Refuses a copy that would exceed a quota of its destination.
pub(super) fn check_quotas(
    reader: &Reader,
    to: InodeId,
    planned: &UndoReport,
) -> Result<(), FsError> {
    for (_, quota) in reader.quotas_of(to)? {
        let exceeds = |limit: Option<u64>, used: u64, more| {
            limit.is_some_and(|limit| used.saturating_add(more) > limit)
        };
        if exceeds(quota.limits.bytes, quota.counted.bytes, planned.bytes)
            || exceeds(quota.limits.inodes, quota.counted.inodes, planned.names)
        {
            return Err(FsError::NoSpace(format!(
                "a quota of the destination has no room for {} under {} names; see `dfs quota show`",
                dfs_host::settings::show_bytes(planned.bytes),
                planned.names
            )));
        }
    }
    Ok(())
}

/// The two names that the end of this undo changes, if it is a clone.
pub(super) fn renamed(
    snapshots: &SnapshotState,
    request: &UndoRequest,
) -> Result<Vec<(InodeId, Option<Name>)>, FsError> {
    let clone = snapshots.pins()?.clone_of(request.token);
    let names = clone
        .into_iter()
        .flat_map(|clone| [clone.name, request.hidden_name()]);
    Ok(names
        .map(|name| (request.subject.directory, Some(name)))
        .collect())
}
