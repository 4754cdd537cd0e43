//! The subscriptions of mounts with watchers, and the changed inodes that each has yet to examine. Pure.
//!
//! A change only adds its inodes to a set. Every irregularity ends the subscription, and the next one
//! finds the missed changes by their times.

use dfs_proto::{
    id::{InodeId, SessionId},
    session::{WATCHED_MAX, Watch},
    time::Timestamp,
    view::Cookie,
};
use std::collections::{BTreeMap, BTreeSet};

/// The most changed inodes that wait for one mount.
const CHANGED_MAX: usize = 1 << 18;

/// A change's time can be so much older than its log entry: writes wait for their flush.
const DELAY_MAX_NS: i128 = 5_000_000_000;

/// The search of a watched inode and its entries for earlier changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Search {
    pub(crate) since: Timestamp,
    pub(crate) after: Cookie,
    /// The watch is older than its subscription, so changes further below may have been missed.
    pub(crate) has_gap: bool,
}

/// The work for one reply.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    pub(crate) watched: BTreeSet<InodeId>,
    pub(crate) changed: BTreeSet<InodeId>,
    pub(crate) searches: BTreeMap<InodeId, Search>,
}

#[derive(Debug)]
struct Subscription {
    /// Distinguishes it from the session's other subscriptions.
    id: u64,
    /// The number of the next request; `None` during one.
    expected: Option<u64>,
    since: Timestamp,
    pending: Pending,
}

/// All subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    all: BTreeMap<SessionId, Subscription>,
    begun: u64,
}

impl Watchers {
    /// Records inodes that `author` has changed.
    pub(crate) fn note<I: IntoIterator<Item = InodeId>>(
        &mut self,
        author: SessionId,
        inodes: impl Fn() -> I,
    ) {
        self.all.retain(|session, one| {
            if *session != author {
                one.pending.changed.extend(inodes());
            }
            one.pending.changed.len() <= CHANGED_MAX
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn retain(&mut self, is_open: impl Fn(SessionId) -> bool) {
        self.all.retain(|session, _| is_open(*session));
    }

    /// Applies a request, and takes the work for its reply. The caller must [finish](Watchers::finish) it.
    pub(crate) fn take(&mut self, session: SessionId, request: &Watch) -> Option<(u64, Pending)> {
        if request.number == 0 {
            // A mount's new process does not know how far its predecessor came.
            let earlier = self.all.get(&session).map(|one| one.since);
            let since = request.since.min(earlier.unwrap_or(request.since));
            self.begun += 1;
            self.all.insert(
                session,
                Subscription {
                    id: self.begun,
                    expected: Some(0),
                    since,
                    pending: Pending::default(),
                },
            );
        }
        let one = self.all.get_mut(&session)?;
        one.expected.take_if(|number| *number == request.number)?;
        let mut pending = std::mem::take(&mut one.pending);
        let watched = &mut pending.watched;
        for inode in &request.removed {
            watched.remove(inode);
            pending.searches.remove(inode);
        }
        let before_gap = Timestamp::from_nanos(one.since.as_nanos().max(0) - DELAY_MAX_NS);
        let search = Search {
            since: request.added_since.unwrap_or(before_gap),
            after: 0,
            has_gap: request.added_since.is_none(),
        };
        for inode in request.added.iter().take(WATCHED_MAX - watched.len()) {
            watched.insert(*inode);
            pending.searches.insert(*inode, search);
        }
        if pending.searches.is_empty() {
            one.since = request.since;
        }
        Some((one.id, pending))
    }

    /// Returns the unfinished work of a request.
    pub(crate) fn finish(
        &mut self,
        session: SessionId,
        request: &Watch,
        (id, mut rest): (u64, Pending),
    ) {
        let Some(one) = self.all.get_mut(&session).filter(|one| one.id == id) else {
            return;
        };
        rest.changed.extend(&one.pending.changed);
        (one.pending, one.expected) = (rest, Some(request.number + 1));
        if one.pending.watched.is_empty() && !request.removed.is_empty() {
            self.all.remove(&session);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: SessionId = SessionId(1);
    const OTHER: SessionId = SessionId(2);

    fn request(number: u64, seconds: i64) -> Watch {
        let (since, root) = (Timestamp { seconds, nanos: 0 }, InodeId::ROOT);
        Watch {
            number,
            since,
            added: vec![root],
            added_since: None,
            removed: vec![],
            root,
        }
    }

    #[test]
    fn a_change_waits_for_the_next_request_or_ends_the_subscription() {
        let mut all = Watchers::default();
        let work = all.take(OWN, &request(0, 100)).expect("begins");
        all.note(OTHER, || [InodeId(7)]);
        all.note(OWN, || [InodeId(8)]);
        all.finish(OWN, &request(0, 100), work);
        let work = all.take(OWN, &request(1, 100)).expect("continues");
        assert_eq!(work.1.changed, [InodeId(7)].into());
        all.finish(OWN, &request(1, 100), work);
        assert!(
            all.take(OWN, &request(1, 100)).is_none(),
            "a reply was lost"
        );
        let work = all.take(OWN, &request(0, 200)).expect("begins again");
        assert_eq!(work.1.searches[&InodeId::ROOT].since.seconds, 95);
        all.finish(OWN, &request(0, 200), work);
        all.note(OTHER, || (0..=CHANGED_MAX as u64).map(InodeId));
        assert!(all.take(OWN, &request(1, 200)).is_none(), "the set is full");
    }
}
