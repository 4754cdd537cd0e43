//! Invalidates the kernel's pages of owned volumes before another machine can take them over (V6).
//!
//! The kernel serves cached pages without a request. A client that is cut off cannot learn of the takeover,
//! so it acts on its own silence. Reads then wait for the master, like all other calls.

use super::late::cached_places;
use crate::file::{core::Core, table::Table};
use dfs_proto::{id::InodeId, session::late::DEPTH_MAX, timing::VOLUME_CHECK_INTERVAL};
use std::sync::Arc;
use tokio::time::sleep;

/// Never returns.
pub(super) async fn guard(core: Arc<Core>, table: Arc<Table>) {
    let master = &core.master;
    loop {
        sleep(VOLUME_CHECK_INTERVAL).await;
        let owned = master.owned.lock().clone();
        let Some(session) = master.last_session().filter(|_| !owned.is_empty()) else {
            continue;
        };
        // A short lease ends at each failover, and the pages outlast that.
        let rest = (session.timing.lease).saturating_sub(master.lease_term(&session));
        if !master.lease.ends_by(core.now().saturating_sub(rest)) {
            continue;
        }
        let (places, top) = (cached_places(&core), master.top.lock().0);
        for inode in table.in_use() {
            let upwards = std::iter::successors(Some(inode), |at| Some(places(*at)?.parent));
            let path = Vec::from_iter(upwards.take(DEPTH_MAX));
            // A file whose place is unknown may be in a volume.
            let is_known = path.contains(&top) || path.contains(&InodeId::ROOT);
            if !is_known || path.iter().any(|at| owned.contains(at)) {
                core.attrs.doubt_pages(inode);
                core.cache_holder.forget_content(inode);
            }
        }
    }
}
