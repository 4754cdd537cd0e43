//! fallocate: metadata-only range changes, ordered after the commit of all earlier writes.
//!
//! A range without data needs no such change while the file is being written, because a buffered zero ends it.

use super::state::{Committed, Content, File, State};
use crate::{
    cache::Part,
    error::Error,
    link::{Reply, Source},
};
use dfs_proto::{
    attr::Attr,
    change::{Change, Changed, RangeMode},
    extent::FileRange,
};
use std::sync::Arc;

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
