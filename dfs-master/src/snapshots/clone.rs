//! Turns an undo into a clone: a copy in another directory, under a hidden name until it is whole.

use super::state::SnapshotState;
use dfs_meta::{
    reader::Reader,
    tables::rows::{Cloning, Job},
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    name::Name,
    service::{UndoReport, UndoRequest, UndoScope},
};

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
                "a quota of the destination has no room for {} bytes under {} names; see `dfs quota show`",
                planned.bytes, planned.names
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
