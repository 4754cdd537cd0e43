//! Checks a limited client's batch before any of its changes is applied.
//!
//! The rules must therefore hold whatever the earlier changes do. A batch stays within one quota for
//! each change, and a squashed client's batch involves neither root's user nor its group.

use super::bounds::{Bounds, Need};
use dfs_meta::{
    quota::account,
    tables::{
        rows::{OutboxRow, QuotaRow},
        txn::Rows,
    },
};
use dfs_proto::{
    change::{Change, CommitBytes, Make, Ticket},
    error::FsError,
    id::{InodeId, SessionId},
    session::{
        batch::{Deferred, LEASED_IDS_MAX},
        late::{Late, Step},
        redo::Redo,
    },
};
use std::collections::BTreeMap;

/// The bytes by which batches may exceed a quota: two windows, acknowledged before it was lowered.
const EXCESS_BYTES: u64 = 16 << 20;

/// The factor by which late changes may exceed those bounds. They include all dirty data.
const LATE_EXCESS: u64 = 16;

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
        let mut check = Check::of(self);
        let admitted = changes.iter_mut().try_for_each(|one| check.change(one));
        let admitted = admitted.and_then(|()| check.quotas(1));
        if admitted.is_err() && self.leader.reader.has_answered(ticket)? {
            changes.clear();
            return Ok(());
        }
        admitted
    }

    /// Refuses a redo block for files beyond their quota. Its commits can exceed one by that block at most.
    pub(super) fn admit_span(self, files: &[InodeId]) -> Result<(), FsError> {
        let mut check = Check::of(self);
        for file in files {
            check.grow(self.row(*file)?.quota, 0, 1);
        }
        check.quotas(1)
    }

    /// Translates late changes. Those that the client may no longer make are set aside.
    pub(super) fn admit_late(self, session: SessionId, late: &mut Late) -> Result<(), FsError> {
        self.check_writable()?;
        self.check_origin(session, late.origin)?;
        (late.below, late.squash) = (self.rights.below, self.rights.squash);
        // The top of a mount takes its conflicts, even if root owns it.
        if self.admit(&mut late.home, Need::Search).is_err() {
            late.home = self.root();
        }
        let delivered = late.steps.len()
            - dfs_meta::late::undelivered(&self.leader.reader.view_tables(), late)?.len();
        let mut check = Check::of(self);
        for (at, step) in late.steps.iter_mut().enumerate() {
            step.is_void |= at < delivered || check.step(step).is_err();
        }

        late.places
            .iter_mut()
            .for_each(|(_, place)| self.inward(&mut place.parent));
        if delivered < late.steps.len() {
            check.grow(self.row(late.home)?.quota, 1, 1);
        }
        check.quotas(LATE_EXCESS)
    }

    /// Refuses the outbox of another identity, unless that one is revoked, as when a machine joins again (T3).
    pub(super) fn check_origin(self, session: SessionId, origin: SessionId) -> Result<(), FsError> {
        let owners = &self.leader.trust.owners;
        let ended = self
            .leader
            .reader
            .view_tables()
            .row::<OutboxRow>(origin)?
            .and_then(|row| row.ended?.1);
        match owners.of_session(origin).or(ended) {
            Some(owner)
                if Some(owner) != owners.of_session(session)
                    && !self.leader.member.is_revoked(owner) =>
            {
                Err(FsError::Denied(
                    "the changes belong to another identity".to_owned(),
                ))
            }
            _ => Ok(()),
        }
    }
}

impl Check<'_> {
    fn of(bounds: Bounds<'_>) -> Check<'_> {
        Check {
            bounds,
            admitted: BTreeMap::new(),
            growth: BTreeMap::new(),
        }
    }

    fn step(&mut self, step: &mut Step) -> Result<(), FsError> {
        let bounds = self.bounds;
        bounds.inward(&mut step.subject);
        step.found
            .iter_mut()
            .for_each(|stamp| bounds.inward(&mut stamp.inode));
        // The applier skips a step that is delivered meanwhile, so its id proves nothing.
        if step
            .deferred
            .inode
            .is_some_and(|new| bounds.leader.reader.getattr(new).is_ok())
        {
            return Err(FsError::Exists);
        }
        let checked = self.change(&mut step.deferred);
        // A file of root may be writable, although its changes are never deferred.
        match (checked, &mut step.deferred.change) {
            (Err(_), commit @ Change::Commit { .. }) => bounds.admit_change(commit),
            (checked, _) => checked,
        }
    }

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
            Change::Outbox(_) | Change::Redo(Redo::Log(_)) => {}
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
    fn quotas(&self, factor: u64) -> Result<(), FsError> {
        let tables = self.bounds.leader.reader.view_tables();
        for (quota, &(inodes, bytes)) in &self.growth {
            // An open file outlasts the directory of its quota. A broken chain must not stop writes.
            for directory in account::chain(&tables, *quota).unwrap_or_default() {
                let found = tables.row::<QuotaRow>(directory)?;
                let Some(row) = found.filter(|row| !row.removed) else {
                    continue;
                };
                let exceeded = |limit: Option<u64>, used: u64, more, excess: u64| {
                    limit.filter(|limit| {
                        more > 0 && used + more > limit.saturating_add(excess * factor)
                    })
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
