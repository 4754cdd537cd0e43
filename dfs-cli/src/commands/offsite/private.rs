//! A folder and a mount that only this command and its children see, and that end with it.

use crate::shared::{
    failure::{Failure, Obstacle, machine},
    launch::program,
    mounts::{self, clusters},
    place::Masters,
};
use dfs_host::{folder, paths};
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
    sys::signal::{Signal, kill},
    unistd::{Pid, geteuid},
};
use std::{
    fs, io,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    time::Duration,
};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Moves this thread into its own mount namespace, and returns an empty folder in memory.
pub(super) fn folder() -> Result<PathBuf, Failure> {
    if !geteuid().is_root() {
        return Err(Obstacle::NeedsRoot.into());
    }
    let (path, none) = (paths::run().join("offsite"), None::<&str>);
    let made = folder::create(&path).and_then(|()| {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        Ok(mount(
            Some("tmpfs"),
            &path,
            Some("tmpfs"),
            MsFlags::empty(),
            Some("mode=700"),
        )?)
    });
    made.and_then(|()| path.canonicalize())
        .map_err(machine("make a private mount namespace"))
}

/// Makes a directory appear at a second, new path.
pub(super) fn bind(directory: &Path, at: &Path) -> io::Result<()> {
    fs::create_dir_all(at)?;
    Ok(mount(
        Some(directory),
        at,
        None::<&str>,
        MsFlags::MS_BIND,
        None::<&str>,
    )?)
}

/// A mount with this machine's client identity.
pub(super) struct Mount {
    pub(super) point: PathBuf,
    child: Child,
}

impl Mount {
    /// Mounts on a new directory of the private folder.
    pub(super) async fn new(
        masters: &Masters,
        point: PathBuf,
        options: &str,
    ) -> Result<Mount, Failure> {
        let mut command = program("dfs-fuse");
        command
            .arg(&point)
            .args(["--master", &masters.listed(), "-o", options]);
        command.args([
            "--tethered",
            // No person watches a backup, so an outage must end it.
            "--op-timeout=75s",
            "-o",
            "owner_only,snapdir=none",
            "--metrics",
            "off",
            "--log",
            "warn",
        ]);
        if let Some(data) = masters.addresses.first().and_then(clusters::quickstart_of) {
            command.env("DFS_FUSE_IDENTITY", data.join("identity/client"));
        }
        command
            .env_remove("NOTIFY_SOCKET")
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        let child = fs::create_dir(&point).and_then(|()| command.spawn());
        let mut own = Mount {
            point,
            child: child.map_err(machine("start dfs-fuse"))?,
        };
        while !own.is_mounted() {
            if let Ok(Some(status)) = own.child.try_wait() {
                return Err(Failure::Declined(format!(
                    "this machine cannot mount the file system: dfs-fuse ended ({status}). It needs a client's identity"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(own)
    }

    pub(super) fn is_mounted(&self) -> bool {
        mounts::all().is_ok_and(|all| all.iter().any(|one| one.point == self.point))
    }

    /// Unmounts, and waits for the end of the session.
    pub(super) async fn end(mut self) {
        self.stop();
        while let Ok(None) = self.child.try_wait() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn stop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let _ = kill(
                Pid::from_raw(self.child.id().cast_signed()),
                Signal::SIGTERM,
            );
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.stop();
    }
}
