//! setattr, truncate and fallocate, ordered after the commit of all earlier writes.
//!
//! Even data about to be truncated is committed first, because readers must see it until then.
//!
//! A range without data needs no logged change while the file is being written, because a buffered zero ends
//! it.

use super::{
    send::ignore_quota_error,
    state::{ALL, Committed, Content, File, Mapping, State},
};
use crate::{
    cache::Part,
    error::Error,
    link::{Reply, Source},
};
use dfs_proto::{
    attr::{Attr, SetAttr},
    change::{Change, Changed, RangeMode},
    extent::FileRange,
    view::View,
};
use std::sync::Arc;
use tokio::{
    sync::MutexGuard,
    time::{Instant, timeout_at},
};

/// The turn of a change other than a commit. It blocks writes, because an append at the old end would
/// land far beyond a new one.
pub(super) struct Turn<'a> {
    file: &'a File,
    _alone: MutexGuard<'a, ()>,
}

impl Turn<'_> {
    /// Makes the change, and returns the lane for applying its reply.
    ///
    /// The lane is free meanwhile. The change may wait for another client, whose own change waits for
    /// the commit of this client's mapped pages (L3).
    pub(super) async fn change(
        &self,
        change: Change,
    ) -> Result<(Reply<Changed>, MutexGuard<'_, ()>), Error> {
        let file = self.file;
        let reply = file.core.master.change(&file.session(), change).await?;
        Ok((reply, file.lane.lock().await))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.file.state.lock().lease.end_change();
        self.file.progress.notify_waiters();
    }
}

impl File {
    /// Takes the turn and commits all earlier writes, including batches that other threads flushed
    /// meanwhile. Fails by the caller's deadline, because a late change would affect newer data.
    pub(super) async fn in_order(self: &Arc<Self>) -> Result<Turn<'_>, Error> {
        let until = Instant::now() + self.core.settings.operation_timeout.mul_f32(0.95);
        let before = async {
            let _alone = self.changing.lock().await;
            self.state.lock().lease.begin_change();
            let turn = Turn { file: self, _alone };
            self.settled().await?;
            let flushed = self.flush().await;
            if flushed.is_ok() {
                self.state.lock().buffered.release();
            }
            ignore_quota_error(flushed)?;
            let _lane = self.lane.lock().await;
            ignore_quota_error(self.commit_held(false).await.map(drop))?;
            self.check_lost()?;
            Ok(turn)
        };
        let before = timeout_at(until, before).await;
        before.unwrap_or_else(|_| Err(self.gave_up("the commit of earlier writes")))
    }

    /// Sets attributes, size included.
    pub(crate) async fn setattr(self: &Arc<Self>, set: SetAttr) -> Result<Attr, Error> {
        let turn = self.in_order().await?;
        let resized = set.size;
        let change = Change::SetAttr {
            inode: self.inode,
            set,
        };
        let (reply, _lane) = turn.change(change).await?;
        let Reply { source, answer, .. } = reply;
        let Changed::Attr(attr) = answer else {
            return Err(Error::Unfitting("to SetAttr".to_owned()));
        };
        self.changed((&attr, resized.is_some()), source, |committed| {
            if let Some(size) = resized {
                committed.content.resize(size);
            }
        });
        if let Some(size) = resized {
            self.state
                .lock()
                .origins
                .renew(FileRange::of(size, u64::MAX));
        }
        Ok(self.attr())
    }

    /// Opens and truncates to zero in one change; returns the resulting file.
    pub(crate) async fn open_truncated(
        self: &Arc<Self>,
        kill_privileges: bool,
    ) -> Result<(View, Source), Error> {
        let turn = self.in_order().await?;
        // The kernel goes on writing back the pages of other handles during such an open.
        if self.may_be_mapped() && !self.is_alone() {
            self.state.lock().mapping = Mapping::Passed;
        }
        let change = Change::Open {
            inode: self.inode,
            truncate: true,
            kill_privileges,
        };
        let (reply, _lane) = turn.change(change).await?;
        let Changed::Opened(view) = reply.answer else {
            return Err(Error::Unfitting("to Open".to_owned()));
        };
        self.learn(view.clone(), reply.source.index);
        self.state.lock().origins.renew(ALL);
        self.note_truncated(reply.source.index);
        self.note_claim(reply.source, reply.writes);
        Ok((view, reply.source))
    }
}

impl State {
    /// Whether a range is known to have no data, in a file whose blocks this client is writing.
    pub(super) fn is_blank(&mut self, range: FileRange) -> bool {
        let Content::Extents(extents) = &mut self.committed.content else {
            return false;
        };
        let is_hole = range.start >= self.committed.attr.size
            || matches!(extents.part(range.start, range.end), Part::Hole(hole) if hole == range);
        is_hole && !self.committed.stale && self.buffer.writes() > 0 && !self.buffer.touches(range)
    }
}

impl File {
    /// Punches a range, or extends the file to its end. Each step is atomic; a file with very many
    /// extents takes several.
    pub(crate) async fn fallocate(
        self: &Arc<Self>,
        range: FileRange,
        mode: RangeMode,
        kill_privileges: bool,
    ) -> Result<(), Error> {
        if mode != RangeMode::Extend {
            self.await_withheld().await?;
        }
        let turn = self.in_order().await?;
        let was_leased = self.is_leased();
        let mut rest = range;
        loop {
            let change = Change::Fallocate {
                inode: self.inode,
                range: rest,
                mode,
                kill_privileges,
            };
            let (reply, _lane) = turn.change(change).await?;
            let Reply { source, answer, .. } = reply;
            let Changed::Ranged { attr, until } = answer else {
                return Err(Error::Unfitting("to Fallocate".to_owned()));
            };
            if until <= rest.start {
                return Err(Error::Unfitting("to Fallocate: nothing is done".to_owned()));
            }
            let done = FileRange {
                start: rest.start,
                end: until,
            };
            // The file is unchanged if another client has already extended it.
            let grows = was_leased && done.end > self.state.lock().committed.attr.size;
            let moves = mode != RangeMode::Extend || grows;
            self.changed((&attr, moves), source, |committed| {
                if mode != RangeMode::Extend {
                    committed.content.punch(done);
                }
            });
            if mode != RangeMode::Extend {
                self.state.lock().origins.renew(done);
            }
            if until >= rest.end {
                return Ok(());
            }
            rest.start = until;
        }
    }

    /// Records that an open has truncated the file at log index `index`.
    pub(crate) fn note_truncated(&self, index: u64) {
        self.state.lock().durability.changed_at = index;
    }

    /// Applies the reply to a local change other than a commit. `moves` says whether it advances
    /// the data version. `follow` updates the cached content, unless another client also changed
    /// the file. The caller holds the lane.
    pub(super) fn changed(
        &self,
        (attr, moves): (&Attr, bool),
        source: Source,
        follow: impl FnOnce(&mut Committed),
    ) {
        let mut state = self.state.lock();
        let base = state.committed.attr.data_version;
        if attr.data_version > base + u64::from(moves) && !state.has_write_lease() {
            state.outdate_pages();
        }
        if moves && state.committed.is_next(attr) {
            follow(&mut state.committed);
        } else if attr.data_version != base {
            // Stale inline data could otherwise be moved to a block under the new data version.
            state.committed.doubt();
        }
        state.committed.update(attr, source.index);
        state.durability.changed_at = source.index;
        self.note_base(&mut state);
        drop(state);
        let (attrs, now) = (&self.core.attrs, self.core.now());
        match moves {
            true => attrs.learn_own(attr, base, source, now),
            false => _ = attrs.learn(attr, source, now),
        }
    }
}
