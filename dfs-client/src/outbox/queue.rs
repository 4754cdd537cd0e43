//! The deferred changes of a session in order, with the bounds of the window and of a batch. Pure.

use super::entry::Entry;
use dfs_host::journal::{Journal, Recorded};
use dfs_proto::{id::InodeId, session::batch::BATCH_CHANGES_MAX, timing::WINDOW_AGE_MAX};
use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

/// The bounds of the window, beside its age. They limit both the loss in a crash and the wait of a recall.
const CHANGES_MAX: usize = 1024;
const BYTES_MAX: usize = 8 << 20;

/// A batch leaves once it has this age, is full or has these bytes. Each one wakes every daemon.
const BATCH_AGE: Duration = Duration::from_millis(10);
/// The age for redo commits alone. They are durable, so only a recall waits for them.
const REDO_AGE: Duration = Duration::from_millis(100);
const BATCH_BYTES: usize = BYTES_MAX / 4;

/// The unapplied changes, oldest first. They have consecutive numbers.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    entries: VecDeque<(Duration, Entry)>,
    bytes: usize,
    /// The number of the newest change.
    last: u64,
    /// The number of the newest change that no redo block has.
    last_volatile: u64,
    /// The newest unapplied change of each inode.
    by_inode: HashMap<InodeId, u64>,
    journal: Journal,
    /// The entries in the journal.
    records: VecDeque<[Recorded; 2]>,
}

impl Queue {
    /// Creates a queue whose first change follows number `last`.
    pub(super) fn after(last: u64, journal: Journal) -> Queue {
        Queue {
            journal,
            last,
            ..Queue::default()
        }
    }

    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn is_full(&self, now: Duration) -> bool {
        let is_old = self
            .volatile_since()
            .is_some_and(|since| since + WINDOW_AGE_MAX <= now);
        is_old || self.entries.len() >= CHANGES_MAX || self.bytes >= BYTES_MAX
    }

    /// Appends a change. Returns its number, and whether the next batch is now due earlier.
    pub(super) fn push(&mut self, mut entry: Entry, now: Duration) -> (u64, bool) {
        let due = self.due(0);
        self.last += 1;
        if entry.redone().is_none() {
            self.last_volatile = self.last;
        }
        self.bytes += entry.bytes();
        entry.step.number = self.last;
        self.records.push_back(entry.record(&self.journal));
        self.by_inode
            .extend(entry.step.inodes().map(|inode| (inode, self.last)));
        self.entries.push_back((now, entry));
        (self.last, self.due(0) != due)
    }

    /// Makes the changes after number `before` share one request.
    pub(crate) fn join_after(&mut self, before: u64) {
        let newest = self.entries.iter_mut().rev().map(|(_, entry)| entry);
        for entry in newest
            .skip(1)
            .take_while(|entry| entry.step.number > before)
        {
            entry.has_sequel = true;
        }
    }

    fn has_batch(&self) -> bool {
        self.entries.len() >= BATCH_CHANGES_MAX || self.bytes >= BATCH_BYTES
    }

    /// Returns the newest unapplied change, of all inodes or of the one that a request is `about`.
    pub(super) fn unapplied(&self, about: Option<InodeId>) -> Option<u64> {
        match about {
            Some(inode) => self.by_inode.get(&inode).copied(),
            None => (!self.entries.is_empty()).then_some(self.last),
        }
    }

    /// Returns the newest unapplied change that a power cut would lose.
    pub(crate) fn volatile(&self) -> Option<u64> {
        (self.last_volatile > self.applied()).then_some(self.last_volatile)
    }

    /// Returns the time at which the oldest such change was queued.
    fn volatile_since(&self) -> Option<Duration> {
        self.volatile()?;
        let oldest = self
            .entries
            .iter()
            .find(|(_, entry)| entry.redone().is_none());
        oldest.map(|(since, _)| *since)
    }

    /// Returns the time at which the next batch is due, if there are changes.
    pub(super) fn due(&self, awaited: u64) -> Option<Duration> {
        let (since, _) = self.entries.front()?;
        let is_urgent = self.has_batch() || awaited > self.applied();
        Some(match self.volatile_since() {
            _ if is_urgent => *since,
            Some(volatile) => (volatile + BATCH_AGE).min(*since + REDO_AGE),
            None => *since + REDO_AGE,
        })
    }

    pub(crate) fn applied(&self) -> u64 {
        self.last - self.entries.len() as u64
    }

    /// Returns the next batch and the number of its last change. Its content has a single policy.
    pub(super) fn batch(&self) -> (Vec<Entry>, u64) {
        let mut first_policy = None;
        // Two more changes report the synced blocks and the batch's number.
        let fitting = self
            .entries()
            .take(BATCH_CHANGES_MAX - 2)
            .take_while(|entry| {
                entry.segments.is_empty()
                    || *first_policy.get_or_insert(entry.policy) == entry.policy
            });
        let batch = Vec::from_iter(self.entries().take(Entry::count_whole(fitting)).cloned());
        let last = self.applied() + batch.len() as u64;
        (batch, last)
    }

