//! Implements openraft's log storage on the journal.

use super::{
    journal::{Due, Job},
    reading::Found,
    shared::Shared,
    types::{
        Entry, EntryId, TypeConfig, Vote, entry, entry_id, our_index, place, raft_vote, stored,
        stored_vote,
    },
};
use crate::{config::SyncMode, metrics::Metrics};
use dfs_host::threads;
use openraft::{
    EntryPayload,
    storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage},
};
use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds},
    sync::{Arc, atomic::Ordering},
};

/// An append to a follower ends with the entry that reaches this size.
const APPEND_BYTES_MAX: usize = 4 << 20;

/// The log storage of one Raft instance.
#[derive(Clone)]
pub(super) struct Store {
    pub(super) shared: Arc<Shared>,
    /// Whether the log was never in a group.
    pub(super) is_alone: bool,
}

impl Store {
    /// Whether a lone master must sync entries before Raft counts them as flushed. In group mode only
    /// membership changes must. For a durable command, the reply waits for the sync instead.
    fn synced_first(&self, entries: &[Entry]) -> bool {
        self.shared.sync == SyncMode::Always
            || entries
                .iter()
                .any(|e| matches!(e.payload, EntryPayload::Membership(_)))
    }

    /// Whether the sync should begin at once.
    fn synced_soon(entries: &[Entry]) -> bool {
        entries.iter().any(|entry| match &entry.payload {
            EntryPayload::Normal(packet) => packet.commands.iter().any(|c| c.must_sync()),
            EntryPayload::Blank | EntryPayload::Membership(_) => false,
        })
    }

    /// Reads entries by openraft's indexes, up to the one that reaches `bytes_max`.
    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (mut cached, mut bytes, mut older) = (Vec::new(), 0, range.clone());
        for (entry, size) in &*self.shared.recent.lock() {
            older.end = older.end.min(entry.log_id.index);
            if range.contains(&entry.log_id.index) && bytes < bytes_max {
                bytes += size;
                cached.push(entry.clone());
            }
        }
        if older.is_empty() {
            return Ok(cached);
        }
        let ours = our_index(older.start)..older.end.saturating_add(1);
        let journal = self.shared.journal.clone();
        // Old entries may not be cached, so neither the runtime nor an append waits for them (M11).
        let reading = threads::blocking(move || {
            let found = journal.with(|log| Ok(log.find(ours.clone(), bytes_max)))?;
            let read: Result<Vec<_>, _> = found.iter().map(Found::read).collect();
            // Only a failure under the lock is damage, and not a purge.
            let read = read.or_else(|_| journal.with(|log| log.read_upto(ours, bytes_max)))?;
            read.iter().map(entry).collect::<io::Result<Vec<_>>>()
        });
        let mut entries = reading.await??;
        if bytes_max == usize::MAX {
            entries.extend(cached);
        }
        Ok(entries)
    }
}

impl RaftLogReader<TypeConfig> for Store {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(&index) => index,
            Bound::Excluded(&index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&index) => index + 1,
            Bound::Excluded(&index) => index,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start..end, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, APPEND_BYTES_MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.vote.lock().map(raft_vote))
    }
}

impl RaftLogStorage<TypeConfig> for Store {
    type LogReader = Store;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.shared.journal.with_free(|log| {
            Ok(LogState {
                last_purged_log_id: log.purged().map(entry_id),
                last_log_id: log.last().map(entry_id),
            })
        });
        state.await
    }

    /// openraft replays these entries in small pieces. After an election it would load all at once.
    async fn read_committed(&mut self) -> Result<Option<EntryId>, io::Error> {
        Ok(self
            .get_log_state()
            .await?
            .last_log_id
            .filter(|_| self.is_alone))
    }

    async fn get_log_reader(&mut self) -> Store {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = stored_vote(vote);
        *self.shared.vote.lock() = Some(vote);
        self.shared.journal.complete(Job::Vote(vote)).await
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let (shared, entries): (_, Vec<Entry>) = (&self.shared, entries.into_iter().collect());
        let records = entries.iter().map(stored).collect::<io::Result<Vec<_>>>()?;
        Metrics::add(&shared.metrics.log_entries, entries.len());
        let synced_first = self.synced_first(&entries);
        let synced_soon = Store::synced_soon(&entries);
        let adds_members = entries.iter().any(|entry| match &entry.payload {
            EntryPayload::Membership(members) => members.nodes().count() > 1,
            EntryPayload::Blank | EntryPayload::Normal(_) => false,
        });
        if adds_members {
            shared.syncs_first.store(true, Ordering::Relaxed);
        }
        // Entries must be readable before they are reported as flushed.
        let sizes = records.iter().map(|record| record.payload.len());
        shared.recent.lock().extend(entries.into_iter().zip(sizes));
        let is_queued = shared.syncs_first() || !shared.journal.is_idle();
        if is_queued || synced_first {
            let done = Box::new(move |synced| callback.io_completed(synced));
            return match is_queued {
                true => shared.journal.queue(Job::Append(records), Some(done)),
                false => shared.journal.append(&records, Due::Notify(done)),
            };
        }
        let due = if synced_soon { Due::Now } else { Due::InTime };
        shared.journal.append(&records, due)?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<EntryId>) -> Result<(), io::Error> {
        let after = last.map_or(0, |id| our_index(id.index));
        if after < self.shared.applied.lock().index {
            let why = "the leader lacks entries that this master has applied; keep this folder, and see `dfs status`";
            self.shared.journal.fail(why);
            return Err(io::Error::other(why));
        }
        let stays = |(entry, _): &(Entry, usize)| our_index(entry.log_id.index) <= after;
        self.shared.recent.lock().retain(stays);
        self.shared.journal.queue(Job::Truncate(after), None)
    }

    async fn purge(&mut self, upto: EntryId) -> Result<(), io::Error> {
        let (journal, upto) = (&self.shared.journal, place(&upto));
        match self.shared.syncs_first() {
            true => journal.queue(Job::Purge(upto), None),
            false => journal.complete(Job::Purge(upto)).await,
        }
    }
}
