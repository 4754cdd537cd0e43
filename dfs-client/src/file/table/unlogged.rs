//! The files that are open on one side only: programs read them under a lease alone (L4), or an acquisition
//! has opened them ahead of any program.
//!
//! Most files of a data set are closed within milliseconds, and a logged open would wait for the masters'
//! disks. The open is logged once it lasts, and before any removal that could free the file. Another
//! client's removal recalls the lease. This client's own does not, so it announces itself here.

use super::{IDLE_SCAN_INTERVAL, Table};
use crate::{
    error::Error,
    file::{File, core::Core, state::OpenRow},
    link::Session,
    outbox::ACQUIRED_IDLE_MAX,
    read::HEAD_BYTES_MAX,
};
use dfs_proto::{
    attr::Attr,
    extent::FileRange,
    id::InodeId,
    session::acquire::ACQUIRED_MAX,
    view::{Content, Layout, View},
};
use futures::future::{join_all, try_join_all};
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::task::coop::unconstrained;

/// The time after which an open is logged. A mount that is cut off earlier can lose the file to a removal.
const UNLOGGED_MAX: Duration = Duration::from_secs(1);

/// The unlogged files that may have a handle.
#[derive(Default)]
pub(super) struct Unlogged {
    /// Each file with the time of its open.
    files: BTreeMap<InodeId, (Duration, Arc<File>)>,
    removals: usize,
}

impl Unlogged {
    /// Drops the files that need no open any more, and returns those that the caller `wants`.
    fn due(&mut self, wants: impl Fn(Duration, &File) -> bool) -> Vec<Arc<File>> {
        self.files.retain(|_, (_, file)| {
            let state = file.state.lock();
            state.handles > 0 && state.row.is_due() && !state.errors.is_lost()
        });
        let wanted = self.files.values().filter(|(at, file)| wants(*at, file));
        wanted.map(|(_, file)| file.clone()).collect()
    }
}

/// A removal in flight. No open stays unlogged until this is dropped.
pub(crate) struct Removal<'a>(&'a Table);

impl Drop for Removal<'_> {
    fn drop(&mut self) {
        self.0.unlogged.lock().removals -= 1;
    }
}

impl Table {
    /// Adds a handle to a file that the master has only described.
    pub(crate) fn add_viewed(
        &self,
        core: &Arc<Core>,
        session: &Arc<Session>,
        view: View,
        index: u64,
    ) -> (Arc<File>, u64) {
        self.add_with((core, session), view, index, OpenRow::unlogged())
    }

    /// Adds a file of a preview without a handle. Returns false if the table knows it already.
    pub(crate) fn add_previewed(
        &self,
        core: &Arc<Core>,
        session: &Arc<Session>,
        view: View,
        index: u64,
    ) -> bool {
        let (inode, mut files) = (view.attr.inode, self.files.lock());
        if files.knows(inode) {
            return false;
        }
        let at = core.upcoming.lock().push(&view.attr);
        let file = File::new(core.clone(), session.clone(), view, index);
        file.state.lock().row = OpenRow::unlogged();
        file.is_unused.store(true, Ordering::Relaxed);
        file.upcoming_at.store(at, Ordering::Relaxed);
        files.insert(inode, Arc::new(file));
        files.release(inode)
    }

    /// Returns whether the open of a file that has got a handle is logged, or can be logged later.
    pub(crate) fn postpone_open(&self, core: &Core, file: &Arc<File>) -> bool {
        if file.is_logged() {
            return true;
        }
        let (mut unlogged, now) = (self.unlogged.lock(), core.now());
        let known = unlogged.files.get(&file.inode);
        if known.is_none_or(|(_, known)| !Arc::ptr_eq(known, file)) {
            unlogged.files.insert(file.inode, (now, file.clone()));
        }
        let is_calm = unlogged.removals == 0;
        drop(unlogged);
        // A recall ends the lease before it looks for the file, so one of the two notices the other.
        is_calm && super::is_worth_keeping(core, file.inode) && !core.master.backlog.is_pending()
    }

