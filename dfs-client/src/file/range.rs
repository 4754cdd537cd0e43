//! Changes of a range that move no bytes, in order with what was written: after all that came before
//! is committed.

use super::state::{File, State};
use crate::{
    error::Error,
    link::{Reply, Source},
};
use dfs_proto::{
    attr::Attr,
    change::{Change, Changed, RangeMode},
    extent::FileRange,
};
use std::sync::Arc;

impl File {
    /// Gives up the bytes of a range, or has the file reach to its end. Each step of it is seen
    /// whole; a file that is cut in very many extents takes several.
    pub(crate) async fn fallocate(
        self: &Arc<Self>,
        range: FileRange,
        mode: RangeMode,
        kill_privileges: bool,
    ) -> Result<(), Error> {
        let _lane = self.in_order().await?;
        let was_leased = self.is_leased();
        let mut rest = range;
        loop {
            let change = Change::Fallocate {
                inode: self.inode,
                range: rest,
                mode,
                kill_privileges,
            };
            let told = self.core.master.change(&self.session(), change).await?;
            let Reply { source, answer, .. } = told;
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
            // A file that others have made long enough stays as it is.
            let grows = was_leased && done.end > self.state.lock().attr.size;
            let moves = mode != RangeMode::Extend || grows;
            self.changed((&attr, moves), source, |state| {
                if mode != RangeMode::Extend {
                    state.content.punch(done);
                }
            });
            if until >= rest.end {
                return Ok(());
            }
            rest.start = until;
        }
    }

    /// Takes in the answer to an own change that is no commit, and `moves` the version of the content or does
    /// not: what is known follows, unless somebody else was there too. For who holds the lane.
    pub(super) fn changed(
        &self,
        (attr, moves): (&Attr, bool),
        source: Source,
        follow: impl FnOnce(&mut State),
    ) {
        let mut state = self.state.lock();
        let base = state.attr.data_version;
        if moves && attr.data_version == base + 1 && !state.moved {
            follow(&mut state);
        } else if attr.data_version != base {
            // Inline bytes that are kept could be written back with a block, as if they were of
            // the version that is learned here.
            state.doubt();
        }
        if !state.is_older(attr, source.index) {
            state.attr.clone_from(attr);
            state.index = source.index;
        }
        drop(state);
        let (attrs, now) = (&self.core.attrs, self.core.now());
        match moves {
            true => attrs.learn_own(attr, base, source, now),
            false => attrs.learn(attr, source, now),
        }
    }
}
