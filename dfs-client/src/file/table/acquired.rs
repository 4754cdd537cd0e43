//! The files that an acquisition has opened ahead of any program. They close soon unless one follows.

use super::{IDLE_SCAN_INTERVAL, Table};
use crate::{
    file::{File, core::Core},
    link::Session,
    outbox::ACQUIRED_IDLE_MAX,
    read::HEAD_BYTES_MAX,
};
use dfs_proto::{
    attr::Attr,
    extent::FileRange,
    view::{Content, Layout, View},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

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
