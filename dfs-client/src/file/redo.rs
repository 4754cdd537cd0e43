//! A file's part in a redo commit: `fsync` returns when the minions have synced it, and the log follows.
//!
//! `tasks/redo` sends the append. It stands for the request of an ordinary commit, and the reply is
//! predicted. The commit then waits in the window, so that recalls and later changes follow it like any
//! deferred change (R2).

use super::{
    predict,
    state::{Buffered, Content, File, Stage, State, commits::Proposal},
};
use crate::{
    cache::Part,
    error::Error,
    link::Source,
    outbox::{Entry, Span},
    write::{RIDE_BYTES, RedoBlock, Segment, Sent},
};
use dfs_proto::{
    attr::{Attr, without_privileges},
    block::Copies,
    change::{Change, CommitBytes},
    extent::{Extent, PIECE_BYTES},
    session::{
        late::Stamp,
        redo::{Record, Redo, mark},
    },
    time::Timestamp,
};
use std::sync::Arc;
use tokio::{sync::oneshot, time::Instant};

/// The most separate ranges of one commit.
const SEGMENTS_MAX: usize = 64;
/// The most pieces of one commit.
#[expect(clippy::cast_possible_truncation, reason = "a few pieces")]
pub(crate) const PIECES_MAX: usize = SEGMENTS_MAX + (RIDE_BYTES / PIECE_BYTES as u64) as usize;

/// The dirty data of a file on its way to the redo block.
pub(crate) struct Taken {
    file: Arc<File>,
    proposal: Proposal,
    /// The backlog's round and the lease's stamp when it was taken.
    since: (u64, u64),
    pub(crate) segments: Vec<Segment>,
}

impl File {
    /// Tries to make the dirty data durable by a redo commit. A file that often could asks to be admitted.
    pub(super) async fn try_redo(&self) {
        let (queue, session) = (&self.core.redo, self.session());
        let is_admitted = {
            let mut state = self.state.lock();
            let is_wanted = state.suits_redo() && state.redo.note_sync(self.core.now());
            // The master refuses a lone replica, and each refusal delays the other files.
            let has_copies = state
                .committed
                .attr
                .policy
                .is_none_or(|copies| copies.wanted > 1);
            if !is_wanted || !has_copies || !self.core.master.masters().are_several() {
                return;
            }
            state.redo.admitted == Some((queue.span(), state.lease.granted()))
        };
        if !is_admitted || session.window.span() != Span::Open {
            let mut newcomers = queue.newcomers.lock();
            if !newcomers.contains(&self.inode) {
                newcomers.push(self.inode);
            }
            return queue.came.notify_one();
        }
        let (sender, tried) = oneshot::channel();
        queue.commits.lock().push_back((self.inode, sender));
        queue.came.notify_one();
        session.ended.run_until_cancelled(tried).await;
    }

    /// The number of the file's write lease and its policy, if it can be admitted.
    pub(crate) fn redo_terms(&self) -> Option<(u64, Option<Copies>)> {
        let state = self.state.lock();
        let terms = (state.lease.granted(), state.committed.attr.policy);
        (state.has_write_lease() && !self.is_late(&state)).then_some(terms)
    }

    /// Records that the master has admitted the file under a write lease. Under a later one, the file may
    /// lie in another machine's volume.
    pub(crate) fn note_admitted(&self, lease: u64) {
        self.state.lock().redo.admitted = Some((self.core.redo.span(), lease));
    }

    /// Takes the dirty data for the redo block, if nothing must reach the log before it.
    pub(crate) fn take_for_redo(self: &Arc<Self>, block: &RedoBlock) -> Option<Taken> {
        let (master, is_leased) = (&self.core.master, self.is_leased());
        let since = (master.backlog.round(), master.lease.stamp());
        let mut state = self.state.lock();
        let is_admitted =
            state.redo.admitted == Some((self.core.redo.span(), state.lease.granted()));
        let may_take = is_admitted
            && is_leased
            && state.suits_redo()
            && state.redo.queries == 0
            && state.committed.attr.policy == block.policy()
            && !self.is_late(&state);
        if !may_take {
            return None;
        }
        state.take();
        state.redo.is_appending = true;
        let batch = state.buffer.batches().front().expect("it had dirty data");
        let bytes = CommitBytes::Extents {
            extents: Vec::new(),
            from_inline: None,
        };
        let taken = Taken {
            file: self.clone(),
            proposal: state.proposal(&[batch], bytes, Vec::new()),
            since,
            segments: (batch.segments.iter().cloned())
                .map(|(at, bytes)| (self.inode, at, bytes))
                .collect(),
        };
        drop(state);
        // A replay may log the commit although its append has failed.
        self.note_committing(&taken.proposal.commit, taken.proposal.upto);
        Some(taken)
    }
}

