//! Recognizes the steps of a batch that the master applied, although its reply never arrived.
//!
//! A batch applies whole, so the trace of one step proves all earlier ones. A creation leaves its
//! inode id. Every step leaves its time, to the nanosecond, until the inode changes again.

use crate::{
    error::Error,
    fs::Dfs,
    link::{Action, Step},
};
use dfs_proto::{attr::Attr, change::Change, error::FsError, id::InodeId};
use std::collections::VecDeque;

/// Returns an inode's attributes, if it has a name.
pub(super) async fn find(dfs: &Dfs, inode: InodeId) -> Result<Option<Attr>, Error> {
    match dfs.getattr(inode).await {
        Err(Error::Refused(FsError::Stale(_) | FsError::NotFound)) => Ok(None),
        found => Ok(Some(found?).filter(|attr| attr.links > 0)),
    }
}

/// Counts the first steps that are known to be applied.
pub(super) async fn count_applied(dfs: &Dfs, steps: &VecDeque<Step>) -> Result<usize, Error> {
    if let Some(first) = steps.front() {
        // This fences an earlier session whose batch may still be on its way.
        find(dfs, first.inodes()[0]).await?;
    }
    let created = |step: &Step| {
        matches!(step.action, Action::Change(Change::Make { .. })).then_some(step.subject.inode)
    };
    for (at, step) in steps.iter().enumerate().rev() {
        // The first step of a file may be a commit outside any batch, which proves no other step.
        let is_first = steps
            .range(..at)
            .all(|earlier| earlier.subject.inode != step.subject.inode);
        if is_first && matches!(step.action, Action::Write { .. }) {
            continue;
        }
        for inode in step.inodes() {
            let is_trace = |attr: Attr| match step.action {
                Action::Write { .. } => {
                    (attr.ctime, attr.data_version) == (step.time, step.subject.version + 1)
                }
                Action::Change(_) => attr.ctime == step.time || created(step) == Some(inode),
            };
            if find(dfs, inode).await?.is_some_and(is_trace) {
                return Ok(at + 1);
            }
        }
    }
    Ok(0)
}
