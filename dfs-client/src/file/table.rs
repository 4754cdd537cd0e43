//! The session's open-file table, with lazy, batched closing of idle files.
//!
//! An idle file stays open for a while if it is leased. Reopening it then needs no request and
//! reuses its cached content.
//!
//! A file that mounts lock or write in turns stays open briefly even without a lease.
//!
//! An inode is in `files` (open at the master), in `closing`, in `opening`, or in none. Opens wait
//! while it is in `closing` or `opening`.

mod acquired;
pub(crate) mod journals;

pub(crate) use acquired::scan_interval;

use crate::{
    error::Error,
    file::{File, core::Core},
    link::Session,
};
use dfs_host::task;
use dfs_proto::{change::Change, extent::INLINE_BYTES_MAX, id::InodeId, view::View};
use lru::LruCache;
use parking_lot::Mutex;
use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};
use tokio::sync::Notify;

/// Maximum inodes closed in one change.
pub(crate) const CLOSE_MAX: usize = 1024;

/// Delay for batching closes.
pub(crate) const CLOSE_DELAY: Duration = Duration::from_millis(50);

/// Interval between scans of the retained idle files.
pub(crate) const IDLE_SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum time and count for retaining idle files. The time is short: if this client dies, readers
/// of those files wait for its session to expire.
const KEEP: Duration = Duration::from_secs(30);
const KEPT_MAX: usize = 16_384;

/// The files that are held open.
pub(crate) struct Table {
    files: Mutex<HashMap<InodeId, Arc<File>>>,
    /// Files whose last handle was released.
    idle: Mutex<Vec<InodeId>>,
    /// The retained idle files, with the time at which each became idle.
    kept: Mutex<LruCache<InodeId, Duration>>,
    /// The acquired files, with the time of the acquisition.
    acquired: Mutex<LruCache<InodeId, Duration>>,
    /// The idle files that were locked or written elsewhere, with the time at which each became idle.
    lingering: Mutex<LruCache<InodeId, Duration>>,
    closing: Mutex<HashSet<InodeId>>,
    opening: Mutex<HashSet<InodeId>>,
    /// Files whose close did not reach the master.
    unreported: Mutex<Vec<Arc<File>>>,
    /// Files that have lost their locks.
    unlocked: Mutex<Vec<Weak<File>>>,
    /// Signals that an inode has left `closing` or `opening`.
    closed: Notify,
    /// Signals a new entry in `idle`.
    pub(crate) released: Notify,
    /// Signals that another session waits for closes.
    pub(crate) awaited: Notify,
}

impl Default for Table {
    fn default() -> Table {
        Table {
            files: Mutex::default(),
            idle: Mutex::default(),
            kept: Mutex::new(LruCache::unbounded()),
            acquired: Mutex::new(LruCache::unbounded()),
            lingering: Mutex::new(LruCache::unbounded()),
            closing: Mutex::default(),
            opening: Mutex::default(),
            unreported: Mutex::default(),
            unlocked: Mutex::default(),
            closed: Notify::default(),
            released: Notify::default(),
            awaited: Notify::default(),
        }
    }
}

/// The exclusive right to open a file that is not held. Otherwise one open could truncate it while
/// another writes at its old end.
pub(crate) struct Opening {
    table: Arc<Table>,
    inode: InodeId,
}

impl Drop for Opening {
    fn drop(&mut self) {
        self.table.opening.lock().remove(&self.inode);
        self.table.closed.notify_waiters();
    }
}

