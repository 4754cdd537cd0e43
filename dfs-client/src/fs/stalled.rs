//! Shows and removes the names that exist only in a stalled backlog, and recognises the changes that must
//! wait for it.
//!
//! The kernel locks a directory during a lookup or a removal, and the whole mount during a rename's lookups.
//! A wait for minions or space there would block programs that need neither.

use super::Dfs;
use crate::{
    call::Call,
    error::Error,
    file::{draft, predict},
    link::{Reply, ask},
    outbox::{Entry, removal_kind},
    program::Program,
};
use dfs_proto::{
    attr::{Acls, Attr, FileKind},
    change::{Caller, Change, Changed, Make},
    error::FsError,
    id::InodeId,
    name::Name,
    session::late::Permissions,
    time::Timestamp,
};
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::sleep;

/// The undelivered creation of an inode. Such an inode has no extended attributes.
pub(super) struct Made {
    pub(super) parent: InodeId,
    pub(super) what: Make,
    mode: u16,
    caller: Caller,
    time: Timestamp,
    /// The directory's rights at that time, which decide the group.
    above: Option<Permissions>,
}

/// The source of the facts about an inode.
pub(super) enum Origin<T> {
    Master(Reply<T>),
    Backlog(Box<Made>),
}

impl Dfs {
    /// Awaits a query, unless the master cannot answer because the inode's creation is stalled.
    pub(super) async fn ask_unless_unsent<T>(
        &self,
        inode: InodeId,
        query: impl Future<Output = Result<Reply<T>, Error>>,
    ) -> Result<Origin<T>, Error> {
        let backlog = &self.core.master.backlog;
        let creation = tokio::select! {
            biased;
            creation = backlog.until_stalled(|unsent| unsent.creation(inode).cloned()) => creation,
            reply = query => return reply.map(Origin::Master),
        };
        let Change::Make {
            parent,
            what,
            mode,
            caller,
            ..
        } = creation.deferred.change
        else {
            return Err(Error::Unfitting("to a saved creation".to_owned()));
        };
        let stamped = creation.found.first().and_then(|stamp| stamp.attributes);
        let (time, above) = (creation.deferred.time, stamped.map(|(.., above)| above));
        Ok(Origin::Backlog(Box::new(Made {
            parent,
            what,
            mode,
            caller,
            time,
            above,
        })))
    }

    /// Fetches attributes that the cache lacks.
    pub(super) async fn ask_attr(&self, inode: InodeId) -> Result<Attr, Error> {
        let asked = ask!(self.core.master, "attributes", getattr(inode));
        match self.ask_unless_unsent(inode, asked).await? {
            Origin::Master(reply) => Ok(self.learn(reply.answer, reply.source)),
            Origin::Backlog(made) => self.unsent_attr(inode, *made).await,
        }
    }

    /// The attributes of an unsent inode. The future is boxed, because the directory may be unsent too.
    fn unsent_attr(&self, inode: InodeId, made: Made) -> BoxFuture<'_, Result<Attr, Error>> {
        Box::pin(async move {
            // The directory allowed the creation, whatever has happened to it since.
            let mut parent = Attr {
                links: 2,
                acls: Acls::default(),
                ..self.getattr(made.parent).await?
            };
            if let Some(above) = made.above {
                (parent.mode, parent.uid, parent.gid) = above;
            }
            let how = (&made.what, made.mode, made.caller);
            let Some(Changed::Made { mut attr, .. }) = predict::make(parent, inode, how, made.time)
            else {
                return Err(FsError::Stale(inode).into());
            };
            let shown = self.core.master.backlog.stalled(|unsent| {
                unsent.creation(inode)?;
                unsent.overlay(&mut attr);
                Some(attr)
            });
            match shown {
                Some(attr) => Ok(attr),
                None => self.getattr(inode).await,
            }
        })
    }

    /// Appends a removal to a stalled backlog whose entries it must follow. Returns the inode's attributes
    /// afterwards, or `None` if the master must get the removal. The content stays, for the trash.
    pub(super) async fn remove_unsent(
        &self,
        (parent, name): (InodeId, &Name),
        change: &Change,
    ) -> Result<Option<Attr>, Error> {
        let (master, backlog) = (&self.core.master, &self.core.master.backlog);
        // A window that cannot be stored moves to the backlog.
        master.drain_current().await?;
        while backlog.is_pending() {
            let deliveries = backlog.deliveries();
            let target = self.lookup(parent, name).await?;
            let is_directory = target.kind == FileKind::Directory;
            if !backlog.affects(target.inode) || removal_kind(change) != Some(is_directory) {
                break;
            }
            if is_directory
                && !self
                    .readdir(target.inode, 0, 1, false)
                    .await?
                    .entries
                    .is_empty()
            {
                return Err(FsError::NotEmpty.into());
            }
            let (directory, applied) = match backlog.affects(parent) {
                true => (self.getattr(parent).await?, false),
                false => (master.applied_attr(parent).await?, true),
            };
            // The master would refuse this removal (W5).
            let is_squashed = [&directory, &target]
                .iter()
                .any(|attr| attr.uid == 0 || attr.gid == 0);
            let session = draft::current(&self.core)
                .filter(|session| !(session.read_only || session.squash && is_squashed));
            let Some(session) = session.filter(|_| !Call::is_withdrawn()) else {
                break;
            };
            master.lost.check_program(change)?;
            let (time, program) = (master.now(), Program::current());
            let mut window = session.window.lock();
            let is_added = backlog.extend(|unsent| {
                let found = unsent
                    .stamps_for_removal((parent, name), &target, applied.then_some(&directory))
                    .filter(|_| {
                        deliveries == backlog.deliveries() && !session.ended.is_cancelled()
                    })?;
                let mut entry = Entry::new(change.clone(), time, target.inode, found);
                (entry.origin, entry.program) = (session.id, program.map(|program| program.id));
                entry.step.writer = program.map(|program| program.writer(&target, false));
                entry.step.number = window.queue.skip(master.lease.abandoned());
                master.lease.abandon(entry.step.number);
                Some(entry)
            });
            drop(window);
            if is_added {
                self.core.attrs.forget_name(parent, name);
                return Ok(Some(self.overlaid(target)));
            }
            if deliveries == backlog.deliveries() {
                break;
            }
        }
        Ok(None)
    }
}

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
