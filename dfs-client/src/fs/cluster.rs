//! The calls that pass through to the master: reports of activity and health, snapshots, and the ownership of
//! volumes.

use crate::{
    error::Error,
    file::SnapshotFile,
    fs::Dfs,
    link::{ActivitySource, ask},
};
use dfs_proto::{
    activity::Users,
    error::FsError,
    id::{InodeId, SessionId},
    mount::MountHealth,
    service::{SnapshotAnswer, SnapshotRequest},
    volume::{Standing, Tenure, VolumeCall},
};
use futures::{StreamExt, TryStreamExt, stream};
use std::{sync::Arc, time::Duration};

impl Dfs {
    /// Adds the reports of `source` to the session's renewals, until the caller drops or replaces it.
    pub fn report_activity(&self, source: &Arc<dyn ActivitySource>) {
        *self.core.master.activity.lock() = Some(Arc::downgrade(source));
    }

    /// Sends the busiest users once, for `dfs top`.
    pub async fn report_users(&self, users: Users) {
        if let Some(session) = self.session_id() {
            self.core.master.report_users(session, users).await;
        }
    }

    /// The present session, unless it has ended.
    pub fn session_id(&self) -> Option<SessionId> {
        self.core.master.live_session().map(|session| session.id)
    }

    /// Whether acknowledged changes are late, or writes have waited for this long.
    pub fn holds_unsent(&self, waited: Duration) -> bool {
        let is_stalled = || self.waits(1).first().is_some_and(|(age, _)| *age >= waited);
        self.core.master.backlog.is_pending() || self.dirty_bytes() > 0 && is_stalled()
    }

    /// Sends a mount's report once. Returns whether the master has recorded it.
    pub async fn describe_mount(&self, session: SessionId, health: MountHealth) -> bool {
        self.core.master.describe_mount(session, health).await
    }
}

impl Dfs {
    /// Asks about a path in a snapshot.
    pub async fn past(&self, request: &SnapshotRequest) -> Result<SnapshotAnswer, Error> {
        self.core.master.past(request).await
    }

    /// Opens the file or symbolic link of a request. Its query does not count.
    pub async fn open_past(&self, request: SnapshotRequest) -> Result<SnapshotFile, Error> {
        SnapshotFile::open(&self.core, request).await
    }

    /// Replaces the snapshots that must not expire. They stay pinned while the returned session lasts.
    pub async fn pin_snapshots(&self, snapshots: &[u32]) -> Result<SessionId, Error> {
        self.core.master.pin(snapshots).await
    }
}

/// The most files that a surrender examines at once.
const PROBES_MAX: usize = 128;

impl Dfs {
    /// Inspects or changes the ownership of a volume. Fails with [`FsError::NotPermitted`] while a master runs
    /// an earlier release.
    pub async fn volume(&self, call: VolumeCall) -> Result<Vec<Tenure>, Error> {
        match call {
            VolumeCall::Inspect(_) | VolumeCall::List(_) => {}
            // The directory may have been created a moment ago.
            VolumeCall::Define(..) | VolumeCall::Claim(..) => {
                self.core.master.drain_current().await?
            }
            // The next owner could take the volume before these changes arrive.
            VolumeCall::Release(volume) => {
                self.core.master.drain_current().await?;
                self.core.master.follow_backlog(&[volume]).await?;
            }
            VolumeCall::Surrender(volume) => {
                self.lose_fenced_files().await?;
                self.close_losses(volume).await?;
            }
        }
        self.core.master.volume(call).await
    }

    /// Drops all that this client still has of its lost volumes, because their fence is about to end (V7).
    async fn lose_fenced_files(&self) -> Result<(), Error> {
        let master = &self.core.master;
        // An open file or an unsent change may not have met the lapse yet.
        master.interrupt(&*master.session().await?);
        master.await_backlog().await?;
        let files = stream::iter(self.table.all()).map(Ok);
        let probes = files.try_for_each_concurrent(PROBES_MAX, |file| async move {
            match file.refresh().await {
                Err(Error::Refused(FsError::Fenced(_))) => {
                    file.lose();
                    self.table.let_go(file.inode);
                    Ok(())
                }
                Ok(_) | Err(Error::Refused(FsError::Stale(_)) | Error::HandleLost(_)) => Ok(()),
                Err(error) => Err(error),
            }
        });
        probes.await
    }

    /// Keeps the losses in a lost volume from its next programs, as a power cut would. A database that gets an
    /// error from its first `fsync` does not start.
    async fn close_losses(&self, volume: InodeId) -> Result<(), Error> {
        let master = &self.core.master;
        let tenures = master.volume(VolumeCall::Inspect(volume)).await?;
        if tenures.iter().all(|one| one.standing != Standing::Lost) {
            return Ok(());
        }
        // The fence does not cover the attributes of the directory itself.
        master.lost.close(volume, self.now());
        let inodes = stream::iter(master.lost.inodes()).map(Ok);
        let probes = inodes.try_for_each_concurrent(PROBES_MAX, |inode| async move {
            match ask!(master, "attributes", getattr(inode)).await {
                Err(Error::Refused(FsError::Fenced(of))) if of == volume => {
                    master.lost.close(inode, self.now())
                }
                Ok(_) | Err(Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
            Ok(())
        });
        probes.await
    }
}
