//! The predecessor's side of a handover: it leaves nothing in the journal that a crash would lose.

use super::{Dfs, reset, succession::Inheritance};
use crate::{
    error::{Error, HandoverError},
    tasks,
};
use futures::future::join_all;
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::timeout;

/// Maximum wait for the last reset, which the successor repeats.
const RESET_WAIT: Duration = Duration::from_millis(300);

/// A client that is about to hand its session over. Dropping this returns it to normal work.
#[derive(Debug)]
pub struct Handover {
    dfs: Dfs,
    had_write_behind: bool,
}

impl Drop for Handover {
    fn drop(&mut self) {
        let core = &self.dfs.core;
        core.is_leaving.store(false, Ordering::Relaxed);
        core.write_behind
            .store(self.had_write_behind, Ordering::Relaxed);
    }
}

impl Dfs {
    /// Stops deferring changes, and has the cache holder drop all names and attributes. Cancel-safe.
    pub async fn prepare_handover(&self) -> Handover {
        let core = &self.core;
        let had_write_behind = core.write_behind.swap(false, Ordering::Relaxed);
        let handover = Handover {
            dfs: self.clone(),
            had_write_behind,
        };
        let (inodes, names) = {
            let _no_grants = core.gate.write();
            core.is_leaving.store(true, Ordering::Relaxed);
            (core.attrs.inodes(), core.attrs.names())
        };
        if let Some(session) = core.master.live_session() {
            session.window.update_leases(|leases| leases.release_all());
            session.window.end_span();
        }
        core.cache_holder.forget_all(inodes, names).await;
        core.cache_holder.until_names_expired().await;
        handover
    }

    async fn sync_for_handover(self) -> Result<(), Error> {
        let core = &self.core;
        // Other clients may stop waiting for a successor that is slow to start.
        self.table.before_removal().await?;
        let files = self.table.all().into_iter().filter(|file| file.is_unsent());
        // The journal has the errors of these flushes.
        join_all(files.map(|file| async move { file.flush().await })).await;
        core.master.drain_current().await?;
        while self.table.close_idle(core).await? == Some(Duration::ZERO) {}
        tasks::report_accesses(core).await;
        core.blocks
            .sync_and_report(&*core.master.session().await?)
            .await;
        // A stale file is harmless.
        let _ = self.saver.update(false).await;
        core.master.sync_names(&[]).await
    }
}

impl Handover {
    /// Makes the work so far durable. Cancel-safe.
    pub async fn sync(&self) -> Result<(), Error> {
        // A cancelled change would suspend the lease.
        let synced = self
            .dfs
            .core
            .runtime
            .spawn(self.dfs.clone().sync_for_handover());
        synced.await.unwrap_or(Err(Error::ShutDown))
    }

    /// Stops the client without ending its session. No call may have run since [`Handover::sync`] began,
    /// except waits for locks. After an error, the client works as before (J6).
    pub async fn finish(&self) -> Result<(), HandoverError> {
        let Dfs { core, table, .. } = &self.dfs;
        let master = &core.master;
        let session = master.live_session().ok_or(Error::SessionLost)?;
        let inheritance = Inheritance::read(&master.journal)?;
        let is_moving = table.all().iter().any(|file| file.is_between_sessions());
        if is_moving
            || master.backlog.is_pending()
            || inheritance.has_unsent()
            || !core.blocks.are_synced()
        {
            return Err(HandoverError::Unsent);
        }
        master.stopped.cancel();
        master.record(&session, |record| {
            (record.is_handed_over, record.cached_until) = (true, *core.stale_until.lock());
        });
        table.all().iter().for_each(|file| file.record_origins());
        master.journal.freeze();
        // A write lease without a process would get the session fenced.
        let _ = timeout(
            RESET_WAIT,
            reset::send(master, &session, inheritance.locks()),
        )
        .await;
        Ok(())
    }
}
