//! Decides whether a change can be deferred, and if so queues it with its predicted reply.
//!
//! The caller caches that reply like one from the master, while it still holds the [`Draft`]. The
//! next prediction starts from the cache.

mod whole;

pub(crate) use whole::{WholeFile, WholeReplies};

use super::predict;
use crate::program::Program;
use crate::{
    call::Call,
    error::Error,
    file::core::Core,
    link::{Reply, Session, Source},
    outbox::{Entry, Terms, WindowState, removal_kind},
    write::Charge,
};
use bytes::Bytes;
use dfs_proto::session::late::{Stamp, Writer};
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Change, Changed, FileCommit, RenameMode},
    extent::INLINE_BYTES_MAX,
    id::InodeId,
    name::Name,
    session::acquire::Intent,
    time::Timestamp,
};
use parking_lot::MutexGuard;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// The largest file whose commit or sync is deferred: half of the window.
pub(crate) const DEFERRED_BYTES_MAX: u64 = 4 << 20;

/// The number of a deferred creation's write lease. It precedes all that the master can choose.
pub(crate) const PREDICTED_LEASE: u64 = 1;

tokio::task_local!(static DEFERRING: bool);

/// Turns write-behind on for the calls that `work` polls on this thread. Other calls of the client still wait for the master.
pub(crate) fn deferring<T>(work: impl FnOnce() -> T) -> T {
    DEFERRING.sync_scope(true, work)
}

/// Lets `work` retain the caller's [`deferring`] in another task.
pub(crate) fn carry<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    DEFERRING.scope(DEFERRING.try_get().unwrap_or(false), work)
}

/// Whether write-behind is on for this caller.
pub(crate) fn is_on(core: &Core) -> bool {
    core.write_behind.load(Ordering::Relaxed) || DEFERRING.try_get().unwrap_or(false)
}

/// The locked window of a session that has room for one more change.
pub(crate) struct Draft<'a> {
    core: &'a Core,
    pub(crate) session: &'a Arc<Session>,
    window: MutexGuard<'a, WindowState>,
    now: Duration,
    time: Timestamp,
    stamp: u64,
}

