//! Compares this member's history with the marks of masters, minions and mounts (M16). Pure.

use dfs_proto::{
    log::{Chapter, Mark},
    service::Holder,
};
use std::collections::BTreeMap;

/// Maximum marks that wait for a comparison.
const AHEAD_MAX: usize = 64;

/// The committed history, as far as one member knows it.
#[derive(Default)]
pub struct History {
    /// The epoch of the last recovery, or 0.
    pub(super) lineage: u64,
    /// The chapters in the tables.
    pub(super) chapters: Vec<Chapter>,
    /// The latest entry that this member has applied. After a restart it is ahead of the tables.
    own: Option<(u64, Chapter)>,
    /// The greatest later mark of each chapter.
    ahead: BTreeMap<Chapter, (Mark, Holder)>,
    fork: Option<Holder>,
    /// The latest recovery that this member predates, with its witness.
    pub recovery: Option<(u64, Holder)>,
}

impl History {
    pub(super) fn of(lineage: u64) -> History {
        History {
            lineage,
            ..History::default()
        }
    }

    /// Whether the log has chapters. It has none until all members of a group can apply them.
    pub fn has_begun(&self) -> bool {
        !self.chapters.is_empty()
    }

    /// Records a committed entry with commands, of the tables' last chapter.
    pub(super) fn advance(&mut self, index: u64) {
        self.own = self
            .own
            .max(self.chapters.last().map(|chapter| (index, *chapter)));
    }

    /// Continues from the mark that an earlier process has saved.
    pub fn resume(&mut self, saved: Mark) {
        if saved.lineage == self.lineage {
            self.own = self.own.max(Some((saved.index, saved.chapter)));
        }
    }

    /// This member's latest mark.
    pub fn mark(&self) -> Option<Mark> {
        self.own.map(|(index, chapter)| self.at(index, chapter))
    }

    fn at(&self, index: u64, chapter: Chapter) -> Mark {
        Mark {
            lineage: self.lineage,
            index,
            chapter,
        }
    }

    /// Whether a part of this history rules out a mark.
    fn rules_out(&self, theirs: &Mark) -> bool {
        let ended = self
            .chapters
            .windows(2)
            .map(|pair| self.at(pair[1].after, pair[0]));
        let last = self.chapters.last().map(|last| self.at(last.start, *last));
        ended
            .chain(last)
            .chain(self.mark())
            .any(|own| own.contradicts(theirs))
    }

    /// Whether a log that ends at `last` has a mark, or a recovery has overruled that mark.
    pub fn covers(&self, mark: &Mark, last: u64) -> bool {
        (mark.lineage, mark.index) <= (self.lineage, last) && !self.rules_out(mark)
    }

    /// Takes a genuine mark as evidence. `machine` names this member.
    pub fn compare(&mut self, mark: Mark, holder: Holder, machine: &str) {
        if mark.lineage
            > self
                .recovery
                .as_ref()
                .map_or(self.lineage, |(known, _)| *known)
        {
            self.recovery = Some((mark.lineage, holder.clone()));
        }
        if mark.lineage != self.lineage {
            return;
        }
        if self
            .ahead
            .get(&mark.chapter)
            .is_none_or(|(known, _)| *known < mark)
        {
            self.ahead.insert(mark.chapter, (mark, holder));
        }
        let latest = self
            .own
            .map(|(_, chapter)| chapter)
            .max(self.chapters.last().copied())
            .unwrap_or_default();
        for (mark, holder) in std::mem::take(&mut self.ahead).into_values() {
            match self.rules_out(&mark) {
                // The chapter after a rollback begins later. The clocks decide only the advice.
                true if mark.chapter.began <= latest.began => self.note_fork(holder),
                true => self.note_fork(Holder::Master(machine.to_owned())),
                false if Some(mark) > self.mark() && self.ahead.len() < AHEAD_MAX => {
                    self.ahead.insert(mark.chapter, (mark, holder));
                }
                false => {}
            }
        }
    }

    /// Records that two histories exist. A master is the more useful holder to name.
    pub fn note_fork(&mut self, holder: Holder) {
        if matches!(
            (&self.fork, &holder),
            (None, _) | (Some(Holder::Witness(_)), Holder::Master(_))
        ) {
            self.fork = Some(holder);
        }
    }

    /// If two histories exist: a holder of the one that the rollback has left behind.
    pub fn fork(&self) -> Option<&Holder> {
        self.fork.as_ref()
    }

    /// A holder of committed entries after `last`, or of a later lineage.
    pub fn ahead_of(&self, last: u64) -> Option<&Holder> {
        if let Some((_, holder)) = &self.recovery {
            return Some(holder);
        }
        let latest = self.ahead.values().max_by_key(|(mark, _)| mark);
        latest
            .filter(|(mark, _)| mark.index > last)
            .map(|(_, holder)| holder)
    }

    /// Whether a member whose log ends at `last` may lead.
    pub fn allows_leader(&self, last: u64) -> bool {
        self.fork.is_none() && self.ahead_of(last).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::time::Timestamp;

    /// The history of a log in which each digit is an entry of that leader. Greater leaders began later.
    fn history(log: &str) -> History {
        let mut history = History::default();
        for (leader, index) in log.bytes().zip(1..) {
            if history
                .chapters
                .last()
                .is_none_or(|last| last.process != u64::from(leader))
            {
                let began = Timestamp {
                    seconds: leader.into(),
                    nanos: 0,
                };
                history.chapters.push(Chapter {
                    start: index,
                    after: index - 1,
                    process: leader.into(),
                    began,
                });
            }
            history.advance(index);
        }
        history
    }

    fn master(name: &str) -> Holder {
        Holder::Master(name.to_owned())
    }

    #[test]
    fn m16_two_members_find_a_fork_unless_one_log_continues_the_other() {
        let original = "1112234";
        for image in 1..=original.len() {
            for since in ["", "5", "555555555", "567"] {
                for known in 1..=original.len() {
                    let (a, b) = (&original[..known], original[..image].to_owned() + since);
                    let (mut intact, mut restored) = (history(a), history(&b));
                    intact.compare(restored.mark().unwrap(), master("b"), "a");
                    restored.compare(intact.mark().unwrap(), master("a"), "b");
                    let named: Vec<_> = intact.fork().into_iter().chain(restored.fork()).collect();
                    assert_eq!(
                        named.is_empty(),
                        a.starts_with(&b) || b.starts_with(a),
                        "{a} {b}"
                    );
                    assert!(named.iter().all(|one| **one == master("a")), "{a} {b}");
                    assert_eq!(
                        restored.allows_leader(b.len() as u64),
                        b.starts_with(a),
                        "{a} {b}"
                    );
                }
            }
        }
    }

    #[test]
    fn an_image_with_an_uncommitted_tail_does_not_pass_for_the_original() {
        let mut restored = history("1113");
        restored.compare(history("11222").mark().unwrap(), master("a"), "b");
        assert_eq!(restored.fork(), Some(&master("a")));
    }

    #[test]
    fn a_recovery_overrules_the_marks_before_it() {
        let mut recovered = History {
            lineage: 9,
            ..history("12")
        };
        let earlier = history("1111").mark().unwrap();
        recovered.compare(earlier, master("a"), "b");
        assert!(recovered.covers(&earlier, 2) && recovered.allows_leader(2));
        let mut restored = history("1111");
        restored.compare(recovered.mark().unwrap(), master("b"), "a");
        assert!(!restored.allows_leader(4));
    }
}
