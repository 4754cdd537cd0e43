//! Checks a limited client's batch before any of its changes is applied.
//!
//! The rules must therefore hold whatever the earlier changes do. A batch stays within one quota for
//! each change, and a squashed client's batch involves neither root's user nor its group.

use super::bounds::Bounds;
use dfs_proto::{
    change::{Change, CommitBytes, Make, Ticket},
    error::FsError,
    id::InodeId,
    session::batch::{Deferred, LEASED_IDS_MAX},
};
use std::collections::BTreeMap;

/// The bytes by which batches may exceed a quota: two windows, acknowledged before it was lowered.
const EXCESS_BYTES: u64 = 16 << 20;

type Quota = Option<InodeId>;

struct Check<'a> {
    bounds: Bounds<'a>,
    /// The quota of each admitted inode, including those that the batch creates.
    admitted: BTreeMap<InodeId, Quota>,
    /// The inodes and bytes that the batch adds to each quota, at most.
    growth: BTreeMap<Quota, (u64, u64)>,
}

impl Bounds<'_> {
    /// Translates a batch, or rejects it. A retry needs no changes to get its cached reply (N2).
    pub(super) fn admit_batch(
        self,
        ticket: Ticket,
        changes: &mut Vec<Deferred>,
    ) -> Result<(), FsError> {
        self.check_writable()?;
        let mut check = Check {
            bounds: self,
            admitted: BTreeMap::new(),
            growth: BTreeMap::new(),
        };
        let admitted = changes.iter_mut().try_for_each(|one| check.change(one));
        let admitted = admitted.and_then(|()| check.quotas());
        if admitted.is_err() && self.leader.reader.has_answered(ticket)? {
            changes.clear();
            return Ok(());
        }
        admitted
    }
}

impl Check<'_> {
    fn change(&mut self, deferred: &mut Deferred) -> Result<(), FsError> {
        match &mut deferred.change {
            Change::Make {
                parent,
                what,
                caller,
                ..
            } => {
                let bytes = match what {
                    Make::File { .. } | Make::Directory => 0,
                    Make::Symlink(target) => target.len() as u64,
                    _ => return Err(FsError::NotPermitted),
                };
                self.owners([caller.uid, caller.gid])?;
                let quota = self.inode(parent)?;
                // The applier refuses the whole batch unless this id is new.
                self.admitted.extend(deferred.inode.map(|new| (new, quota)));
                self.grow(quota, 1, bytes);
            }
            Change::Link {
                inode: from,
                parent: to,
                ..
            }
            | Change::Rename {
                parent: from,
                new_parent: to,
                ..
            } => {
                if self.inode(from)? != self.inode(to)? {
                    return Err(FsError::CrossesQuota);
                }
            }
            Change::Unlink { parent, .. }
            | Change::Rmdir { parent, .. }
            | Change::Remove { parent, .. } => _ = self.inode(parent)?,
            Change::SetAttr { inode, set } => {
                self.inode(inode)?;
                self.owners(set.uid.into_iter().chain(set.gid))?;
            }
            Change::Commit { files, .. } => {
                for file in files {
                    let bytes = match &file.bytes {
                        CommitBytes::Inline { offset, bytes, .. } => {
                            u64::from(*offset) + bytes.len() as u64
                        }
                        CommitBytes::Extents { extents, .. } => {
                            extents.iter().map(|one| u64::from(one.len)).sum()
                        }
                    };
                    let quota = self.inode(&mut file.inode)?;
                    self.grow(quota, 0, bytes);
                }
            }
            _ => return Err(FsError::NotPermitted),
        }
        Ok(())
    }

    fn inode(&mut self, inode: &mut InodeId) -> Result<Quota, FsError> {
        self.bounds.inward(inode);
        if let Some(quota) = self.admitted.get(inode) {
            return Ok(*quota);
        }
        let row = self.bounds.row(*inode)?;
        self.owners([row.uid, row.gid])?;
        self.admitted.insert(*inode, row.quota);
        Ok(row.quota)
    }

    fn owners(&self, ids: impl IntoIterator<Item = u32>) -> Result<(), FsError> {
        match self.bounds.rights.squash && ids.into_iter().any(|id| id == 0) {
            true => Err(FsError::NotPermitted),
            false => Ok(()),
        }
    }

    fn grow(&mut self, quota: Quota, inodes: u64, bytes: u64) {
        let growth = self.growth.entry(quota).or_default();
        *growth = (growth.0 + inodes, growth.1 + bytes);
    }

    /// The applier trusts a batch to respect quotas (W5). This check stops a client that does not.
    fn quotas(&self) -> Result<(), FsError> {
        for (quota, &(inodes, bytes)) in &self.growth {
            let Some(quota) = quota else { continue };
            for (directory, row) in self.bounds.leader.reader.quotas_of(*quota)? {
                let exceeded = |limit: Option<u64>, used: u64, more, excess| {
                    limit.filter(|limit| more > 0 && used + more > limit.saturating_add(excess))
                };
                if let Some(limit) = exceeded(
                    row.limits.inodes,
                    row.counted.inodes,
                    inodes,
                    LEASED_IDS_MAX,
                ) {
                    return Err(FsError::QuotaOfInodes { directory, limit });
                }
                if let Some(limit) =
                    exceeded(row.limits.bytes, row.counted.bytes, bytes, EXCESS_BYTES)
                {
                    return Err(FsError::QuotaOfBytes { directory, limit });
                }
            }
        }
        Ok(())
    }
}
