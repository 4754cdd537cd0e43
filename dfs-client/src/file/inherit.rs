//! Records the writes of an open file in the journal, and rebuilds the file in a later process.

use super::state::{self, File, Mapping, State};
use crate::outbox::Base;
use crate::{
    error::Error,
    file::core::Core,
    link::Session,
    record::{Fact, PageOrigins, Record, Written},
};
use dfs_proto::{
    attr::Attr,
    view::{Content, Layout, View},
};
use std::sync::{Arc, atomic::Ordering};

/// Larger writes are recorded only on request. They come from copies, which check their close.
const RECORDED_BYTES_MAX: usize = (128 << 10) - 1;

/// The largest layout that is recorded again at each version.
const FOLLOWED_EXTENTS_MAX: usize = 2048;

impl File {
    /// Records the bytes of all later writes.
    pub(crate) fn record_writes(&self) {
        let mut state = self.state.lock();
        state.mapping = state.mapping.max(Mapping::Possible);
        state.records_writes = self.core.master.journal.file().is_some();
        self.record_base(&mut state);
        if state.unsent.is_some() {
            self.mark_unsent(&mut state);
        }
    }

    /// Records the write that the buffer has just taken. Returns whether to start write-back.
    pub(super) fn record_write(
        &self,
        state: &mut State,
        offset: u64,
        bytes: &[u8],
        kill_privileges: bool,
    ) -> bool {
        let journal = &self.core.master.journal;
        if state.unsent.is_some() || bytes.is_empty() {
            return false;
        }
        if !state.records_writes && bytes.len() > RECORDED_BYTES_MAX || journal.is_crowded() {
            self.mark_unsent(state);
            return false;
        }
        let record = journal.write(&Written {
            number: state.buffer.writes(),
            inode: self.inode,
            offset,
            kill_privileges,
            bytes: bytes.into(),
        });
        state.buffer.add_record(record, bytes.len())
    }

    /// Records that a successor cannot send the uncommitted data. It then fails the file's handles
    /// (J4), or ends the mount if a program may rely on that data through another handle (J9).
    fn mark_unsent(&self, state: &mut State) {
        state.unsent = Some(match state.records_writes {
            true => self.core.master.journal.write(&Record::Unrecorded),
            false => self.journal.write(Fact::Unsent),
        });
    }

    /// Records the origins of the kernel's pages for a handover. That ends the write lease, so other
    /// clients may commit during it.
    pub(crate) fn record_origins(&self) {
        let (state, journal) = (&mut *self.state.lock(), &self.core.master.journal);
        if state.has_mapped_pages() && !journal.is_crowded() {
            state.origins.recorded = Some(journal.write(&state.origins.record(&state.committed)));
        }
    }

    /// Records the origins for a crash, while one small layout has them all. Without the write lease, other
    /// clients may commit before the successor has a view.
    pub(super) fn follow_origins(&self, state: &mut State) {
        let master = &self.core.master;
        if master.stopped.is_cancelled() {
            // The record of a handover must stay.
            return;
        }
        let count = match &state.committed.content {
            state::Content::Inline(_) => 0,
            state::Content::Extents(extents) => extents.count(),
        };
        let is_wanted = state.records_writes
            && count <= FOLLOWED_EXTENTS_MAX
            && !state.committed.content.is_unknown()
            && !state.origins.has_outdated()
            && !state.has_write_lease()
            && !self.is_late(state);
        let layout = is_wanted.then_some((state.committed.attr.data_version, count));
        if std::mem::replace(&mut state.origins.recorded_layout, layout) != layout {
            state.origins.recorded = None;
            if is_wanted && !master.journal.is_crowded() {
                let record = state.origins.record(&state.committed);
                state.origins.recorded = Some(master.journal.write(&record));
            }
        }
    }

    /// Takes the state on which the dirty pages in the kernel build.
    pub(crate) fn inherit_base(&self, base: &Base, origins: Option<&PageOrigins>) {
        let mut state = self.state.lock();
        state.base.writer = base.writer;
        let is_late = self.is_late(&state);
        if is_late {
            state.base.clone_from(base);
        }
        let origins = origins.filter(|_| !is_late);
        let stamp = origins.map_or(base.stamp, |origins| origins.stamp);
        // A stamp without a time says that the predecessor had outdated pages.
        let is_outdated =
            stamp.mtime.is_none() || !is_late && !stamp.has_content(&state.committed.attr);
        state.inherit_origins(origins, is_outdated);
        if self.core.master.backlog.affects(self.inode) {
            (state.base.head, state.base.is_small) = Default::default();
        }
    }

    /// Returns the file without its handles. `attr` is from log position `index`.
    pub(crate) fn inherit(
        core: &Arc<Core>,
        session: &Arc<Session>,
        (attr, index): (Attr, u64),
        facts: &[Fact],
    ) -> File {
        let (has_name, content) = (attr.links > 0, Content::Extents(Layout::default()));
        let file = File::new(core.clone(), session.clone(), View { attr, content }, index);
        let mut state = file.state.lock();
        state.committed.doubt();
        state.origins.has_pages = true;
        for fact in facts {
            match fact {
                Fact::Handle {
                    is_unnamed: true, ..
                } => file.unnamed.store(!has_name, Ordering::Relaxed),
                Fact::Unsent | Fact::Lost => state.errors.lose(),
                Fact::Failed => state.errors.record(Error::PerhapsUnsynced(file.inode)),
                Fact::Handle { .. } | Fact::Lock(..) | Fact::Locker { .. } => {}
            }
        }
        drop(state);
        if !facts.contains(&Fact::Lost) {
            file.locks.inherit(facts);
        }
        file
    }
}