/// Runs `attempt`, unless write-behind is off, the window is full or its delivery is in doubt.
pub(crate) fn attempt<T>(
    core: &Core,
    attempt: impl FnOnce(&mut Draft<'_>) -> Option<T>,
) -> Option<T> {
    let session = current(core)?;
    let (stamp, window) = (core.master.lease.stamp(), session.window.lock());
    let now = core.now();
    // Tickets run short behind a change that waits for another session, and a batch must get one.
    let has_room = !window.queue.is_full(now) && session.tickets.has_room();
    if !has_room || !core.master.expects_delivery(&session, now) || Call::is_withdrawn() {
        return None;
    }
    let time = core.master.now();
    attempt(&mut Draft {
        core,
        session: &session,
        window,
        now,
        time,
        stamp,
    })
}

/// Returns the live session, if write-behind is on.
pub(crate) fn current(core: &Core) -> Option<Arc<Session>> {
    is_on(core)
        .then(|| core.master.live_session())?
        .filter(|session| session.has_outbox.load(Ordering::Relaxed))
}

/// Waits for room in the window, if changes of `inode` can be deferred at all.
pub(crate) async fn make_room(core: &Core, inode: InodeId) -> Result<(), Error> {
    let Some(session) = current(core) else {
        return Ok(());
    };
    let oldest_if_full = || {
        let window = session.window.lock();
        let is_full = window.queue.is_full(core.now()) && window.leases.holds(inode);
        is_full.then(|| window.queue.applied() + 1)
    };
    let Some(oldest) = oldest_if_full() else {
        return Ok(());
    };
    // If the first batch makes room, the caller works beside the next one.
    match core.master.drain_until(&session, oldest).await {
        Ok(()) if oldest_if_full().is_some() => core.master.drain_current().await,
        Err(Error::SessionLost) => Ok(()),
        drained => drained,
    }
}

/// Leases inode ids if they have run out. Only a leased `parent` needs any, or a request that
/// `gets_lease`.
pub(crate) async fn lease_ids(core: &Core, parent: InodeId, gets_lease: bool) -> Result<(), Error> {
    let is_needed = |session: &Arc<Session>| {
        let window = session.window.lock();
        let is_out = window.ids.as_ref().is_some_and(|ids| ids.is_empty());
        is_out && (gets_lease || window.leases.holds(parent))
    };
    let Some(session) = current(core).filter(is_needed) else {
        return Ok(());
    };
    let _only_request = session.window.leasing_ids.lock().await;
    if is_needed(&session) {
        let ids = match core.master.change(&session, Change::LeaseIds).await {
            Ok(Reply {
                answer: Changed::Ids(ids),
                ..
            }) => Some(ids),
            Err(error @ Error::TimedOut { .. }) => return Err(error),
            // A read-only client is refused, and continues without write-behind.
            Ok(_) | Err(_) => None,
        };
        session.window.lock().ids = ids;
    }
    Ok(())
}

impl Draft<'_> {
    /// Returns an inode's current attributes, if its changes can be deferred (W1).
    pub(crate) fn leased(&self, inode: InodeId) -> Option<Attr> {
        let index = self.window.leases.usable(inode)?.changed_at;
        let attr = self.core.attrs.attr_from(inode, index, self.now)?;
        (!self.is_squashed(attr.uid, attr.gid)).then_some(attr)
    }

    /// Whether an inode existed before its write lease.
    pub(crate) fn is_acquired(&self, inode: InodeId) -> bool {
        self.window.leases.is_acquired(inode)
    }

    fn is_squashed(&self, uid: u32, gid: u32) -> bool {
        self.session.squash && (uid == 0 || gid == 0)
    }

    fn quota(&self, inode: InodeId) -> Option<InodeId> {
        self.window.leases.usable(inode)?.quota
    }

    /// Whether no quota, right or earlier loss can refuse a change with this predicted reply (W5).
    fn is_certain(&self, change: &Change, answer: &Changed) -> bool {
        let attrs = answer.attrs();
        let is_allowed = match (change, answer) {
            (Change::Make { caller, .. }, Changed::Made { attr, parent }) => {
                // No space grant covers the target of a symbolic link.
                (attr.stored == 0 || self.quota(parent.inode).is_none())
                    && !self.is_squashed(caller.uid, caller.gid)
            }
            (_, Changed::Made { attr, .. } | Changed::Renamed { attr, .. })
                if attr.kind == FileKind::File && self.core.master.lost.has(attr.inode) =>
            {
                false
            }
            _ => attrs
                .windows(2)
                .all(|two| self.quota(two[0].inode) == self.quota(two[1].inode)),
        };
        is_allowed
            && attrs
                .iter()
                .all(|attr| !self.is_squashed(attr.uid, attr.gid))
    }

    /// Whether a batch can be expected to sync a file's bytes within milliseconds.
    fn syncs_soon(&self, file: &Attr) -> bool {
        is_inline(file)
            || file.stored <= DEFERRED_BYTES_MAX
                && self.core.blocks.is_ready(self.session, file.policy)
    }

    /// Returns the leased inode under a name. The inner `None` means that the name is free.
    fn entry(&self, parent: &Attr, name: &Name) -> Option<Option<Attr>> {
        match self.core.attrs.name(parent.inode, name, self.now) {
            Some((Some(inode), _)) => self.leased(inode).map(Some),
            Some((None, _)) => Some(None),
            None => self
                .core
                .negative_cache
                .is_absent(parent, name)
                .then_some(None),
        }
    }

    /// Returns a leased directory in which `name` is free.
    fn with_free_name(&self, parent: InodeId, name: &Name) -> Option<Attr> {
        let parent = self.leased(parent)?;
        self.entry(&parent, name)?.is_none().then_some(parent)
    }

    fn predict(&self, change: &Change) -> Option<Changed> {
        let time = self.time;
        match change {
            Change::Make {
                parent,
                name,
                what,
                mode,
                caller,
            } => {
                let inode = InodeId(self.window.ids.clone()?.next()?);
                predict::make(
                    self.with_free_name(*parent, name)?,
                    inode,
                    (what, *mode, *caller),
                    time,
                )
            }
            Change::Link {
                inode,
                parent,
                name,
            } => predict::link(
                self.leased(*inode)?,
                self.with_free_name(*parent, name)?,
                time,
            ),
            Change::Unlink { parent, name }
            | Change::Rmdir { parent, name }
            | Change::Remove { parent, name, .. } => {
                let (parent, is_rmdir) = (self.leased(*parent)?, removal_kind(change)?);
                predict::remove(self.entry(&parent, name)??, parent, is_rmdir, time)
            }
            Change::Rename {
                parent,
                name,
                new_parent,
                new_name,
                mode,
            } => {
                let (from, to) = (self.leased(*parent)?, self.leased(*new_parent)?);
                let (moved, other) = (self.entry(&from, name)??, self.entry(&to, new_name)?);
                let may_move = match (mode, &other) {
                    (RenameMode::Exchange | RenameMode::Whiteout { .. }, _)
                    | (RenameMode::NoReplace, Some(_)) => false,
                    (_, None) => true,
                    (_, Some(other)) => other.stored == 0 || self.syncs_soon(&moved),
                };
                may_move.then(|| predict::rename((moved, from), (other, to), time))?
            }
            Change::SetAttr { inode, set } => predict::setattr(self.leased(*inode)?, set, time),
            _ => None,
        }
    }

    /// Defers a change of names or attributes, if that is possible and the change would succeed.
    pub(crate) fn defer(&mut self, change: &Change) -> Option<Reply<Changed>> {
        let answer = self
            .predict(change)
            .filter(|answer| self.is_certain(change, answer))?;
        let mut found: Vec<Stamp> = (answer.attrs().iter())
            .filter_map(|attr| self.leased(attr.inode))
            .map(|attr| Stamp::of(&attr))
            .collect();
        found.dedup();
        Some(self.accept(change, answer, found))
    }

    /// Queues a change with its predicted `answer`, and the stamps of the inodes that it has `found`.
    fn accept(&mut self, change: &Change, answer: Changed, found: Vec<Stamp>) -> Reply<Changed> {
        let needs_sync = matches!(&answer, Changed::Renamed { attr, other: Some(other), .. } if other.stored > 0 && !is_inline(attr));
        let attrs = answer.attrs();
        let mut entry = Entry::new(change.clone(), self.time, attrs[0].inode, found);
        entry.step.writer = Program::current().map(|program| program.writer(attrs[0], false));
        entry.needs_sync = needs_sync;
        self.core.listings.deferred(change, &answer);
        let (mut inode, mut quota) = (None, None);
        if let (Change::Make { parent, .. }, Changed::Made { attr, .. }) = (change, &answer) {
            inode = self.window.ids.as_mut().and_then(Iterator::next);
            quota = self.quota(*parent);
            let terms = Terms {
                quota,
                ..Terms::default()
            };
            self.window.leases.add(attr, terms, self.now);
        }

        Reply {
            source: Source {
                quota,
                ..self.push(entry, &attrs)
            },
            writes: inode.map(|_| PREDICTED_LEASE),
            answer,
        }
    }

    /// Defers the commit of bytes that end at offset `end` of `file`, which has no extended
    /// attributes. A `content` becomes the commit's extents, on disk if `sync`. Returns the new attributes.
    pub(crate) fn defer_commit(
        &mut self,
        (file, end): (Attr, u64),
        mut commit: FileCommit,
        (content, sync): (Option<Bytes>, bool),
        (space, writer): (Vec<Charge>, Option<Writer>),
    ) -> (Attr, Source) {
        commit.mtime = commit.mtime.min(self.time);
        let (found, needs_sync) = (
            Stamp::of(&file),
            content.is_some() && (sync || file.stored > 0),
        );
        let attr = predict::commit(file, end, commit.kill_privileges, commit.mtime);
        let since = commit.mtime;
        let mut entry = Entry {
            segments: Vec::from_iter(content.map(|bytes| (0, bytes))),
            policy: attr.policy,
            needs_sync,
            _space: Some(Arc::new(space)),
            ..Entry::commit(commit, self.time, found)
        };
        (entry.step.writer, entry.step.since) = (writer, since);
        let source = self.push(entry, &[&attr]);
        (attr, source)
    }

    fn push(&mut self, mut entry: Entry, attrs: &[&Attr]) -> Source {
        (entry.origin, entry.program) = (
            self.session.id,
            Program::current().map(|program| program.id),
        );
        if attrs.iter().any(|attr| self.is_acquired(attr.inode)) {
            self.core.demand.lock().of(Intent::Change).used(self.now);
        }
        Source {
            stamp: Some(self.stamp),
            deferred: self
                .session
                .window
                .push(&mut self.window, entry, attrs, self.now),
            ..Source::default()
        }
    }
}

/// Whether a file is certain to have no bytes in blocks, which could be unsynced (D3). Its only
/// change of content is then one small commit, which always goes inline.
fn is_inline(file: &Attr) -> bool {
    file.stored == 0 || file.data_version == 1 && file.size <= u64::from(INLINE_BYTES_MAX)
}
