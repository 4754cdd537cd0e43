//! Decides whether a lock request can be granted, must wait or would deadlock.
//!
//! The decision is a pure function of the held locks and the wait queues. An owner waits for
//! holders of conflicting locks. To prevent starvation, it also waits for earlier conflicting
//! waiters.
//!
//! A cycle through holders alone is a deadlock, reported to the owner that closes it. Queue order
//! is waived where it would close a cycle: the earlier waiter already waits for the later one,
//! directly or transitively.

use super::lock_queues::{Place, WaitQueues};
use dfs_meta::locks::in_the_way;
use dfs_proto::{
    error::FsError,
    id::InodeId,
    session::{LockHeld, LockKind, LockOwner, LockWish, locks::conflict},
};
use std::collections::{HashMap, HashSet};

/// Maximum owners visited in one search. A longer cycle goes undetected.
const SEARCH_MAX: usize = 4096;

/// Returns all locks held on an inode.
pub(super) type Held<'a> = dyn Fn(InodeId) -> Result<Vec<LockHeld>, FsError> + 'a;

/// The decision on a lock request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// The lock can be granted.
    Free,
    /// The owner must wait.
    Blocked,
    /// Waiting would never end.
    Deadlock,
}

/// Decides the request of `owner` on `inode`, at `place` in the wait queue or else at its tail.
pub(super) fn judge(
    wait_queues: &WaitQueues,
    held: &Held<'_>,
    inode: InodeId,
    owner: LockOwner,
    wish: &LockWish,
    place: Option<Place>,
) -> Result<Verdict, FsError> {
    let graph = Graph { wait_queues, held };
    let holders = graph.holders(inode, owner, wish)?;
    if !holders.is_empty() {
        return Ok(match graph.reaches(&holders, owner, false)? {
            true => Verdict::Deadlock,
            false => Verdict::Blocked,
        });
    }
    for before in wait_queues.between(inode, None, place) {
        if before.comes_before(owner, wish) && !graph.reaches(&[before.owner], owner, true)? {
            return Ok(Verdict::Blocked);
        }
    }
    Ok(Verdict::Free)
}

/// The wait-for graph.
struct Graph<'a> {
    wait_queues: &'a WaitQueues,
    held: &'a Held<'a>,
}

