//! The session's open-file table, with lazy, batched closing of idle files.
//!
//! An idle file stays open for a while if it is leased. Reopening it then needs no request and
//! reuses its cached content.
//!
//! A file that is only read may not be open at the master at all; see `unlogged`.
//!
//! A file that mounts lock or write in turns stays open briefly even without a lease.
//!
//! `stages` makes the decisions. This file supplies the facts, and sends the closes.

pub(crate) mod journals;
mod stages;
mod unlogged;

pub(crate) use unlogged::scan_interval;

use crate::{
    error::Error,
    file::{File, core::Core, state::OpenRow},
    link::Session,
};
use dfs_host::task;
use dfs_proto::{
    change::Change, extent::INLINE_BYTES_MAX, id::InodeId, timing::CLOSE_DELAY, view::View,
};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use stages::{Limits, Need, Stages};
use std::{
    collections::HashMap,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};
use tokio::{sync::Notify, time::timeout};

/// Maximum inodes closed in one change.
pub(crate) const CLOSE_MAX: usize = 1024;

/// Interval between scans of the retained idle files.
pub(crate) const IDLE_SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum lease renewals in flight. The calls of programs queue behind them.
const RENEWALS_MAX: usize = 128;

const LIMITS: Limits = Limits {
    closed: CLOSE_MAX,
    kept: 16_384,
};

/// The files that are held open.
#[derive(Default)]
pub(crate) struct Table {
    files: Mutex<Stages<Arc<File>>>,
    /// Locked before the state of a file, and never with `files`.
    unlogged: Mutex<unlogged::Unlogged>,
    /// Files that have lost their locks. Their handles outlive their entries in `files`.
    unlocked: Mutex<Vec<Weak<File>>>,
    /// Held during a pass of lease renewals.
    renewing: Arc<tokio::sync::Mutex<()>>,
    /// Signals the end of an open or a close.
    closed: Notify,
    /// Signals a released file.
    pub(crate) released: Notify,
    /// Signals that another session waits for closes.
    pub(crate) awaited: Notify,
}

/// The exclusive right to open a file that is not held. Otherwise one open could truncate it while
/// another writes at its old end.
pub(crate) struct Opening {
    table: Arc<Table>,
    pub(crate) inode: InodeId,
}

impl Drop for Opening {
    fn drop(&mut self) {
        self.table.files.lock().end_request(self.inode, None);
        self.table.closed.notify_waiters();
    }
}

impl Table {
    /// The file, if it is held.
    pub(crate) fn get(&self, inode: InodeId) -> Option<Arc<File>> {
        self.files.lock().get(inode).cloned()
    }

    /// The file, if it is small and idle, and mounts use it in turns.
    pub(crate) fn awaiting_its_turn(&self, inode: InodeId) -> Option<Arc<File>> {
        self.get(inode).filter(|file| {
            file.is_contended.load(Ordering::Relaxed)
                && file.is_idle()
                && file.size() <= u64::from(INLINE_BYTES_MAX)
                && file.check_lost().is_ok()
                && !file.is_between_sessions()
        })
    }

    /// Returns all held files.
    pub(crate) fn all(&self) -> Vec<Arc<File>> {
        self.files.lock().all().cloned().collect()
    }

    /// Adds a handle to a held file, after any open or close in progress. Also returns the count of
    /// earlier errors, which the handle does not report. On `Err`, the caller must open the file.
    pub(crate) async fn hold(
        self: &Arc<Self>,
        inode: InodeId,
    ) -> Result<(Arc<File>, u64), Opening> {
        loop {
            let closed = self.closed.notified();
            tokio::pin!(closed);
            closed.as_mut().enable();
            {
                let mut files = self.files.lock();
                if let Some(held) = add_handle(&mut files, inode) {
                    return Ok(held);
                }
                if let Some(lost) = files.get(inode) {
                    // Existing handles fail; this open gets a fresh file.
                    lost.lose();
                    files.forget(inode);
                }
                if files.begin_open(inode) {
                    let table = self.clone();
                    return Err(Opening { table, inode });
                }
            }
            closed.await;
        }
    }