    /// Starts to log the opens that have lasted. The first attempt is for many files at once.
    pub(crate) fn log_lasting_opens(&self, core: &Core) {
        let now = core.now();
        let lasts =
            |at, file: &File| at + UNLOGGED_MAX <= now && !file.state.lock().row.is_requested();
        let mut lasting = self.unlogged.lock().due(lasts);
        for file in lasting.extract_if(.., |file| file.state.lock().row.may_exist()) {
            file.start_open(false);
        }
        for files in lasting.chunks(ACQUIRED_MAX as usize) {
            File::start_opens(core, files);
        }
    }

    /// Logs the opens of the files whose leases have just ended.
    pub(crate) async fn log_recalled_opens(&self, is_recalled: impl Fn(InodeId) -> bool) {
        let recalled = self.unlogged.lock().due(|_, file| is_recalled(file.inode));
        unconstrained(join_all(recalled.iter().map(File::log_open_for_recall))).await;
    }

    /// Logs all opens, because a name may denote any file by the time of its removal. Hold the result
    /// until the caches have the removal's reply.
    pub(crate) async fn before_removal(&self) -> Result<Removal<'_>, Error> {
        let files = {
            let mut unlogged = self.unlogged.lock();
            unlogged.removals += 1;
            unlogged.due(|_, _| true)
        };
        let removal = Removal(self);
        let logged = files.iter().map(async |file| match file.log_open().await {
            Err(Error::Refused(_)) => Ok(()),
            outcome => outcome,
        });
        try_join_all(Vec::from_iter(logged)).await.map(|_| removal)
    }
}

/// The interval between scans for idle inodes.
pub(crate) fn scan_interval(has_acquired: bool) -> Duration {
    match has_acquired {
        true => ACQUIRED_IDLE_MAX / 4,
        false => IDLE_SCAN_INTERVAL,
    }
}

impl Table {
    /// Adds a file without a handle, or returns the one that the session holds already. Leaves a file
    /// that is lost or being opened alone.
    pub(crate) fn add_acquired(
        &self,
        core: &Arc<Core>,
        session: &Arc<Session>,
        (attr, content): (&Attr, Option<Content>),
        index: u64,
    ) -> Option<Arc<File>> {
        let (inode, mut files) = (attr.inode, self.files.lock());
        if files.is_opening(inode) {
            return None;
        }
        let file = files.get(inode).cloned().unwrap_or_else(|| {
            let is_known = content.is_some();
            let content = content.unwrap_or_else(|| Content::Extents(Layout::default()));
            let file = File::new(
                core.clone(),
                session.clone(),
                View {
                    attr: attr.clone(),
                    content,
                },
                index,
            );
            if !is_known {
                file.doubt_content();
            }
            file.is_unused.store(true, Ordering::Relaxed);
            file.upcoming_at
                .store(core.upcoming.lock().push(attr), Ordering::Relaxed);
            let file = Arc::new(file);
            files.insert(inode, file.clone());
            file
        });
        file.state.lock().row.note_logged();
        if file.is_unused.load(Ordering::Relaxed) {
            files.acquire(inode, core.now());
        }
        (file.session().id == session.id && file.check_lost().is_ok()).then_some(file)
    }

    pub(crate) fn has_acquired(&self) -> bool {
        self.files.lock().has_brief()
    }

    /// Has all unused acquired files closed in the next round.
    pub(crate) fn expire_acquired(&self) {
        self.files.lock().expire_acquired();
        self.released.notify_one();
    }

    /// Prefetches the files that follow an acquired one, at its first read.
    pub(crate) fn read_upcoming(&self, core: &Core, file: &File) {
        let at = file.upcoming_at.swap(0, Ordering::Relaxed);
        if at == 0 {
            return;
        }
        let reach = core.minions.fetched_at_once().unwrap_or(u64::MAX);
        let (size, guesses) = (
            file.size(),
            core.master.is_distant() && !core.minions.is_congested(),
        );
        let next = core.upcoming.lock().read((at, size), reach, guesses);
        let head = core.habits.lock().head;
        let units = next.into_iter().filter_map(|(inode, bytes)| {
            let head = head.filter(|_| bytes > HEAD_BYTES_MAX);
            let start = FileRange::of(0, head.unwrap_or(bytes));
            Some(self.get(inode)?.units(start, head.is_none()))
        });
        core.fetcher.read_ahead(units.flatten());
    }
}