impl Taken {
    pub(crate) fn mtime(&self) -> Timestamp {
        self.proposal.commit.mtime
    }

    /// Completes the commit, whose bytes are on every replica's disk. After an interruption, they are
    /// a late change instead.
    pub(crate) fn acknowledge(mut self, block: &RedoBlock, extents: Vec<Extent>) {
        let (file, session) = (self.file.clone(), self.file.session());
        let mut window = session.window.lock();
        let mut state = file.state.lock();
        let (found, attr) = (
            Stamp::of(&state.committed.attr),
            state.predict(&extents, self.mtime()),
        );
        let is_current = self.since.0 == file.core.master.backlog.round();
        let Some(batch) = state
            .buffer
            .batch(self.proposal.upto)
            .filter(|_| is_current)
        else {
            drop((state, window));
            return self.resend();
        };
        batch.stage = Stage::Sent(Sent {
            extents: extents.clone(),
            places: vec![block.place().clone()],
            unsynced: Default::default(),
        });
        let (writes, space) = (batch.writes, std::mem::take(&mut batch.charges));
        self.proposal.extents.clone_from(&extents);
        let (inode, mtime) = (file.inode, self.mtime());
        let change = Change::Redo(Redo::Log(Record {
            inode,
            mtime,
            extents,
        }));
        let entry = Entry {
            origin: session.id,
            _space: Some(Arc::new(space)),
            ..Entry::new(change, mtime, inode, vec![found])
        };
        let source = Source {
            index: state.committed.index,
            stamp: Some(self.since.1),
            quota: None,
            deferred: session
                .window
                .push(&mut window, entry, &[], file.core.now()),
        };
        state.durability.note_synced(writes, Default::default());
        file.committed(state, &self.proposal, &attr, source);
    }

    /// Sends the bytes again for an ordinary commit. If they may be in the redo block, that commit must
    /// follow the span's end, or a replay could repeat them after later writes.
    pub(crate) fn resend(self) {
        drop(self.file.sending(self.proposal.upto, true));
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.file.state.lock().redo.is_appending = false;
        self.file.progress.notify_waiters();
    }
}

impl State {
    /// Whether the dirty data is small, all that is not durable, and needs nothing of the master but new extents.
    fn suits_redo(&self) -> bool {
        let (buffer, attr) = (&self.buffer, &self.committed.attr);
        let is_small = (1..=RIDE_BYTES).contains(&buffer.dirty_bytes())
            && buffer.dirty_segments() <= SEGMENTS_MAX;
        let is_alone = buffer.batches().is_empty() && self.durability.unsynced().is_empty();
        let is_plain = self.buffered == Buffered::Claimed
            && !buffer.has_pages()
            && (!buffer.kills_privileges() || without_privileges(attr.mode) == attr.mode)
            && mark(buffer.dirty_mtime(), true).is_some();
        let is_known = !self.committed.stale
            && !self.committed.content.is_in_log()
            && !self.committed.content.is_unknown();
        is_small && is_alone && is_plain && is_known && self.may_write() && !self.errors.is_lost()
    }

    /// The attributes after a commit of these extents.
    fn predict(&self, extents: &[Extent], mtime: Timestamp) -> Attr {
        let before = &self.committed.attr;
        let end = extents.iter().map(|one| one.range().end).max();
        let mut attr = predict::commit(before.clone(), end.unwrap_or(0), false, mtime);
        if let Content::Extents(known) = &self.committed.content {
            let parts = extents.iter().flat_map(|one| known.parts(one.range()));
            let new = parts.filter(|part| !matches!(part, Part::Stored(_)));
            attr.stored = attr
                .size
                .min(before.stored + new.map(|part| part.range().len()).sum::<u64>());
        }
        attr
    }
}

/// While this lives, the file's commits take the log first.
pub(super) struct Query<'a>(&'a File);

impl File {
    /// Waits for the redo commit in flight. The request then follows the window as usual.
    pub(super) async fn begin_query(&self) -> Result<Query<'_>, Error> {
        self.state.lock().redo.queries += 1;
        let (query, is_idle) = (Query(self), |file: &File| {
            !file.state.lock().redo.is_appending
        });
        if !is_idle(self) {
            let until = Instant::now() + self.core.settings.operation_timeout;
            Box::pin(self.wait_until(is_idle, until, "a commit")).await?;
        }
        Ok(query)
    }
}

impl Drop for Query<'_> {
    fn drop(&mut self) {
        self.0.state.lock().redo.queries -= 1;
    }
}