impl Graph<'_> {
    /// The owners of locks that conflict with a request.
    fn holders(
        &self,
        inode: InodeId,
        owner: LockOwner,
        wish: &LockWish,
    ) -> Result<Vec<LockOwner>, FsError> {
        let held = (self.held)(inode)?;
        if in_the_way(&held, owner, wish).is_none() {
            return Ok(Vec::new());
        }
        let in_the_way = held.iter().filter(|other| {
            other.owner != owner && conflict((other.range, other.kind), (wish.range, wish.kind))
        });
        Ok(in_the_way.map(|other| other.owner).collect())
    }

    /// Whether any owner in `from` is `to` or transitively waits for it. Follows held locks and,
    /// with `order`, queue order too.
    fn reaches(&self, from: &[LockOwner], to: LockOwner, order: bool) -> Result<bool, FsError> {
        let mut seen: HashSet<LockOwner> = HashSet::new();
        // Equal requests share their edges. This holds the place up to which they were followed.
        let mut followed: HashMap<_, Place> = HashMap::new();
        let mut next = from.to_vec();
        while let Some(owner) = next.pop() {
            if owner == to {
                return Ok(true);
            }
            if !seen.insert(owner) || seen.len() > SEARCH_MAX {
                continue;
            }
            for (place, waiting) in self.wait_queues.of(owner) {
                let (inode, wish) = (waiting.inode, &waiting.wish);
                let request = (inode, wish.range, wish.kind == LockKind::Shared);
                let start = followed.get(&request).copied();
                followed.insert(request, start.map_or(place, |start| place.max(start)));
                if order {
                    let before = self.wait_queues.between(inode, start, Some(place));
                    let before = before.filter(|before| before.comes_before(owner, wish));
                    next.extend(before.map(|before| before.owner));
                }
                // The holders are visited first, because they lead out of a long queue.
                if start.is_none() {
                    next.extend(self.holders(inode, owner, wish)?);
                }
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use LockKind::{Exclusive, Shared};
    use dfs_proto::{extent::FileRange, id::SessionId};

    /// Held locks: inode, owner, start, end, kind.
    type Locks<'a> = &'a [(u64, u64, u64, u64, LockKind)];

    fn owner(number: u64) -> LockOwner {
        LockOwner {
            session: SessionId(number),
            number,
        }
    }

    fn wish(owner: u64, start: u64, end: u64, kind: LockKind) -> LockWish {
        LockWish {
            owner,
            range: FileRange { start, end },
            kind,
            pid: 1,
        }
    }

    fn held(locks: Locks<'_>) -> impl Fn(InodeId) -> Result<Vec<LockHeld>, FsError> + '_ {
        move |inode| {
            let of = locks.iter().filter(|(of, ..)| *of == inode.0);
            let lock = |&(_, number, start, end, kind): &(u64, u64, u64, u64, LockKind)| LockHeld {
                owner: owner(number),
                range: FileRange { start, end },
                kind,
                pid: 1,
            };
            Ok(of.map(lock).collect())
        }
    }

    fn judged(wait_queues: &WaitQueues, locks: Locks<'_>, inode: u64, wish: LockWish) -> Verdict {
        let (inode, owner) = (InodeId(inode), owner(wish.owner));
        let place = wait_queues.place_of(inode, owner, &wish);
        judge(wait_queues, &held(locks), inode, owner, &wish, place).expect("no damage")
    }

    fn join(wait_queues: &mut WaitQueues, inode: u64, wish: LockWish) {
        let joined = wait_queues.join(InodeId(inode), owner(wish.owner), wish);
        joined.expect("the queue has space");
    }

    #[test]
    fn only_overlapping_locks_of_other_owners_conflict() {
        let wait_queues = WaitQueues::default();
        let locks = [(1, 1, 0, 10, Shared), (1, 2, 20, 30, Exclusive)];
        let verdict = |w| judged(&wait_queues, &locks, 1, w);
        assert_eq!(verdict(wish(3, 0, 20, Shared)), Verdict::Free);
        assert_eq!(verdict(wish(3, 0, 20, Exclusive)), Verdict::Blocked);
        assert_eq!(verdict(wish(1, 0, 20, Exclusive)), Verdict::Free);
        assert_eq!(verdict(wish(3, 29, 30, Shared)), Verdict::Blocked);
        assert_eq!(verdict(wish(2, 0, 30, Shared)), Verdict::Free);
    }

    #[test]
    fn the_request_that_closes_a_cycle_gets_a_deadlock() {
        let mut wait_queues = WaitQueues::default();
        let locks = [
            (1, 1, 0, 10, Exclusive),
            (2, 2, 0, 10, Exclusive),
            (3, 3, 0, 10, Exclusive),
        ];
        let wants = |owner| wish(owner, 0, 10, Exclusive);
        for (waiter, inode) in [(1, 2), (2, 3)] {
            join(&mut wait_queues, inode, wants(waiter));
            assert_eq!(
                judged(&wait_queues, &locks, inode, wants(waiter)),
                Verdict::Blocked
            );
        }
        assert_eq!(judged(&wait_queues, &locks, 1, wants(3)), Verdict::Deadlock);
        assert_eq!(judged(&wait_queues, &locks, 1, wants(4)), Verdict::Blocked);
        // The cycle breaks when one owner stops waiting.
        wait_queues.served(InodeId(3), owner(2), &wants(2));
        assert_eq!(judged(&wait_queues, &locks, 1, wants(3)), Verdict::Blocked);
    }

    #[test]
    fn two_upgrades_of_a_shared_lock_deadlock() {
        let mut wait_queues = WaitQueues::default();
        let locks = [(1, 1, 0, 10, Shared), (1, 2, 0, 10, Shared)];
        join(&mut wait_queues, 1, wish(1, 0, 10, Exclusive));
        let first = judged(&wait_queues, &locks, 1, wish(1, 0, 10, Exclusive));
        assert_eq!(first, Verdict::Blocked);
        let second = judged(&wait_queues, &locks, 1, wish(2, 0, 10, Exclusive));
        assert_eq!(second, Verdict::Deadlock);
    }

    #[test]
    fn a_search_through_a_long_queue_reads_its_locks_once() {
        let mut wait_queues = WaitQueues::default();
        // Owner 2 waits on inode 1 for owner 1, which is the last of a queue on inode 2.
        let locks = [(1, 1, 0, 10, Shared), (2, 3, 0, 10, Exclusive)];
        join(&mut wait_queues, 1, wish(2, 0, 10, Exclusive));
        for waiter in (10..2010).chain([1]) {
            join(&mut wait_queues, 2, wish(waiter, 0, 10, Exclusive));
        }
        let (reads, reader) = (std::cell::Cell::new(0), wish(4, 0, 10, Shared));
        let counted = |inode| {
            reads.set(reads.get() + 1);
            held(&locks)(inode)
        };
        let verdict = judge(&wait_queues, &counted, InodeId(1), owner(4), &reader, None);
        assert_eq!((verdict, reads.get()), (Ok(Verdict::Blocked), 3));
        let ahead = wish(500, 0, 10, Shared);
        assert_eq!(judged(&wait_queues, &locks, 1, ahead), Verdict::Free);
    }

    #[test]
    fn readers_do_not_pass_a_writer_that_waits() {
        let mut wait_queues = WaitQueues::default();
        let locks = [(1, 1, 0, 10, Shared)];
        join(&mut wait_queues, 1, wish(2, 0, 10, Exclusive));
        let verdict = |w| judged(&wait_queues, &locks, 1, w);
        assert_eq!(verdict(wish(3, 0, 10, Shared)), Verdict::Blocked);
        assert_eq!(verdict(wish(3, 10, 20, Shared)), Verdict::Free);
        assert_eq!(
            judged(&wait_queues, &[], 1, wish(2, 0, 10, Exclusive)),
            Verdict::Free
        );
        // The owner that blocks the writer overtakes it; otherwise neither could proceed.
        assert_eq!(verdict(wish(1, 5, 20, Shared)), Verdict::Free);
        assert_eq!(verdict(wish(1, 0, 10, Exclusive)), Verdict::Free);
    }

    #[test]
    fn an_owner_overtakes_waiters_that_it_blocks_transitively() {
        let mut wait_queues = WaitQueues::default();
        // Owner 2 waits on inode 1 for owner 3, which waits on inode 2 for owner 1.
        let locks = [(1, 3, 0, 10, Shared), (2, 1, 0, 10, Exclusive)];
        join(&mut wait_queues, 1, wish(2, 0, 10, Exclusive));
        join(&mut wait_queues, 2, wish(3, 0, 10, Exclusive));
        assert_eq!(
            judged(&wait_queues, &locks, 1, wish(1, 0, 10, Shared)),
            Verdict::Free
        );
        assert_eq!(
            judged(&wait_queues, &locks, 1, wish(4, 0, 10, Shared)),
            Verdict::Blocked
        );
        // The path may include queue order: owner 5 is queued behind owner 2 on inode 1.
        join(&mut wait_queues, 1, wish(5, 0, 10, Shared));
        join(&mut wait_queues, 3, wish(6, 0, 10, Exclusive));
        let locks = [&locks[..], &[(3, 5, 0, 10, Shared)]].concat();
        assert_eq!(
            judged(&wait_queues, &locks, 3, wish(1, 0, 10, Shared)),
            Verdict::Free
        );
    }
}
