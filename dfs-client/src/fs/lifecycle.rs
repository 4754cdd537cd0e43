//! The start and the end of a client, with the changes that outlive either.

use super::Dfs;
use crate::tasks::{late, resume};
use crate::{
    cache_holder::{CacheHolder, NoCache},
    error::Error,
    outbox::Losses,
    settings::Settings,
};
use dfs_host::disk::Disk;
use dfs_host::{clock::Clock, journal::Journal, task};
use dfs_proto::error::FsError;
use dfs_proto::id::InodeId;
use dfs_proto::wire::Keyring;
use futures::future::join_all;
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::time::timeout;

impl Dfs {
    /// Opens a session with the master, waiting for it up to the operation timeout.
    pub async fn connect(settings: Settings, clock: Arc<dyn Clock>) -> Result<Dfs, Error> {
        Dfs::connect_for(settings, clock, Arc::new(NoCache)).await
    }

    /// Like [`Dfs::connect`], for a caller that caches results (see [`Dfs::cache_grant`]).
    pub async fn connect_for(
        settings: Settings,
        clock: Arc<dyn Clock>,
        cache_holder: Arc<dyn CacheHolder>,
    ) -> Result<Dfs, Error> {
        Dfs::connect_for_as(settings, clock, cache_holder, Keyring::default()).await
    }

    /// Like [`Dfs::connect`], with an identity, which a secured file system demands over TCP.
    pub async fn connect_as(
        settings: Settings,
        clock: Arc<dyn Clock>,
        keyring: Keyring,
    ) -> Result<Dfs, Error> {
        Dfs::connect_for_as(settings, clock, Arc::new(NoCache), keyring).await
    }

    /// Like [`Dfs::connect_for`], with an identity.
    pub async fn connect_for_as(
        settings: Settings,
        clock: Arc<dyn Clock>,
        cache_holder: Arc<dyn CacheHolder>,
        keyring: Keyring,
    ) -> Result<Dfs, Error> {
        Dfs::connect_with_journal(settings, clock, cache_holder, keyring, Journal::default()).await
    }

    /// Like [`Dfs::connect_for_as`], for a client whose session a [`crate::Successor`] may continue.
    pub async fn connect_with_journal(
        settings: Settings,
        clock: Arc<dyn Clock>,
        cache_holder: Arc<dyn CacheHolder>,
        keyring: Keyring,
        journal: Journal,
    ) -> Result<Dfs, Error> {
        Dfs::start(settings, clock, cache_holder, (keyring, journal), false).await
    }

    /// Like [`Dfs::connect_as`], for a program that may be killed at any time. Other clients then wait for
    /// it less than a second. It renews its session five times per second instead.
    pub async fn connect_briefly(
        settings: Settings,
        clock: Arc<dyn Clock>,
        keyring: Keyring,
    ) -> Result<Dfs, Error> {
        let unrecorded = (keyring, Journal::default());
        Dfs::start(settings, clock, Arc::new(NoCache), unrecorded, true).await
    }

    /// Names the subdirectory that the caller shows; a later call invalidates the cached names. That directory
    /// receives the conflicts, and only a client with the same `path` applies the saved changes.
    pub async fn set_top(&self, inode: InodeId, path: &str) {
        let top = (inode, path.to_owned());
        let (earlier, _) = std::mem::replace(&mut *self.core.master.top.lock(), top);
        if earlier != InodeId::ROOT {
            self.core.forget_names().await;
        }
    }

    /// Returns the client's journal.
    pub fn journal(&self) -> &Journal {
        &self.core.master.journal
    }

    /// Saves changes in `folder` while they cannot be sent, and applies those that an earlier client with the
    /// same identity or [`Settings::purpose`] has left there. Call it once, before any other method.
    pub async fn save_unsent_in(&self, folder: PathBuf) {
        self.save_unsent(folder, None).await;
    }

    /// Like [`Dfs::save_unsent_in`], on a disk that no other running client uses. Messages call it `folder`.
    pub async fn save_unsent_on(&self, disk: Arc<dyn Disk>, folder: PathBuf) {
        self.save_unsent(folder, Some(disk)).await;
    }

