//! Records the writes of an open file in the journal, and rebuilds the file in a later process.

use super::state::{File, State};
use crate::{
    core::Core,
    error::Error,
    link::Session,
    record::{Fact, Record, Written},
};
use dfs_proto::{
    attr::Attr,
    change::{Change, Changed},
    error::FsError,
    id::InodeId,
    view::{Content, Layout, View},
};
use std::sync::{Arc, atomic::Ordering};

impl File {
    /// Records the bytes of all later writes.
    pub(crate) fn record_writes(&self) {
        let mut state = self.state.lock();
        state.records_writes = self.core.master.journal.file().is_some();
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
        if !state.records_writes || journal.is_crowded() {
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
    pub(super) fn mark_unsent(&self, state: &mut State) {
        state.unsent = Some(match state.records_writes {
            true => self.core.master.journal.write(&Record::Unrecorded),
            false => self.journal.write(Fact::Unsent),
        });
    }

    /// Commits the recorded writes of an earlier process, under its write lease.
    pub(crate) async fn send_inherited(
        core: &Arc<Core>,
        session: &Arc<Session>,
        inode: InodeId,
        mut writes: Vec<Written<'static>>,
    ) -> Result<(), Error> {
        let open = Change::Open {
            inode,
            truncate: false,
            kill_privileges: false,
        };
        let reply = match core.master.change(session, open).await {
            // The file has no name and no handle.
            Err(Error::Refused(FsError::Stale(_))) => return Ok(()),
            reply => reply?,
        };
        let Changed::Opened(view) = reply.answer else {
            return Err(Error::Unfitting("to Open".to_owned()));
        };
        let file = Arc::new(File::new(
            core.clone(),
            session.clone(),
            view,
            reply.source.index,
        ));
        writes.sort_unstable_by_key(|write| write.number);
        for write in writes {
            let len = u32::try_from(write.bytes.len()).expect("at most a few MiB");
            if !core.try_room(len) {
                file.flush().await?;
                core.room(len).await?;
            }
            file.put(
                Some(write.offset),
                &write.bytes,
                write.kill_privileges,
                false,
                &mut None,
            )?;
        }
        file.flush().await?;
        file.check(&mut 0)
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
