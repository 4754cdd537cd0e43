//! A client of the shared tree, with its calls on names and modes. `None` means that a call failed.

use super::{
    cells::{Call, Cell, MODE, Moment, Value},
    mapping::Mapping,
    model::{Entry, Kind},
};
use crate::{
    book::below,
    client::{CALLER, finish, name},
    world::{Place, World},
};
use dfs_client::{Dfs, Error, OpenFile, absence};
use dfs_proto::{
    attr::SetAttr,
    change::{Make, RenameMode},
    error::FsError,
    id::InodeId,
};
use std::{rc::Rc, sync::Arc};

/// The clients choose among this many of the newest names, so that they meet often.
const RECENT: usize = 4;

/// One process of a client.
pub(super) struct Colleague {
    pub(super) world: Rc<World>,
    pub(super) number: usize,
    pub(super) dfs: Dfs,
    pub(super) mapping: Arc<Mapping>,
    /// The handles that stay open for appends, also through a crash.
    pub(super) logs: Vec<Arc<OpenFile>>,
}

impl Colleague {
    pub(super) async fn call<T>(
        &self,
        what: &str,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        finish(&self.world, self.number, what, work).await.ok()
    }

    /// Invites a fault at one call in `odds`, because the last change is unsent.
    pub(super) fn note_unsent(&self, odds: usize) {
        if below(odds) == 0 {
            self.world.note_unsent(Place::Client(self.number));
        }
    }

    /// Runs `work`, which sets `cells` and returns the inode concerned. Sometimes syncs it.
    pub(super) async fn change(
        &self,
        cells: &[(Cell, Value)],
        work: impl Future<Output = Result<InodeId, Error>>,
    ) -> Option<InodeId> {
        let call = Call::begin(self.number);
        for (cell, value) in cells {
            self.world.shared().cells.begin(cell, call, *value);
        }
        let done = finish(&self.world, self.number, &format!("change {cells:?}"), work).await;
        for (cell, _) in cells {
            let all = &mut self.world.shared().cells;
            match done {
                Ok(inode) => all.acknowledge(cell, call, inode),
                Err(Error::Refused(FsError::Exists | FsError::NotFound | FsError::NotEmpty)) => {
                    all.refuse(cell, call)
                }
                Err(_) => {}
            }
        }
        let inode = done.ok()?;
        if below(8) > 0 {
            // Only a deferred change takes no time.
            if Moment::now().1 == call.begun.1 {
                self.note_unsent(5);
            }
        } else if self
            .call("sync of names", self.dfs.sync_names())
            .await
            .is_some()
        {
            for (cell, _) in cells {
                self.world.shared().cells.confirm(cell, call);
            }
        }
        Some(inode)
    }

    fn observe(&self, cell: &Cell, read: Call, seen: Value) {
        if let Err(wrong) = self.world.shared().cells.observe(cell, read, seen) {
            self.world.book().violated_late(wrong);
        }
    }

    /// Looks a name up, and checks its inode and mode.
    pub(super) async fn lookup(&self, parent: InodeId, text: &str) -> Option<InodeId> {
        let (cell, read) = (
            Cell::Name(parent, text.to_owned()),
            Call::begin(self.number),
        );
        let lookup = async { absence(self.dfs.lookup(parent, &name(text)).await) };
        let Some(attr) = self.call(&format!("lookup of {cell:?}"), lookup).await? else {
            self.observe(&cell, read, Value::Absent);
            return None;
        };
        self.observe(&cell, read, Value::Inode(attr.inode));
        self.observe(&Cell::Mode(attr.inode), read, Value::Mode(attr.mode));
        Some(attr.inode)
    }

    /// Finds one of the newest suitable names that still exists.
    pub(super) async fn pick(&self, suits: impl Fn(&Entry) -> bool) -> Option<(Entry, InodeId)> {
        let mut recent: Vec<Entry> = {
            let entries = &self.world.shared().entries;
            entries
                .iter()
                .rev()
                .filter(|one| suits(one))
                .take(RECENT)
                .cloned()
                .collect()
        };
        while !recent.is_empty() {
            let entry = recent.swap_remove(below(recent.len()));
            if let Some(inode) = self.lookup(entry.parent, &entry.name).await {
                return Some((entry, inode));
            }
        }
        None
    }

    /// Returns an unused name, which all clients may pick from now on.
    pub(super) fn new_name(&self, parent: InodeId, kind: Kind) -> String {
        let entries = &mut self.world.shared().entries;
        let name = format!("{kind:?}{}", entries.len());
        entries.push(Entry {
            parent,
            name: name.clone(),
            kind,
        });
        name
    }

    pub(super) async fn mkdir(&self, parent: InodeId, text: &str) -> Option<InodeId> {
        let work = async {
            Ok(self
                .dfs
                .make(parent, &name(text), Make::Directory, MODE, CALLER)
                .await?
                .inode)
        };
        self.change(
            &[(Cell::Name(parent, text.to_owned()), Value::AnyInode)],
            work,
        )
        .await
    }

    pub(super) async fn rmdir(&self, parent: InodeId, text: &str) -> Option<()> {
        let work = async { Ok(self.dfs.rmdir(parent, &name(text)).await?.inode) };
        self.change(
            &[(Cell::Name(parent, text.to_owned()), Value::Absent)],
            work,
        )
        .await
        .map(drop)
    }

    pub(super) async fn unlink(&self, parent: InodeId, text: &str) -> Option<()> {
        let work = async { Ok(self.dfs.unlink(parent, &name(text)).await?.inode) };
        self.change(
            &[(Cell::Name(parent, text.to_owned()), Value::Absent)],
            work,
        )
        .await
        .map(drop)
    }

    pub(super) async fn link(&self, inode: InodeId, parent: InodeId, text: &str) -> Option<()> {
        let work = async { Ok(self.dfs.link(inode, parent, &name(text)).await?.inode) };
        self.change(
            &[(Cell::Name(parent, text.to_owned()), Value::Inode(inode))],
            work,
        )
        .await
        .map(drop)
    }

    pub(super) async fn rename(
        &self,
        inode: InodeId,
        from: (InodeId, &str),
        to: (InodeId, &str),
    ) -> Option<()> {
        let cells = [
            (Cell::Name(from.0, from.1.to_owned()), Value::Absent),
            (Cell::Name(to.0, to.1.to_owned()), Value::Inode(inode)),
        ];
        let (old, new) = (name(from.1), name(to.1));
        let renamed = self
            .dfs
            .rename(from.0, &old, to.0, &new, RenameMode::Replace);
        self.change(&cells, async { renamed.await.map(|()| inode) })
            .await
            .map(drop)
    }

    pub(super) async fn chmod(&self, inode: InodeId) -> Option<()> {
        let mode = 0o700 | u16::try_from(below(0o100)).expect("is small");
        let set = SetAttr {
            mode: Some(mode),
            ..SetAttr::default()
        };
        let work = async { Ok(self.dfs.setattr(inode, set).await?.inode) };
        self.change(&[(Cell::Mode(inode), Value::Mode(mode))], work)
            .await
            .map(drop)
    }
}
