//! Recognises a change of names that waits for stalled data, so that its caller can wait without locks.

use crate::{call::Call, fs::Dfs};
use dfs_proto::{
    attr::{Attr, FileKind},
    id::InodeId,
    name::Name,
};
use std::time::Duration;
use tokio::time::sleep;

/// The interval between the checks whether a change needs stalled data.
const STALL_POLL: Duration = Duration::from_millis(500);

/// The subjects of a rename, a link or a creation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Naming {
    /// The names with their directories. A rename's source comes first.
    pub names: Vec<(InodeId, Name)>,
    /// The inode that gets another name.
    pub linked: Option<InodeId>,
}

impl Naming {
    /// The creation of one name, if any.
    pub fn of(parent: InodeId, name: Option<&Name>) -> Naming {
        Naming {
            names: Vec::from_iter(name.map(|name| (parent, name.clone()))),
            linked: None,
        }
    }
}

impl Dfs {
    /// Returns once the change of the present [`Call`] waits for data that lacks minions or space.
    /// It has changed no name, so the caller may cancel it before its next poll.
    pub async fn until_naming_stalls(&self, naming: &Naming) {
        loop {
            sleep(STALL_POLL).await;
            let is_stalled = self.moves_starved(naming)
                || self.core.master.backlog.is_stalled() && self.needs_backlog(naming).await;
            if is_stalled && !Call::is_sent() {
                return;
            }
        }
    }

    /// Waits until that data is delivered or refused.
    pub async fn until_naming_resumes(&self, naming: &Naming) {
        while self.moves_starved(naming)
            || self.core.master.backlog.is_interrupted()
            || self.needs_backlog(naming).await
        {
            if *self.core.master.is_denied.borrow() {
                return;
            }
            sleep(STALL_POLL).await;
        }
    }

    /// Whether the change is a rename, and its flush waits for minions.
    fn moves_starved(&self, naming: &Naming) -> bool {
        let [(parent, name), _] = &naming.names[..] else {
            return false;
        };
        self.last_named(*parent, name)
            .and_then(|inode| self.table.get(inode))
            .is_some_and(|file| file.is_starved())
    }

    /// Whether the change would wait for the backlog.
    async fn needs_backlog(&self, Naming { names, linked }: &Naming) -> bool {
        let (master, backlog) = (&self.core.master, &self.core.master.backlog);
        if !backlog.is_pending() || backlog.refusal().is_some() {
            return false;
        }
        let mut modified = names.iter().map(|(parent, _)| parent).chain(linked);
        if modified.any(|inode| backlog.affects(*inode)) {
            return true;
        }
        let is_concerned = |attr: Attr| {
            backlog.affects(attr.inode)
                || attr.kind == FileKind::Directory && backlog.may_lie_below(attr.inode)
        };
        for (parent, name) in names {
            let found = Box::pin(master.applied_entry(*parent, name)).await;
            if found.ok().flatten().is_some_and(is_concerned) {
                return true;
            }
        }
        false
    }
}
