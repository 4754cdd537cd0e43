//! An open file through an interruption: gives its dirty data to the backlog, and continues afterwards.

use super::state::{Batch, File, Mapping, State};
use crate::{error::Error, link::Session, outbox::Entry, program::Program};
use dfs_proto::{
    change::{CommitBytes, FileCommit},
    session::late::Writer,
    view::View,
};
use std::sync::Arc;

impl File {
    /// Notes that the current program has opened the file for writing, and perhaps for reading.
    pub(crate) fn note_writer(&self, reads: bool) {
        let mut state = self.state.lock();
        let writer = Program::current().map(|program| program.writer(&state.committed.attr, true));
        let writer = writer.map(|writer| Writer {
            reads: reads || writer.reads,
            ..writer
        });
        // A user that cannot read the file must not receive the bytes of another one.
        let is_alone = state.handles == 1 && state.buffer.is_empty();
        state.base.writer = writer
            .filter(|writer| writer.reads || is_alone)
            .or(state.base.writer);
    }

    /// Notes the commit of the batches up to `upto`, whose reply may be lost.
    pub(super) fn note_committing(&self, commit: &FileCommit, upto: u64) {
        let mut state = self.state.lock();
        if !self.is_late(&state) {
            let ctime = state.committed.attr.ctime;
            state.base.stamp.committing = Some(ctime.changed(commit.mtime, commit.mtime));
            state.base.stamp.commits_all = commit.mtime > ctime
                && state.buffer.dirty_bytes() == 0
                && state
                    .buffer
                    .batches()
                    .back()
                    .is_some_and(|last| last.number == upto);
            state.base.is_small &= matches!(commit.bytes, CommitBytes::Inline { .. });
            self.record_base(&mut state);
        }
    }

    /// Takes the dirty data. The second value retains its records until the backlog has its own.
    /// `is_affected` says that the backlog has other changes of the file.
    pub(crate) fn collect(&self, is_affected: bool) -> (Vec<Entry>, impl Sized + use<>) {
        let state = &mut *self.state.lock();
        state.lease.end();
        state.awaits_collection = false;
        state.take();
        state.buffer.overlay(&mut state.committed.attr);
        let entries = state.entries(state.session.ended.is_cancelled());
        let batches: Vec<Batch> = state.buffer.pop_committed(u64::MAX);
        if is_affected || !batches.is_empty() || state.committed.deferred > 0 {
            (state.is_collected, state.committed.deferred) = (!state.errors.is_lost(), 0);
            state.committed.doubt();
        }
        // Reads continue before the file has moved, and a restored master may have reused its data version.
        state.committed.stale |= state.session.ended.is_cancelled();
        self.core
            .give_back(batches.iter().map(|batch| batch.bytes).sum());
        self.progress.notify_waiters();
        (entries, (batches, state.unsent.take()))
    }

    /// A copy of the dirty data, for a later client.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        self.state.lock().entries(true)
    }

    /// Whether a mapping may have dirty pages.
    pub(crate) fn may_be_mapped(&self) -> bool {
        self.state.lock().mapping != Mapping::Impossible
    }

    /// Continues after a round, unless the file must be opened at the master first.
    pub(crate) fn resume(&self, round: u64) -> bool {
        let mut state = self.state.lock();
        if state.is_collected || state.session.ended.is_cancelled() {
            return false;
        }
        if std::mem::replace(&mut state.round, round) < round {
            let is_lost = state.errors.is_lost();
            state.errors.refusal.take_if(|_| !is_lost);
            state.awaits_collection = false;
            self.note_base(&mut state);
            self.progress.notify_waiters();
        }
        true
    }

    /// Whether another client, or the end of the session, has taken locks that the file relies on.
    pub(crate) fn has_lost_lock(&self) -> bool {
        self.locks.are_lost() || self.locks.any() && self.session().ended.is_cancelled()
    }

    /// Makes the handles fail. The backlog has the file's dirty data.
    pub(crate) fn lose(&self) {
        let mut state = self.state.lock();
        state.errors.lose();
        state.lease.end();
        (state.is_collected, state.awaits_collection) = (false, false);
        state.take();
        self.core.give_back(
            state
                .buffer
                .pop_committed(u64::MAX)
                .iter()
                .map(|batch| batch.bytes)
                .sum(),
        );
        state.note_sent();
        self.record_base(&mut state);
        drop(state);
        self.forget_pages();
    }

    /// Continues after a round, in the session that has opened the file again.
    pub(crate) fn move_to(&self, (session, round): (Arc<Session>, u64), view: View, index: u64) {
        let mut state = self.state.lock();
        if state.session.id != session.id {
            let unsure = state.durability.abandon_unsynced();
            let in_log = state.durability.covers(state.buffer.writes())
                || state.committed.index <= state.session.synced();
            let is_changed =
                std::mem::take(&mut state.durability.changed_at) > state.session.synced();
            // The data is committed, but no session is left to sync it, so fsync must fail. The delivery
            // of late changes has confirmed the log.
            if unsure || !state.is_collected && (!in_log || is_changed) {
                state.errors.record(Error::PerhapsUnsynced(self.inode));
            }
            self.locks.move_to(session.id);
        }
        state.row.note_logged();
        state.errors.refusal = None;
        let was_collected = std::mem::take(&mut state.is_collected);
        state.lease.end();
        (state.committed.index, state.committed.stale) = (0, true);
        state.learn(view, index, self.core.times());
        let in_log = state.committed.content.is_in_log();
        state.durability.note_fetched(index, in_log);
        (state.session, state.round, state.base.stamp.committing) = (session, round, None);
        match was_collected {
            true => self.set_base(&mut state),
            false => self.note_base(&mut state),
        }
        drop(state);
        self.forget_pages();
    }

    fn forget_pages(&self) {
        self.core.attrs.doubt_pages(self.inode);
        self.core.cache_holder.forget_content(self.inode);
        self.progress.notify_waiters();
    }
}

impl State {
    /// The commits of the dirty data. A `later` session cannot reach a removed file.
    fn entries(&self, later: bool) -> Vec<Entry> {
        let is_removed = self
            .base
            .stamp
            .attributes
            .is_some_and(|(_, links, _)| links == 0);
        if self.buffer.is_empty() || later && is_removed {
            return Vec::new();
        }
        let (segments, mtime, kill_privileges) = self.buffer.copy();
        let mut base = self.base.clone();
        // The master would apply outdated pages whole, so it must set them aside.
        base.stamp.version.take_if(|_| self.buffer.is_outdated());
        let mut entries = base.entries(segments, mtime, kill_privileges);
        // No quota refuses a late change, so a mapping could otherwise exceed it without a limit.
        let is_over_quota =
            self.errors.refusal.as_ref().is_some_and(Error::is_quota) && self.buffer.has_pages();
        for entry in &mut entries {
            entry.step.is_void |= is_over_quota;
        }
        entries
    }
}