    /// As [`Table::hold`], but only for a file that is held now.
    pub(crate) fn try_hold(&self, inode: InodeId) -> Option<(Arc<File>, u64)> {
        add_handle(&mut self.files.lock(), inode)
    }

    /// Returns the right to add a file that is neither held nor in a request, for a rename or a view.
    pub(crate) fn try_begin_attempt(self: &Arc<Self>, inode: InodeId) -> Option<Opening> {
        let is_free = self.files.lock().begin_attempt(inode);
        is_free.then(|| Opening {
            table: self.clone(),
            inode,
        })
    }

    /// Adds a handle to a file that the master has just opened.
    pub(crate) fn add(
        &self,
        core: &Arc<Core>,
        session: &Arc<Session>,
        view: View,
        index: u64,
    ) -> (Arc<File>, u64) {
        self.add_with((core, session), view, index, OpenRow::default())
    }

    fn add_with(
        &self,
        (core, session): (&Arc<Core>, &Arc<Session>),
        view: View,
        index: u64,
        row: OpenRow,
    ) -> (Arc<File>, u64) {
        let mut files = self.files.lock();
        let inode = view.attr.inode;
        if let Some(held) = add_handle(&mut files, inode) {
            if row.is_logged() {
                held.0.state.lock().row.note_logged();
            }
            held.0.learn(view, index);
            return held;
        }
        if let Some(lost) = files.get(inode) {
            lost.lose();
        }
        let file = Arc::new(File::new(core.clone(), session.clone(), view, index));
        file.state.lock().row = row;
        let seen = file.hold();
        files.insert(inode, file.clone());
        (file, seen)
    }

    /// Adds a file of an earlier process. It replaces an older open of its inode.
    pub(crate) fn inherit(&self, file: Arc<File>) {
        self.files.lock().insert(file.inode, file);
    }

    /// Renews the ageing leases of open files. The kernel may serve their cached pages without any
    /// request.
    pub(crate) fn renew(&self, core: &Core) {
        let now = core.now();
        let old = |file: &Arc<File>| {
            let in_use = !file.is_idle() && !file.is_between_sessions();
            in_use && core.attrs.is_aging(file.inode, now)
        };
        let Ok(only_pass) = self.renewing.clone().try_lock_owned() else {
            return;
        };
        let files = Vec::from_iter(self.all().into_iter().filter(old));
        let pass = stream::iter(files).for_each_concurrent(RENEWALS_MAX, |file| async move {
            let renewal = task::spawn(async move {
                if let Err(error) = file.refresh().await {
                    tracing::debug!(inode = %file.inode, "lease renewal failed: {error}");
                }
            });
            // A renewal that waits continues without its slot.
            let _ = timeout(IDLE_SCAN_INTERVAL, renewal).await;
        });
        task::spawn_on(&core.runtime, async move {
            pass.await;
            drop(only_pass);
        });
    }

    /// Records the release of a file's last handle.
    pub(crate) fn release(&self, inode: InodeId) {
        self.files.lock().release(inode);
        self.released.notify_one();
    }

    /// Queues a file for closing if it is idle, because it is about to change or is lost.
    pub(crate) fn let_go(&self, inode: InodeId) {
        if self.files.lock().release(inode) {
            self.released.notify_one();
        }
    }

    /// Panics if the table's invariant is broken. No other thread may release a handle meanwhile.
    pub(crate) fn check(&self) {
        self.files.lock().check(|file| has_handle(file));
    }

    /// Closes the idle, flushed files that are not retained. Returns the pause before the next round,
    /// if any files remain.
    pub(crate) async fn close_idle(&self, core: &Core) -> Result<Option<Duration>, Error> {
        let _no_acquisition = core.closing.read().await;
        let (gone, again) = self
            .files
            .lock()
            .sweep(core.now(), LIMITS, |file| review(core, file));
        // The kernel's pages of lost files may hold data that was never sent.
        let lost = gone.iter().filter(|file| file.check_lost().is_err());
        lost.for_each(|file| file.lose());
        let outcome = close(core, &gone).await;
        let mut files = self.files.lock();
        for file in &gone {
            files.end_request(file.inode, outcome.is_err().then(|| file.clone()));
        }
        drop(files);
        self.closed.notify_waiters();
        let pause = if gone.len() < CLOSE_MAX {
            CLOSE_DELAY
        } else {
            Duration::ZERO
        };
        outcome.map(|()| again.then_some(pause))
    }

