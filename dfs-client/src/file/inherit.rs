//! Rebuilds an open file from the facts that an earlier process has recorded.

use super::state::File;
use crate::{core::Core, error::Error, link::Session, record::Fact};
use dfs_proto::{
    attr::Attr,
    view::{Content, Layout, View},
};
use std::sync::{Arc, atomic::Ordering};

impl File {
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
