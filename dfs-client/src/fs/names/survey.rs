//! Answers a miss across a network with the whole directory, so that its other names cost no round trip.

use crate::{file::acquire, fs::Dfs};
use dfs_host::task;
use dfs_proto::{
    id::InodeId,
    session::distance::{SURVEYED_MAX, Survey},
};

impl Dfs {
    /// Caches a directory with its entries, if that is due. Returns whether the caller should look again.
    pub(in crate::fs) async fn survey_after_miss(&self, inode: InodeId, is_listing: bool) -> bool {
        let (core, now) = (&self.core, self.now());
        let needed = match (core.master.is_distant(), core.minions.are_remote()) {
            (true, _) => 1,
            (false, true) if is_listing => 1,
            (false, true) => 2,
            (false, false) => return false,
        };
        let is_due = core
            .attrs
            .old_attr(inode)
            .is_some_and(|attr| attr.size <= SURVEYED_MAX)
            && !core.master.backlog.is_pending()
            && core.surveys.lock().missed(inode, needed, now);
        is_due && Box::pin(self.survey(inode)).await.is_some()
    }

    async fn survey(&self, inode: InodeId) -> Option<()> {
        let (core, master) = (&self.core, &self.core.master);
        let parent_of = |inode| core.attrs.parent(inode, core.now());
        let session = master
            .live_session()
            .filter(|live| live.window.unapplied(Some(inode)).is_none())?;
        let walked = parent_of(inode).and_then(|parent| core.surveys.lock().walked(inode, parent));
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
            core.surveys.lock().refused();
        }
        for item in &reply.answer {
            acquire::cache(core, item, reply.source);
            if let Some(file) = self.table.get(item.attr.inode) {
                file.heard(&item.attr, reply.source);
            }
            if item.listing.is_some() {
                let parent = parent_of(item.attr.inode);
                core.surveys.lock().listed(item, parent);
            }
        }
        Some(())
    }
}