    async fn save_unsent(&self, folder: PathBuf, disk: Option<Arc<dyn Disk>>) {
        if self.saver.open(folder, disk) {
            // The task tries again, and logs a failure.
            let _ = self.saver.update(true).await;
            task::spawn_on(
                &self.core.runtime,
                self.stop
                    .0
                    .clone()
                    .run_until_cancelled_owned(self.saver.clone().run()),
            );
        }
    }

    /// Makes all acknowledged changes durable. Fails once after any loss, and for as long as changes of this
    /// client are set aside.
    pub async fn sync_all(&self) -> Result<(), Error> {
        self.sync_and_report(|lost| lost.report_any().and(lost.report_dropped()))
            .await
    }

    /// Like [`Dfs::sync_all`], for a caller that may ignore the error. A loss therefore stays unreported.
    pub async fn sync_all_unheeded(&self) -> Result<(), Error> {
        self.sync_and_report(Losses::unreported).await
    }

    async fn sync_and_report(&self, report: fn(&Losses) -> Result<(), Error>) -> Result<(), Error> {
        let (core, master) = (&self.core, &self.core.master);
        let files = Vec::from_iter(self.table.all().into_iter().filter(|file| file.is_unsent()));
        join_all(files.iter().map(|file| file.flush()))
            .await
            .into_iter()
            .collect::<Result<(), Error>>()?;
        master.drain_current().await?;
        master.await_backlog().await?;
        core.blocks.sync_all(&*master.session().await?).await?;
        master.sync_names(&[]).await?;
        master.await_backlog().await?;
        report(&master.lost)?;
        for folder in master.lost.folders() {
            match self.getattr(folder).await {
                Ok(attr) if attr.size > 0 => return Err(Error::HandleLost(folder)),
                Ok(_) | Err(Error::Refused(FsError::Stale(_))) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Flushes all dirty data within `deadline`, and ends the session. Fails if write-back fails
    /// during that flush, or if changes remain: the error names their files, and says whether
    /// [`Dfs::save_unsent_in`] has saved them.
    pub async fn shutdown(&self, deadline: Duration) -> Result<(), Error> {
        let (core, master) = (&self.core, &self.core.master);
        let flushed = timeout(deadline, self.flush_all()).await;
        self.stop.0.cancel();
        if let Some(session) = master
            .last_session()
            .filter(|_| flushed.is_err() || self.table.all().iter().any(|file| file.is_unsent()))
        {
            master.interrupt(&session);
            // No task is left to end the span. The master replays it at the session's end.
            session.window.set_span(crate::outbox::Span::Closed);
            late::learn_places(core, &self.table);
            resume::collect(core, &self.table, &session, master.backlog.round());
            master.backlog.note_fenced(master.backlog.round());
            self.table.all().iter().for_each(|file| file.lose());
        }
        let unsent = self.saver.close().await;
        let ended = self.end().await;
        match unsent {
            Some(waited_for) => Err(Error::TimedOut {
                waited_for,
                after: deadline,
            }),
            None => flushed.unwrap_or(Ok(())).and(ended),
        }
    }

    /// Waits until all changes are applied. Fails only if bytes are refused and dropped.
    async fn flush_all(&self) -> Result<(), Error> {
        let files = self.table.all();
        let flushes = files.iter().map(|file| async move {
            // A flush only records the error of a batch that it drops.
            let mut seen = file.error_count();
            while let Err(Error::TimedOut { .. }) = file.flush().await {}
            // The data of a lost file is in the backlog.
            let dropped = file.check(&mut seen);
            dropped.or_else(|error| file.check_lost().map_or(Ok(()), |()| Err(error)))
        });
        let flushed: Result<(), Error> = join_all(flushes).await.into_iter().collect();
        if let Some(session) = self.core.master.live_session() {
            session.window.end_span();
        }
        while self.core.master.drain_current().await.is_err() {}
        self.core
            .master
            .backlog
            .until(|backlog| !backlog.is_pending())
            .await;
        flushed
    }
}
