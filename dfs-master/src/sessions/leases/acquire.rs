//! The leases that take nothing from another session: those of an acquisition, and those on only the
//! permissions of a directory.
//!
//! A change of a directory's entries spares the holder of its permissions. For all other changes, and for
//! write leases, it counts as a reader (L1).

use super::{AffectedInode, Begun, Leases, NO_SESSION, ReadLease};
use dfs_proto::id::{InodeId, SessionId};
use std::{collections::BTreeSet, time::Duration};

impl Leases {
    /// Keeps acquisitions off an inode's write lease, until [`Leases::unpin`].
    pub(crate) fn pin(&mut self, inode: InodeId) {
        self.shard(inode).entry(inode).or_default().pins += 1;
    }

    pub(crate) fn unpin(&mut self, inode: InodeId) {
        self.edit(inode, |held| held.pins -= 1);
    }

    /// The sessions that have read leases, including ended ones until their sweep.
    pub(crate) fn sessions(&self) -> BTreeSet<SessionId> {
        self.readers
            .sessions()
            .chain(self.permitted.sessions())
            .collect()
    }

    /// Drops the leases of `ended` sessions on one inode.
    pub(crate) fn drop_ended(&mut self, inode: InodeId, ended: &BTreeSet<SessionId>) {
        if !ended.is_empty() {
            self.release(inode, |one, _| ended.contains(&one));
            self.edit(inode, |held| {
                _ = held.writer.take_if(|one| ended.contains(&one.session))
            });
        }
    }

    /// Ends the heat of a directory that only `session` has used from `since` on. The recalls of idle
    /// readers have caused that heat.
    pub(crate) fn cool(&mut self, session: SessionId, inode: InodeId, since: Duration) {
        self.edit(inode, |held| {
            if held.last_changer == Some(session) && held.contended < Some(since) {
                held.hot_until = Duration::ZERO;
            }
        });
    }

    /// Whether an inode is neither changing nor contended, and no other session writes it.
    pub(crate) fn is_calm(&self, session: SessionId, inode: InodeId, now: Duration) -> bool {
        let held = self.held(inode);
        self.is_quiet(inode, now) && held.is_none_or(|held| held.foreign_writer(session).is_none())
    }

    /// Whether an inode is neither changing nor contended.
    pub(crate) fn is_quiet(&self, inode: InodeId, now: Duration) -> bool {
        self.held(inode)
            .is_none_or(|held| held.changers.is_empty() && now >= held.hot_until)
    }

    /// Whether another session holds a read lease that was granted at `since` or later.
    pub(crate) fn is_read_since(
        &self,
        session: SessionId,
        inode: InodeId,
        since: Duration,
    ) -> bool {
        self.readers
            .of(inode)
            .chain(self.permitted.of(inode))
            .any(|(one, granted)| one != session && granted >= since)
    }

    /// The inodes near this one that `reader` has leased, and that no session writes or changes.
    pub(crate) fn idle_beside(
        &self,
        reader: SessionId,
        inode: InodeId,
        now: Duration,
    ) -> Vec<InodeId> {
        let beside = self.readers.beside(inode, reader);
        beside
            .filter(|other| self.is_calm(NO_SESSION, *other, now))
            .collect()
    }

    /// Ends a recalled read lease, unless it was granted again at `since` or later.
    pub(crate) fn evict(&mut self, reader: SessionId, inode: InodeId, since: Duration) {
        self.release(inode, |one, granted| one == reader && granted < since);
    }

    /// Whether `session` gets a read lease at once.
    pub(crate) fn try_grant(&mut self, session: SessionId, inode: InodeId, now: Duration) -> bool {
        self.grant(session, [inode], None, now) == ReadLease::Granted
    }

    /// Grants the write lease to the only reader of an inode, if no request but its own has pinned it.
    pub(crate) fn acquire(
        &mut self,
        session: SessionId,
        inode: InodeId,
        now: Duration,
    ) -> Option<u64> {
        let is_free = self.held(inode)?.pins == 1 && self.is_calm(session, inode, now);
        is_free.then(|| self.claim_or_keep(session, inode))?
    }
}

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
