//! setattr and truncate, ordered after the commit of all earlier writes.
//!
//! This includes data about to be truncated, because readers must see it until then.

use super::{quota::ignore_quota_error, state::File};
use crate::{
    error::Error,
    link::{Reply, Source},
};
use dfs_proto::{
    attr::{Attr, SetAttr},
    change::{Change, Changed},
    view::View,
};
use std::sync::Arc;
use tokio::{
    sync::MutexGuard,
    time::{Instant, timeout_at},
};

/// Blocks writes during a truncation. An append at the old end would land far beyond the new one.
struct Truncating<'a>(&'a File);

impl Truncating<'_> {
    fn of(file: &File) -> Truncating<'_> {
        file.state.lock().lease.begin_truncate();
        Truncating(file)
    }
}

impl Drop for Truncating<'_> {
    fn drop(&mut self) {
        let Truncating(file) = self;
        file.state.lock().lease.end_truncate();
        file.progress.notify_waiters();
    }
}

impl File {
    /// Acquires the lane after committing all earlier writes, including batches that other threads
    /// flushed meanwhile. Fails by the caller's deadline, because a late change would affect newer
    /// data.
    pub(super) async fn in_order(self: &Arc<Self>) -> Result<MutexGuard<'_, ()>, Error> {
        let until = Instant::now() + self.core.settings.operation_timeout.mul_f32(0.95);
        let before = async {
            self.settled().await?;
            ignore_quota_error(self.flush().await)?;
            let lane = self.lane.lock().await;
            ignore_quota_error(self.commit_held(false).await.map(drop))?;
            self.check_lost()?;
            Ok(lane)
        };
        let before = timeout_at(until, before).await;
        before.unwrap_or_else(|_| Err(self.gave_up("the commit of earlier writes")))
    }

    /// Sets attributes, size included.
    pub(crate) async fn setattr(self: &Arc<Self>, set: SetAttr) -> Result<Attr, Error> {
        let _lane = self.in_order().await?;
        let resized = set.size;
        let change = Change::SetAttr {
            inode: self.inode,
            set,
        };
        let reply = self.core.master.change(&self.session(), change).await?;
        let Reply { source, answer, .. } = reply;
        let Changed::Attr(attr) = answer else {
            return Err(Error::Unfitting("to SetAttr".to_owned()));
        };
        self.changed((&attr, resized.is_some()), source, |committed| {
            if let Some(size) = resized {
                committed.content.resize(size);
            }
        });
        Ok(self.attr())
    }

    /// Opens and truncates to zero in one change; returns the resulting file.
    pub(crate) async fn open_truncated(
        self: &Arc<Self>,
        kill_privileges: bool,
    ) -> Result<(View, Source), Error> {
        let _no_writes = Truncating::of(self);
        let _lane = self.in_order().await?;
        let change = Change::Open {
            inode: self.inode,
            truncate: true,
            kill_privileges,
        };
        let reply = self.core.master.change(&self.session(), change).await?;
        let Changed::Opened(view) = reply.answer else {
            return Err(Error::Unfitting("to Open".to_owned()));
        };
        self.learn(view.clone(), reply.source.index);
        self.note_truncated(reply.source.index);
        self.note_claim(reply.source, reply.writes);
        Ok((view, reply.source))
    }
}