    /// Removes the changes up to number `last`.
    pub(super) fn remove(&mut self, last: u64) {
        while self.applied() < last
            && let Some((_, entry)) = self.entries.pop_front()
        {
            self.bytes -= entry.bytes();
            self.records.pop_front();
        }
        self.by_inode.retain(|_, number| *number > last);
    }

    /// Returns the time at which the oldest change was queued.
    pub(crate) fn since(&self) -> Option<Duration> {
        self.entries.front().map(|(since, _)| *since)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().map(|(_, entry)| entry)
    }

    /// The changes that become late ones in an interruption.
    pub(crate) fn volatile_entries(&self) -> impl Iterator<Item = Entry> {
        self.entries()
            .filter(|entry| entry.redone().is_none())
            .cloned()
    }

    /// Takes a number above `floor` for a change that bypasses the empty queue.
    pub(crate) fn skip(&mut self, floor: u64) -> u64 {
        self.last = self.last.max(floor) + 1;
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::{
        block::Copies,
        change::Change,
        session::{
            late::Stamp,
            redo::{Record, Redo},
        },
        time::Timestamp,
    };

    const MS: Duration = Duration::from_millis(1);

    fn entry(content: Option<(usize, u32)>) -> Entry {
        let found = vec![Stamp::of_content(InodeId(7), None)];
        Entry {
            segments: Vec::from_iter(content.map(|(len, _)| (0, vec![0; len].into()))),
            policy: content.map(|(_, wanted)| Copies { wanted, least: 1 }),
            ..Entry::new(Change::Sync, Timestamp::EPOCH, InodeId(7), found)
        }
    }

    #[test]
    fn the_window_is_full_by_age_count_or_bytes() {
        let mut queue = Queue::after(10, Journal::default());
        queue.push(entry(None), MS);
        assert!(!queue.is_full(WINDOW_AGE_MAX) && queue.is_full(WINDOW_AGE_MAX + MS));
        let (last, is_due) = queue.push(entry(Some((BYTES_MAX, 1))), MS);
        assert!(queue.is_full(MS) && is_due && queue.due(0) == Some(MS));
        queue.remove(last);
        for _ in 0..CHANGES_MAX {
            assert!(!queue.is_full(MS));
            queue.push(entry(None), MS);
        }
        assert!(queue.is_full(MS));
    }

    #[test]
    fn redo_commits_wait_longer_and_hold_up_no_other_change() {
        let (mut queue, (inode, mtime)) = (Queue::default(), (InodeId(7), Timestamp::EPOCH));
        let change = Change::Redo(Redo::Log(Record {
            inode,
            mtime,
            extents: Vec::new(),
        }));
        queue.push(Entry::new(change, mtime, inode, Vec::new()), MS);
        assert_eq!(
            (queue.due(0), queue.volatile()),
            (Some(MS + REDO_AGE), None)
        );
        let later = MS + WINDOW_AGE_MAX;
        assert_eq!(queue.push(entry(None), later), (2, true));
        assert_eq!(
            (queue.due(0), queue.volatile()),
            (Some(later + BATCH_AGE), Some(2))
        );
        assert!(!queue.is_full(later) && queue.is_full(later + WINDOW_AGE_MAX));
    }

    #[test]
    fn no_batch_ends_amid_joined_changes() {
        let mut queue = Queue::after(0, Journal::default());
        for wanted in (0..300).map(|file| 1 + file / 200) {
            let before = queue.last();
            for content in [None, Some((1, wanted)), None] {
                queue.push(entry(content), MS);
            }
            queue.join_after(before);
        }
        while queue.unapplied(None).is_some() {
            let (batch, last) = queue.batch();
            assert!(!batch.is_empty() && last % 3 == 0, "{last}");
            queue.remove(last);
        }
    }

    #[test]
    fn a_batch_has_one_policy_and_is_due_at_once_if_awaited() {
        let (mut queue, file) = (Queue::after(10, Journal::default()), InodeId(7));
        for content in [None, Some((1, 2)), Some((1, 2)), Some((1, 3))] {
            queue.push(entry(content), MS);
        }
        assert_eq!(
            (queue.due(10), queue.due(11)),
            (Some(MS + BATCH_AGE), Some(MS))
        );
        assert_eq!(queue.batch().1, 13);
        queue.remove(13);
        assert_eq!(queue.unapplied(Some(file)), Some(14));
        queue.remove(queue.batch().1);
        assert_eq!((queue.unapplied(Some(file)), queue.due(14)), (None, None));
    }
}
