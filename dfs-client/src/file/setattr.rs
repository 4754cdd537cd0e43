//! Attributes are set in order with what was written: after all that came before is committed, also
//! what is cut off next, because until that is done it is there for whoever reads.

use super::{quota::but_for_quotas, state::File};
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

/// While a file is emptied nobody writes to it: what went to its old end would be far behind the new one.
struct Truncating<'a>(&'a File);

impl Truncating<'_> {
    fn of(file: &File) -> Truncating<'_> {
        file.state.lock().truncating += 1;
        Truncating(file)
    }
}

impl Drop for Truncating<'_> {
    fn drop(&mut self) {
        let Truncating(file) = self;
        file.state.lock().truncating -= 1;
        file.progress.notify_waiters();
    }
}

impl File {
    /// The lane, once all that was written before is committed: what another thread wrote meanwhile, and a
    /// flush took, has its place before, too. An error at the deadline, when whoever asked is told so: done
    /// later, a change would be made of newer bytes.
    pub(super) async fn in_order(self: &Arc<Self>) -> Result<MutexGuard<'_, ()>, Error> {
        let until = Instant::now() + self.core.settings.operation_timeout.mul_f32(0.95);
        let before = async {
            self.settled().await?;
            but_for_quotas(self.flush().await)?;
            let lane = self.lane.lock().await;
            but_for_quotas(self.commit_held(false).await.map(drop))?;
            Ok(lane)
        };
        let before = timeout_at(until, before).await;
        before.unwrap_or_else(|_| Err(self.gave_up("what was written before")))
    }

    /// Sets attributes, size included.
    pub(crate) async fn setattr(self: &Arc<Self>, set: SetAttr) -> Result<Attr, Error> {
        let _lane = self.in_order().await?;
        let resized = set.size;
        let change = Change::SetAttr {
            inode: self.inode,
            set,
        };
        let told = self.core.master.change(&self.session(), change).await?;
        let Reply { source, answer, .. } = told;
        let Changed::Attr(attr) = answer else {
            return Err(Error::Unfitting("to SetAttr".to_owned()));
        };
        self.changed((&attr, resized.is_some()), source, |state| {
            if let Some(size) = resized {
                state.content.resize(size);
            }
        });
        Ok(self.attr())
    }

    /// Truncates to nothing while opening, in one change; answers the file afterwards.
    pub(crate) async fn open_truncated(
        self: &Arc<Self>,
        kill_privileges: bool,
    ) -> Result<(View, Source), Error> {
        let _nobody_writes = Truncating::of(self);
        let _lane = self.in_order().await?;
        let change = Change::Open {
            inode: self.inode,
            truncate: true,
            kill_privileges,
        };
        let told = self.core.master.change(&self.session(), change).await?;
        let Changed::Opened(view) = told.answer else {
            return Err(Error::Unfitting("to Open".to_owned()));
        };
        self.learn(view.clone(), told.source.index);
        self.note_claim(told.source, told.writes);
        Ok((view, told.source))
    }
}