    /// Returns the inodes that are being closed.
    pub(crate) fn are_closing(&self) -> Vec<InodeId> {
        self.files.lock().closing()
    }

    /// Waits for any close of `inode` in progress.
    pub(crate) async fn until_closed(&self, inode: InodeId) {
        loop {
            let closed = self.closed.notified();
            tokio::pin!(closed);
            closed.as_mut().enable();
            if !self.files.lock().is_closing(inode) {
                return;
            }
            closed.await;
        }
    }

    /// Makes a file unusable if it has no handle. Returns whether it has none.
    pub(crate) fn lose_if_idle(&self, file: &File) -> bool {
        let _no_new_handle = self.files.lock();
        let is_idle = file.is_idle();
        if is_idle {
            file.state.lock().is_retired = true;
            file.lose();
        }
        is_idle
    }

    /// Removes a lost file. Its handles fail, and a new open gets the current state.
    pub(crate) fn forget(&self, lost: &Arc<File>) {
        let mut files = self.files.lock();
        if files.get(lost.inode).is_some_and(|f| Arc::ptr_eq(f, lost)) {
            files.forget(lost.inode);
        }
    }
}

/// Adds a handle to a held file, unless it is lost.
fn add_handle(files: &mut Stages<Arc<File>>, inode: InodeId) -> Option<(Arc<File>, u64)> {
    let file = files.get(inode).filter(|file| file.check_lost().is_ok())?;
    let held = (file.clone(), file.hold());
    files.hold(inode);
    Some(held)
}

fn has_handle(file: &File) -> bool {
    file.state.lock().handles > 0
}

/// Returns the reason to leave a file open. An idle file releases its dedicated block.
fn review(core: &Core, file: &File) -> Need {
    if has_handle(file) {
        return Need::Handle;
    }
    // Only a file in the table learns of the backlog's delivery, which a flush may await.
    if !file.is_idle() || file.state.lock().is_collected {
        return Need::Unsent;
    }
    file.give_back_stream();
    // The last close releases all locks, even if their unlock failed.
    match is_worth_keeping(core, file.inode) && !file.locks.ever() {
        true if !file.state.lock().row.may_exist() => Need::Distant,
        true if file.is_unused.load(Ordering::Relaxed) => Need::Expected,
        // No reader waits for a file without a write lease.
        true if core.master.is_distant() && !file.state.lock().lease.is_usable() => Need::Distant,
        true => Need::Leased,
        false if is_used_in_turns(core, file) => Need::Turns,
        false => Need::Nothing,
    }
}

/// Whether an idle file could be reopened without a request.
fn is_worth_keeping(core: &Core, inode: InodeId) -> bool {
    let known = core.attrs.attr(inode, core.now());
    !core.is_leaving() && known.is_some_and(|(attr, _)| attr.links > 0)
}

/// Whether an idle file is likely to be locked or written again soon, and its close would release nothing.
fn is_used_in_turns(core: &Core, file: &File) -> bool {
    let is_named = || {
        core.attrs
            .old_attr(file.inode)
            .is_some_and(|attr| attr.links > 0)
    };
    file.is_contended.load(Ordering::Relaxed)
        && file.is_logged()
        && file.locks.are_released()
        && file.check_lost().is_ok()
        && !core.is_leaving()
        && is_named()
}

async fn close(core: &Core, gone: &[Arc<File>]) -> Result<(), Error> {
    let mut by_session: HashMap<u64, (Arc<Session>, Vec<InodeId>)> = HashMap::new();
    for file in gone.iter().filter(|file| file.state.lock().row.may_exist()) {
        let session = file.session();
        let list = by_session.entry(session.id.0);
        let (_, inodes) = list.or_insert_with(|| (session, Vec::new()));
        inodes.push(file.inode);
    }
    for (session, inodes) in by_session.into_values() {
        match core.master.change(&session, Change::Close { inodes }).await {
            // An ended session holds no files.
            Ok(_) | Err(Error::SessionLost) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
