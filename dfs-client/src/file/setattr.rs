//! setattr and truncate, ordered after the commit of all earlier writes.
//!
//! This includes data about to be truncated, because readers must see it until then.

use super::{
    quota::ignore_quota_error,
    state::{ALL, File, Mapping},
};
use crate::{
    error::Error,
    link::{Reply, Source},
};
use dfs_proto::{
    attr::{Attr, SetAttr},
    change::{Change, Changed},
    extent::FileRange,
    view::View,
};
use std::sync::Arc;
use tokio::{
    sync::MutexGuard,
    time::{Instant, timeout_at},
};

/// The turn of a change other than a commit. It blocks writes, because an append at the old end would
/// land far beyond a new one.
pub(super) struct Turn<'a> {
    file: &'a File,
    _alone: MutexGuard<'a, ()>,
}

impl Turn<'_> {
    /// Makes the change, and returns the lane for applying its reply.
    ///
    /// The lane is free meanwhile. The change may wait for another client, whose own change waits for
    /// the commit of this client's mapped pages (L3).
    pub(super) async fn change(
        &self,
        change: Change,
    ) -> Result<(Reply<Changed>, MutexGuard<'_, ()>), Error> {
        let file = self.file;
        let reply = file.core.master.change(&file.session(), change).await?;
        Ok((reply, file.lane.lock().await))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.file.state.lock().lease.end_change();
        self.file.progress.notify_waiters();
    }
}

impl File {
    /// Takes the turn and commits all earlier writes, including batches that other threads flushed
    /// meanwhile. Fails by the caller's deadline, because a late change would affect newer data.
    pub(super) async fn in_order(self: &Arc<Self>) -> Result<Turn<'_>, Error> {
        let until = Instant::now() + self.core.settings.operation_timeout.mul_f32(0.95);
        let before = async {
            let _alone = self.changing.lock().await;
            self.state.lock().lease.begin_change();
            let turn = Turn { file: self, _alone };
            self.settled().await?;
            let flushed = self.flush().await;
            if flushed.is_ok() {
                self.state.lock().buffered.release();
            }
            ignore_quota_error(flushed)?;
            let _lane = self.lane.lock().await;
            ignore_quota_error(self.commit_held(false).await.map(drop))?;
            self.check_lost()?;
            Ok(turn)
        };
        let before = timeout_at(until, before).await;
        before.unwrap_or_else(|_| Err(self.gave_up("the commit of earlier writes")))
    }

    /// Sets attributes, size included.
    pub(crate) async fn setattr(self: &Arc<Self>, set: SetAttr) -> Result<Attr, Error> {
        let turn = self.in_order().await?;
        let resized = set.size;
        let change = Change::SetAttr {
            inode: self.inode,
            set,
        };
        let (reply, _lane) = turn.change(change).await?;
        let Reply { source, answer, .. } = reply;
        let Changed::Attr(attr) = answer else {
            return Err(Error::Unfitting("to SetAttr".to_owned()));
        };
        self.changed((&attr, resized.is_some()), source, |committed| {
            if let Some(size) = resized {
                committed.content.resize(size);
            }
        });
        if let Some(size) = resized {
            self.state
                .lock()
                .origins
                .renew(FileRange::of(size, u64::MAX));
        }
        Ok(self.attr())
    }

    /// Opens and truncates to zero in one change; returns the resulting file.
    pub(crate) async fn open_truncated(
        self: &Arc<Self>,
        kill_privileges: bool,
    ) -> Result<(View, Source), Error> {
        let turn = self.in_order().await?;
        // The kernel goes on writing back the pages of other handles during such an open.
        if self.may_be_mapped() && !self.is_alone() {
            self.state.lock().mapping = Mapping::Passed;
        }
        let change = Change::Open {
            inode: self.inode,
            truncate: true,
            kill_privileges,
        };
        let (reply, _lane) = turn.change(change).await?;
        let Changed::Opened(view) = reply.answer else {
            return Err(Error::Unfitting("to Open".to_owned()));
        };
        self.learn(view.clone(), reply.source.index);
        self.state.lock().origins.renew(ALL);
        self.note_truncated(reply.source.index);
        self.note_claim(reply.source, reply.writes);
        Ok((view, reply.source))
    }
}
