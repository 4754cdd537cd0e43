//! Lets a program read snapshots.

use crate::{error::Error, file::PastFile, fs::Dfs};
use dfs_proto::{
    id::SessionId,
    service::{PastAnswer, PastRequest},
};

impl Dfs {
    /// Asks about a path in a snapshot.
    pub async fn past(&self, request: &PastRequest) -> Result<PastAnswer, Error> {
        self.core.master.past(request).await
    }

    /// Opens the file or symbolic link of a request. Its query does not count.
    pub async fn open_past(&self, request: PastRequest) -> Result<PastFile, Error> {
        PastFile::open(&self.core, request).await
    }

    /// Replaces the snapshots that must not expire. They stay pinned while the returned session lasts.
    pub async fn pin_snapshots(&self, snapshots: &[u32]) -> Result<SessionId, Error> {
        self.core.master.pin(snapshots).await
    }
}
