//! Answers a miss across a network with the whole directory, so that its other names cost no round trip.

use crate::{file::acquire, fs::Dfs};
use dfs_host::task;
use dfs_proto::{id::InodeId, session::acquire::Survey};

impl Dfs {
    /// Caches a directory with its entries.
    pub(super) async fn survey(&self, inode: InodeId) -> Option<()> {
        let (core, master) = (&self.core, &self.core.master);
        let parent_of = |inode| core.attrs.parent(inode, core.now());
        let session = master
            .live_session()
            .filter(|live| live.window.unapplied(Some(inode)).is_none())?;
        let walked = parent_of(inode).and_then(|parent| core.misses.lock().walked(inode, parent));
        if master.is_distant() && core.minions.are_remote() {
            let minions = core.minions.clone();
            task::spawn_on(&core.runtime, async move { minions.dial_ahead().await });
        }
        let request = Survey {
            descends: walked.is_some(),
            directories: walked.unwrap_or_else(|| vec![inode]),
            root: InodeId::ROOT,
            squash: session.squash,
        };
        let reply = master.survey(&request).await?;
        // Unsent changes build on the cached state (W8).
        reply
            .source
            .stamp
            .filter(|stamp| master.lease.keeps(*stamp) && !master.backlog.is_pending())?;
        if reply.answer.is_empty() {
            core.misses.lock().refused();
        }
        for item in &reply.answer {
            acquire::cache(core, item, reply.source);
            if let Some(file) = self.table.get(item.attr.inode) {
                file.heard(&item.attr, reply.source);
            }
            if item.listing.is_some() {
                let parent = parent_of(item.attr.inode);
                core.misses.lock().listed(item, parent);
            }
        }
        Some(())
    }
}
