//! Leases on only the permissions of a directory, which a hot one can have too.
//!
//! A change of the directory's entries spares such a holder. For all other changes, and for write
//! leases, it counts as a reader (L1).

use super::{AffectedInode, Begun, Leases};
use dfs_proto::id::{InodeId, SessionId};
use std::time::Duration;

impl Leases {
    /// Leases a directory's permissions, unless they may be changing. The caller must prevent the rows
    /// from changing meanwhile.
    pub fn grant_permissions(&mut self, session: SessionId, inode: InodeId, now: Duration) -> bool {
        let held = self.held(inode);
        let is_granted = held.is_none_or(|held| held.alterations == 0 && held.writer.is_none())
            && self.permitted.has_room(session);
        if is_granted {
            self.permitted.hold(inode, session, now);
        }
        is_granted
    }

    /// The sessions that hold any lease on an inode.
    pub fn holders(&self, inode: InodeId) -> Vec<SessionId> {
        let mut all = self.whole_holders(inode);
        for (one, _) in self.permitted.of(inode) {
            if !all.contains(&one) {
                all.push(one);
            }
        }
        all
    }

    /// Ends the read leases of both kinds that `ends` selects by their session and last grant.
    pub(super) fn release(&mut self, inode: InodeId, ends: impl Fn(SessionId, Duration) -> bool) {
        self.readers.release(inode, &ends);
        self.permitted.release(inode, &ends);
    }

    /// Marks and returns the directories whose permissions a change may alter.
    pub(super) fn begin_alterations(&mut self, affected: &[AffectedInode]) -> Vec<InodeId> {
        let altered = affected
            .iter()
            .filter(|one| one.directory && !one.only_names);
        let altered = Vec::from_iter(altered.map(|one| one.inode));
        for inode in &altered {
            self.shard(*inode).entry(*inode).or_default().alterations += 1;
        }
        altered
    }

    /// Removes those marks, and ends the recalled leases.
    pub(super) fn end_alterations(&mut self, begun: &Begun) {
        for inode in &begun.altered {
            self.edit(*inode, |held| held.alterations -= 1);
            self.permitted.release(*inode, |holder, _| {
                let mut recalls = begun.recalls.iter();
                recalls.any(|(one, recall)| (*one, recall.inode) == (holder, *inode))
            });
        }
    }
}
