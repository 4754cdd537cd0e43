//! The holders of read leases, in bounded memory. Pure.
//!
//! The files of a tree have neighbouring ids. One record therefore covers a session's leases on a
//! *run* of 64 ids, which expire together. A lease that ends late only costs a needless recall.

use dfs_proto::{
    id::{InodeId, SessionId},
    timing::LEASE_RECALLED_FOR,
};
use std::{collections::HashMap, time::Duration};

/// The number of shards; each sweep covers one.
pub(super) const SHARDS: usize = 64;
/// Soft limit of records; beyond it, queries of sessions with many leases get no more. A record takes
/// 32 to 100 bytes.
pub(super) const RECORDS_MAX: usize = 1_000_000;
/// Hard limit of records, for the queries of all sessions.
const ALL_RECORDS_MAX: usize = 2 * RECORDS_MAX;
/// Records per session that are exempt from the soft limit, so that a full scan cannot starve other
/// sessions.
const FEW: usize = RECORDS_MAX / 64;

#[derive(Debug)]
struct Record {
    session: SessionId,
    /// One bit for each id of the run.
    inodes: u64,
    /// The last grant on any of them.
    granted: Duration,
}

impl Record {
    fn is_over(&self, now: Duration) -> bool {
        now > self.granted + LEASE_RECALLED_FOR
    }
}

/// The read leases of all sessions.
#[derive(Debug)]
pub(super) struct Holders {
    shards: Vec<HashMap<u64, Vec<Record>>>,
    /// The number of records of each session, and of all.
    shares: HashMap<SessionId, usize>,
    records: usize,
    /// The number of inodes with a holder.
    inodes: usize,
}

/// Returns the shard of an inode.
pub(super) fn shard_of(inode: InodeId) -> usize {
    usize::try_from(locate(inode).0 % SHARDS as u64).expect("small")
}

/// Returns an inode's run, and its bit there.
fn locate(inode: InodeId) -> (u64, u64) {
    (inode.0 / 64, 1 << (inode.0 % 64))
}

fn count(run: &[Record]) -> usize {
    run.iter().fold(0, |all, one| all | one.inodes).count_ones() as usize
}

impl Holders {
    pub(super) fn new() -> Holders {
        Holders {
            shards: (0..SHARDS).map(|_| HashMap::new()).collect(),
            shares: HashMap::new(),
            records: 0,
            inodes: 0,
        }
    }

    pub(super) fn inodes(&self) -> usize {
        self.inodes
    }

    pub(super) fn has_room(&self, session: SessionId) -> bool {
        let has_few = || self.shares.get(&session).is_none_or(|share| *share <= FEW);
        self.records < RECORDS_MAX || self.records < ALL_RECORDS_MAX && has_few()
    }

    /// Returns each holder of an inode, with the time of its last grant or a later one.
    pub(super) fn of(&self, inode: InodeId) -> impl Iterator<Item = (SessionId, Duration)> {
        let (run, bit) = locate(inode);
        let records = self.shards[shard_of(inode)].get(&run).into_iter().flatten();
        records
            .filter(move |one| one.inodes & bit != 0)
            .map(|one| (one.session, one.granted))
    }

    /// Returns the other inodes of this one's run on which the session has a lease.
    pub(super) fn beside(
        &self,
        inode: InodeId,
        session: SessionId,
    ) -> impl Iterator<Item = InodeId> {
        let first = locate(inode).0 * 64;
        let is_held = move |other: &InodeId| {
            *other != inode && self.of(*other).any(|(one, _)| one == session)
        };
        (first..=first + 63).map(InodeId).filter(is_held)
    }

    pub(super) fn hold(&mut self, inode: InodeId, session: SessionId, now: Duration) {
        let (run, bit) = locate(inode);
        // Most runs have one holder, and a first push would allocate for four.
        let run = self.shards[shard_of(inode)]
            .entry(run)
            .or_insert_with(|| Vec::with_capacity(1));
        self.inodes += usize::from(run.iter().all(|one| one.inodes & bit == 0));
        match run.iter_mut().find(|one| one.session == session) {
            Some(own) => (own.inodes, own.granted) = (own.inodes | bit, own.granted.max(now)),
            None => {
                run.push(Record {
                    session,
                    inodes: bit,
                    granted: now,
                });
                *self.shares.entry(session).or_default() += 1;
                self.records += 1;
            }
        }
    }

    /// Ends the leases on an inode that `ends` selects by their session and last grant.
    pub(super) fn release(&mut self, inode: InodeId, ends: impl Fn(SessionId, Duration) -> bool) {
        let (run, bit) = locate(inode);
        if let Some(run) = self.shards[shard_of(inode)].get_mut(&run) {
            let before = count(run);
            for record in run.iter_mut().filter(|one| ends(one.session, one.granted)) {
                record.inodes &= !bit;
            }
            self.inodes -= before - count(run);
        }
    }

    /// Returns the sessions that have records.
    pub(super) fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.shares.keys().copied()
    }

    /// Drops a shard's empty and expired records, and those of ended sessions.
    pub(super) fn sweep(
        &mut self,
        shard: usize,
        now: Duration,
        is_open: impl Fn(SessionId) -> bool,
    ) {
        self.shards[shard].retain(|_, run| {
            let before = count(run);
            let is_gone =
                |one: &mut Record| one.inodes == 0 || one.is_over(now) || !is_open(one.session);
            for gone in run.extract_if(.., is_gone) {
                self.shares
                    .entry(gone.session)
                    .and_modify(|share| *share -= 1);
                self.records -= 1;
            }
            self.inodes -= before - count(run);
            !run.is_empty()
        });
        self.shares.retain(|_, share| *share > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fifty_scanners_share_a_record_among_64_files_and_release_single_ones() {
        let mut holders = Holders::new();
        for session in (1..=50).map(SessionId) {
            (0..6400).for_each(|inode| holders.hold(InodeId(inode), session, Duration::ZERO));
        }
        assert_eq!((holders.records, holders.inodes), (5000, 6400));
        holders.release(InodeId(70), |session, _| session != SessionId(3));
        holders.release(InodeId(71), |_, _| true);
        let counts = [69, 70, 71].map(|inode| holders.of(InodeId(inode)).count());
        assert_eq!((counts, holders.inodes), ([50, 1, 0], 6399));
        (0..SHARDS)
            .for_each(|shard| holders.sweep(shard, Duration::ZERO, |one| one == SessionId(1)));
        assert_eq!(
            (holders.records, holders.inodes, holders.shares.len()),
            (100, 6398, 1)
        );
    }
}
