//! A command's session with one cluster.

use crate::shared::{
    admin::Admin,
    failure::{Failure, machine},
    keyring::keyring,
    place::Masters,
};
use dfs_client::{
    Dfs, Settings,
    tree::{self, Threads},
};
use dfs_host::{clock::SystemClock, task};
use std::{sync::Arc, time::Duration};

/// A command reads each byte once, so the cache holds only the read-ahead.
const CACHE_BYTES: u64 = 128 << 20;

/// A client, and the limits of the command's waits for it.
pub(super) struct Session {
    pub(super) client: Arc<tree::Session>,
    pub(super) masters: Masters,
    /// The time for which calls may wait while nothing moves.
    pub(super) patience: Duration,
}

impl Session {
    /// Opens a session with the masters that `admin` has reached.
    pub(super) async fn open(
        admin: &Admin,
        command: &str,
        timeout: Duration,
    ) -> Result<Session, Failure> {
        let (usual, masters) = (admin.session_settings(command), admin.masters.clone());
        let patience = usual.operation_timeout.max(timeout);
        let settings = Settings {
            // The command watches for silence instead.
            operation_timeout: Settings::NO_TIMEOUT,
            cache_bytes: CACHE_BYTES,
            ..usual
        };
        let threads = Threads::start(|_| {}).map_err(machine("start"))?;
        let connecting = Dfs::connect_as(settings, Arc::new(SystemClock), keyring().clone());
        let dfs =
            tokio::time::timeout(patience, task::spawn_on(&threads.runtime, connecting)).await;
        let dfs = dfs
            .map_err(|_| Failure::Abandoned(masters.listed()))?
            .expect("a panic aborts");
        let dfs = dfs.map_err(Into::into).map_err(machine("open a session"))?;
        dfs.enable_write_behind();
        Ok(Session {
            client: tree::Session::new(dfs, threads),
            masters,
            patience,
        })
    }
}