impl Table {
    /// The file, if it is held.
    pub(crate) fn get(&self, inode: InodeId) -> Option<Arc<File>> {
        self.files.lock().get(&inode).cloned()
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
        self.files.lock().values().cloned().collect()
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
                if let Some(file) = files.get(&inode) {
                    if file.check_lost().is_ok() {
                        return Ok((file.clone(), file.hold()));
                    }
                    // Existing handles fail; this open gets a fresh file.
                    file.lose();
                    files.remove(&inode);
                }
                if !self.closing.lock().contains(&inode) && self.opening.lock().insert(inode) {
                    // Drop an unreported close, which would undo the new open.
                    self.unreported.lock().retain(|file| file.inode != inode);
                    let table = self.clone();
                    return Err(Opening { table, inode });
                }
            }
            closed.await;
        }
    }

    /// As [`Table::hold`], but only for a file that is held now.
    pub(crate) fn try_hold(&self, inode: InodeId) -> Option<(Arc<File>, u64)> {
        let files = self.files.lock();
        let file = files.get(&inode).filter(|file| file.check_lost().is_ok())?;
        Some((file.clone(), file.hold()))
    }

    /// Adds a handle to a file that the master has just opened.
    pub(crate) fn add(
        &self,
        core: &Arc<Core>,
        session: &Arc<Session>,
        view: View,
        index: u64,
    ) -> (Arc<File>, u64) {
        let mut files = self.files.lock();
        let known = files.get(&view.attr.inode);
        if let Some(file) = known.filter(|file| file.check_lost().is_ok()) {
            let seen = file.hold();
            file.learn(view, index);
            return (file.clone(), seen);
        }
        if let Some(lost) = known {
            lost.lose();
        }
        let inode = view.attr.inode;
        let file = Arc::new(File::new(core.clone(), session.clone(), view, index));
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
        for file in self.all().into_iter().filter(old) {
            task::spawn_on(&core.runtime, async move {
                if let Err(error) = file.refresh().await {
                    tracing::debug!(inode = %file.inode, "lease renewal failed: {error}");
                }
            });
        }
    }

    /// Records the release of a file's last handle.
    pub(crate) fn release(&self, inode: InodeId) {
        self.idle.lock().push(inode);
        self.released.notify_one();
    }

    /// Queues a file for closing if it is idle, because it is about to change or is lost.
    pub(crate) fn let_go(&self, inode: InodeId) {
        if self.files.lock().contains_key(&inode) {
            self.release(inode);
        }
    }

    /// Moves the files to close from `files` to `closing`. Also returns whether any remain.
    fn take_closable(&self, core: &Core) -> (Vec<Arc<File>>, bool) {
        let mut idle = std::mem::take(&mut *self.idle.lock());
        let now = core.now();
        idle.sort_unstable();
        idle.dedup();
        let mut stay = Vec::new();
        let mut gone: Vec<Arc<File>> = Vec::new();
        {
            let mut files = self.files.lock();
            let mut closing = self.closing.lock();
            // Skip reopened files; they are closed again later.
            let unreported = std::mem::take(&mut *self.unreported.lock());
            for file in unreported {
                if !files.contains_key(&file.inode) && closing.insert(file.inode) {
                    gone.push(file);
                }
            }
            for inode in idle {
                let Some(file) = files.get(&inode) else {
                    continue;
                };
                if !file.is_idle() {
                    // The file is reopened or unflushed. A reopened file is queued again at its
                    // release.
                    if file.is_unsent() || file.is_unlocking() {
                        stay.push(inode);
                    }
                // The last close releases all locks, even if their unlock failed.
                } else if is_worth_keeping(core, inode) && !file.locks.ever() {
                    file.give_back_stream();
                    self.kept.lock().put(inode, now);
                    self.lingering.lock().pop(&inode);
                } else if is_used_in_turns(core, file) {
                    file.give_back_stream();
                    self.kept.lock().pop(&inode);
                    self.lingering.lock().put(inode, now);
                } else if gone.len() >= CLOSE_MAX {
                    stay.push(inode);
                } else {
                    closing.insert(inode);
                    gone.extend(files.remove(&inode));
                }
            }
            let mut kept = self.kept.lock();
            while let Some((inode, since)) = kept.peek_lru().map(|(inode, since)| (*inode, *since))
            {
                let too_old = since + KEEP <= now || !is_worth_keeping(core, inode);
                let idle = files.get(&inode).is_some_and(|file| file.is_idle());
                if gone.len() >= CLOSE_MAX || (idle && !too_old && kept.len() <= KEPT_MAX) {
                    break;
                }
                kept.pop_lru();
                let is_dear = kept.len() < KEPT_MAX
                    && core.master.is_distant()
                    && is_worth_keeping(core, inode);
                if idle && is_dear && !files[&inode].state.lock().lease.is_usable() {
                    // No reader waits for a file without a write lease.
                    kept.put(inode, now);
                } else if idle {
                    closing.insert(inode);
                    gone.extend(files.remove(&inode));
                }
            }
        }
        self.take_unused(now, &mut gone);
        let again = !stay.is_empty() || gone.len() >= CLOSE_MAX;
        self.idle.lock().extend(stay);
        (gone, again)
    }

    /// Closes the idle, flushed files that are not retained. Returns the pause before the next round,
    /// if any files remain.
    pub(crate) async fn close_idle(&self, core: &Core) -> Result<Option<Duration>, Error> {
        let _no_acquisition = core.closing.read().await;
        let (gone, again) = self.take_closable(core);
        // The kernel's pages of lost files may hold data that was never sent.
        let lost = gone.iter().filter(|file| file.check_lost().is_err());
        lost.for_each(|file| file.lose());
        let outcome = close(core, &gone).await;
        if outcome.is_err() {
            self.unreported.lock().extend(gone.iter().cloned());
        }
        let mut closing = self.closing.lock();
        for file in &gone {
            closing.remove(&file.inode);
        }
        drop(closing);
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
        self.closing.lock().iter().copied().collect()
    }

    /// Waits for any close of `inode` in progress.
    pub(crate) async fn until_closed(&self, inode: InodeId) {
        loop {
            let closed = self.closed.notified();
            tokio::pin!(closed);
            closed.as_mut().enable();
            if !self.closing.lock().contains(&inode) {
                return;
            }
            closed.await;
        }
    }

    /// Makes a file unusable if it has no handle. Returns whether it has none.
    pub(crate) fn lose_if_idle(&self, file: &File) -> bool {
        let _no_new_handle = self.files.lock();
        file.is_idle().then(|| file.lose()).is_some()
    }

    /// Removes a lost file. Its handles fail, and a new open gets the current state.
    pub(crate) fn forget(&self, lost: &Arc<File>) {
        let mut files = self.files.lock();
        if files.get(&lost.inode).is_some_and(|f| Arc::ptr_eq(f, lost)) {
            files.remove(&lost.inode);
        }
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
        && file.locks.are_released()
        && file.check_lost().is_ok()
        && !core.is_leaving()
        && is_named()
}

async fn close(core: &Core, gone: &[Arc<File>]) -> Result<(), Error> {
    let mut by_session: HashMap<u64, (Arc<Session>, Vec<InodeId>)> = HashMap::new();
    for file in gone {
        file.give_back_stream();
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
