//! [`Unlocked`]: the changes that must not reach their place after the loss of a file's locks. Pure.

use super::entry::{Entry, modified_by};
use dfs_proto::{change::Change, id::InodeId, name::Name};
use std::collections::BTreeSet;

/// The files whose locks another client has taken, or that have ended with their session.
#[derive(Debug, Default)]
pub(crate) struct Unlocked {
    /// The files, and their journals.
    pub(crate) inodes: BTreeSet<InodeId>,
    /// The names that their journals have or would have.
    pub(crate) names: Vec<(InodeId, Name)>,
}

impl Unlocked {
    /// Whether a change relies on the locks. A plain open does not.
    pub(super) fn covers(&self, change: &Change) -> bool {
        match change {
            Change::Make { parent, name, .. }
            | Change::Unlink { parent, name }
            | Change::Remove { parent, name, .. } => self.names.contains(&(*parent, name.clone())),
            Change::Unlock { inode, .. } => self.inodes.contains(inode),
            Change::Open { truncate, .. } if !truncate => false,
            _ => modified_by(change)
                .iter()
                .any(|inode| self.inodes.contains(inode)),
        }
    }

    /// Selects the covered entries, and those that follow them. The writes to other `open` files are
    /// exempt, because no program can rely on their order.
    pub(crate) fn select(&self, entries: &[Entry], open: &BTreeSet<InodeId>) -> Vec<bool> {
        let is_covered = |entry: &Entry| self.covers(&entry.step.deferred.change);
        let covered = entries.iter().filter(|entry| is_covered(entry));
        let since = covered.map(|entry| entry.step.since).min();
        let mut tainted = BTreeSet::new();
        let is_selected = |entry: &Entry| {
            let step = &entry.step;
            let is_exempt = matches!(step.deferred.change, Change::Commit { .. })
                && open.contains(&step.subject);
            let is_selected = is_covered(entry)
                || step.inodes().any(|inode| tainted.contains(&inode))
                || !is_exempt && since.is_some_and(|since| step.deferred.time >= since);
            if is_selected {
                tainted.extend(step.inodes());
            }
            is_selected
        };
        entries.iter().map(is_selected).collect()
    }
}
