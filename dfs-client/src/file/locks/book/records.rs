//! Copies a file's locks into the journal, and back.

use super::Book;
use crate::record::Fact;
use dfs_proto::session::{
    LockKind, LockWish,
    locks::{self, Span},
};

impl Book {
    /// Records an owner's locks as `edit` would leave them. New records precede the removal of old
    /// ones, so a crash in between loses no lock.
    pub(in crate::file::locks) fn record(&mut self, owner: u64, edit: impl FnOnce(&mut Vec<Span>)) {
        let entry = self.owners.get_mut(&owner).filter(|entry| !entry.leaving);
        let (Some((journal, session)), Some(entry)) = (&self.journal, entry) else {
            return;
        };
        let mut spans = entry.spans.clone();
        edit(&mut spans);
        let handles = entry
            .handles
            .iter()
            .map(|&handle| Fact::Locker { owner, handle });
        let ranges = spans.iter().map(|&Span { range, kind, pid }| {
            Fact::Lock(
                *session,
                LockWish {
                    owner,
                    range,
                    kind,
                    pid,
                },
            )
        });
        let facts: Vec<Fact> = handles.chain(ranges).collect();
        let is_same = |(new, (old, _)): &(&Fact, &(Fact, _))| *new == old;
        let head = facts.iter().zip(&entry.records).take_while(is_same).count();
        let rest = facts[head..]
            .iter()
            .rev()
            .zip(entry.records[head..].iter().rev());
        let tail = rest.take_while(is_same).count();
        let new = facts[head..facts.len() - tail]
            .iter()
            .map(|fact| (*fact, journal.write(*fact)));
        let (new, old): (Vec<_>, _) = (new.collect(), head..entry.records.len() - tail);
        entry.records.splice(old, new);
    }

    /// Records the downgrade that `wish` may be, before other clients can rely on it.
    pub(in crate::file::locks) fn record_downgrade(&mut self, wish: &LockWish) {
        if wish.kind == LockKind::Exclusive {
            return;
        }
        self.record(wish.owner, |spans| {
            let held = spans.iter().map(|span| span.range.overlap(wish.range));
            for range in held.filter(|range| !range.is_empty()).collect::<Vec<_>>() {
                locks::lock(spans, &LockWish { range, ..*wish });
            }
        });
    }

    pub(in crate::file::locks) fn inherit(&mut self, facts: &[Fact]) {
        for fact in facts {
            if let Fact::Lock(_, wish) = fact {
                let entry = self.owners.entry(wish.owner).or_default();
                entry.holds = true;
                locks::lock(&mut entry.spans, wish);
            } else if let Fact::Locker { owner, handle } = *fact {
                self.owners.entry(owner).or_default().handles.insert(handle);
                self.maybe_closed.insert(handle);
            }
        }
        let owners: Vec<u64> = self.owners.keys().copied().collect();
        owners.into_iter().for_each(|owner| self.tidy(owner));
    }
}
