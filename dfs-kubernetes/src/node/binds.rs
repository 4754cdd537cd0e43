//! Binds directories of the node's mount into pods, and keeps the kubelet's `subPath` binds usable (K11). The
//! mount table is the only state (K3).
//!
//! Only the calls that wait for dfs leave the runtime's one thread, so changes of mounts never overlap.

use super::mounts::{Mounts, Side};
use crate::error::{Error, refuse};
use dfs_host::procfs::mounts::{self, Mount};
use dfs_proto::mount::PIN_XATTR;
use nix::{
    errno::Errno,
    fcntl::{OFlag, open, openat},
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::{
        stat::Mode,
        statfs::{FUSE_SUPER_MAGIC, fstatfs},
        statvfs::{Statvfs, fstatvfs},
    },
    unistd::mkdir,
};
use std::{
    fs,
    io::ErrorKind,
    os::fd::{AsRawFd, OwnedFd},
    path::{Component, Path},
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    task::spawn_blocking,
    time::{sleep, timeout},
};

/// The longest wait for dfs in a call of the kubelet, which repeats it.
const DEADLINE: Duration = Duration::from_secs(15);

/// In an outage, a call stays in the mount after its deadline. Without a bound, the kubelet's retries
/// would take all 512 threads of the runtime, which also awaits this pod's processes with them.
const CALLS_MAX: usize = 128;

/// The interval between checks for a new mount.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between checks whether a mount has started.
const START_INTERVAL: Duration = Duration::from_millis(50);

/// A directory of this container alone. A bind gets its flags there, because a remount does not propagate.
const STAGE: &str = "/stage";

const DIRECTORY: OFlag = OFlag::O_PATH
    .union(OFlag::O_DIRECTORY)
    .union(OFlag::O_NOFOLLOW)
    .union(OFlag::O_CLOEXEC);

pub(super) struct Binds(pub(super) Mounts);

pub(super) async fn in_time<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    static CALLS: Semaphore = Semaphore::const_new(CALLS_MAX);
    let call = async {
        let permit = CALLS.acquire().await;
        spawn_blocking(move || {
            let _permit = permit;
            work()
        })
        .await
    };
    timeout(DEADLINE, call)
        .await
        .or(Err(Error::Unavailable))??
}

pub(super) fn open_path(path: &Path) -> Result<OwnedFd, Error> {
    open(path, DIRECTORY, Mode::empty()).or(Err(Error::Unavailable))
}

/// Fails unless the directory is in a live FUSE mount (K1).
pub(super) fn space(directory: &OwnedFd) -> Result<Statvfs, Error> {
    match fstatfs(directory).is_ok_and(|found| found.filesystem_type() == FUSE_SUPER_MAGIC) {
        true => Ok(fstatvfs(directory)?),
        false => Err(Error::Unavailable),
    }
}

/// Opens a directory strictly below `root`, and follows no link.
fn descend(root: OwnedFd, handle: &str) -> Result<OwnedFd, Error> {
    let wrong = |why: &str| {
        Err(Error::Missing(format!(
            "volumeHandle {handle:?} {why}; name a directory relative to the driver's subtree: \"a\" for /kubernetes/a"
        )))
    };
    let path = Path::new(handle.trim_start_matches('/'));
    if path.file_name().is_none() || path.components().any(|part| part == Component::ParentDir) {
        return wrong("is the root or contains `..`");
    }
    match path
        .iter()
        .try_fold(root, |at, name| openat(at, name, DIRECTORY, Mode::empty()))
    {
        Ok(directory) => Ok(directory),
        Err(Errno::ENOENT | Errno::ENAMETOOLONG) => wrong("does not exist"),
        Err(Errno::ENOTDIR | Errno::ELOOP) => wrong("leads through a file or a symbolic link"),
        Err(_) => Err(Error::Unavailable),
    }
}

fn bind(directory: &OwnedFd, target: &Path, flags: MsFlags) -> Result<(), Error> {
    let change =
        |from: Option<&str>, to: &Path, flags| mount(from, to, None::<&str>, flags, None::<&str>);
    let stage = Path::new(STAGE);
    for folder in [stage, target] {
        // The mount reports a missing directory.
        let _ = mkdir(folder, Mode::empty());
    }
    change(
        Some(&format!("/proc/self/fd/{}", directory.as_raw_fd())),
        stage,
        MsFlags::MS_BIND,
    )?;
    let flags =
        flags | MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let bound = change(None, stage, MsFlags::MS_PRIVATE)
        .and_then(|()| change(None, stage, flags))
        .and_then(|()| change(Some(STAGE), target, MsFlags::MS_BIND));
    Ok(umount2(stage, MntFlags::MNT_DETACH).and(bound)?)
}

/// Needs no answer from dfs, and deletes no data (K2).
pub(super) fn unpublish(target: &Path) -> Result<(), Error> {
    while umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).is_ok() {}
    match fs::remove_dir(target) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

impl Binds {
    async fn root(&self, side: Side) -> Result<OwnedFd, Error> {
        let point = self.0.point(side);
        in_time(move || open_path(&point).and_then(|root| space(&root).map(|_| root))).await
    }

    /// Fails unless each mount answers.
    pub(super) async fn ask_mounts(&self) -> Result<(), Error> {
        for side in self.0.in_use() {
            self.root(side).await?;
        }
        Ok(())
    }

    async fn open(&self, side: Side, handle: &str) -> Result<OwnedFd, Error> {
        self.0.start(side).await?;
        let started = async {
            while !self.0.in_use().contains(&side) {
                sleep(START_INTERVAL).await;
            }
        };
        timeout(DEADLINE, started)
            .await
            .or(Err(Error::Unavailable))?;
        let (root, handle) = (self.root(side).await?, handle.to_owned());
        in_time(move || descend(root, &handle)).await
    }

    /// Opens the volume for a target.
    pub(super) async fn open_for(
        &self,
        (side, handle): (Side, &str),
        target: &Path,
    ) -> Result<OwnedFd, Error> {
        if !target.starts_with(self.0.settings.pods()) {
            let real = target.ancestors().nth(6).unwrap_or(target).display();
            return refuse(format!(
                "this node's kubelet has its folder at {real}: install the driver with --kubelet-dir {real}, \
                 or with that kubeletDir in the chart"
            ));
        }
        self.open(side, handle).await
    }

    /// A dead bind is covered, so that the target is never a bare directory of the node.
    pub(super) fn publish(
        &self,
        directory: &OwnedFd,
        target: &Path,
        flags: MsFlags,
    ) -> Result<(), Error> {
        match self.0.binds()?.0.iter().any(|live| live.point == target) {
            true if flags_at(target)? == flags => Ok(()),
            true => Err(Error::Published),
            false => bind(directory, target, flags),
        }
    }

    /// Renews the binds of each lost connection (K6). Never returns.
    pub(super) async fn keep_alive(&self) {
        loop {
            if let Err(why) = self.renew().await {
                tracing::debug!("cannot renew a volume yet: {why}");
            }
            sleep(RENEWAL_INTERVAL).await;
        }
    }

    /// The volume's handle in the kubelet's record of a bind, if this driver has made it.
    fn handle_of(&self, bound: &Mount) -> Option<String> {
        let record = fs::read(bound.point.with_file_name("vol_data.json")).ok()?;
        let record: serde_json::Value = serde_json::from_slice(&record).ok()?;
        let handle = record["volumeHandle"].as_str()?;
        (record["driverName"] == self.0.settings.cluster.name).then(|| handle.to_owned())
    }

    async fn renew(&self) -> Result<(), Error> {
        let ((live, dead), mut outcome) = (self.0.binds()?, Ok(()));
        let uncovered = dead
            .iter()
            .filter(|one| live.iter().all(|live| live.point != one.point));
        for (bound, handle) in uncovered.filter_map(|one| Some((one, self.handle_of(one)?))) {
            let side = if bound.is_read_only {
                Side::ReadOnly
            } else {
                Side::Writable
            };
            let opened = self.open(side, &handle).await;
            if mounts::at(&bound.point)?.as_ref() != Some(bound) {
                continue;
            }
            let Ok(directory) = opened.map_err(|why| outcome = Err(why)) else {
                continue;
            };
            // The target is POD/volumes/PLUGIN/VOLUME/mount. The kubelet binds a missing subPath again.
            let parts = bound
                .point
                .ancestors()
                .nth(4)
                .unwrap_or(&bound.point)
                .join("volume-subpaths");
            for part in dead
                .iter()
                .filter(|one| one.device == bound.device && one.point.starts_with(&parts))
            {
                let _ = umount2(
                    &part.point,
                    MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW,
                );
            }
            bind(&directory, &bound.point, flags_at(&bound.point)?)?;
            tracing::warn!(target = ?bound.point, handle, "a volume had lost its connection: restart the containers of this pod");
        }
        outcome
    }
}

/// The flags of a mount, from the table: a dead one does not answer.
fn flags_at(point: &Path) -> Result<MsFlags, Error> {
    let options = mounts::at(point)?.map(|mount| mount.options);
    Ok(options
        .unwrap_or_default()
        .split(',')
        .flat_map(|option| crate::cluster::mount_flags(&[option.to_owned()]))
        .collect())
}

const INTERVAL: Duration = Duration::from_secs(1);

/// Pins the file of a new bind. Returns whether the bind needs no further pin.
fn visit(point: &Path, is_new: bool) -> bool {
    match fs::symlink_metadata(point) {
        Ok(found) if is_new && found.is_file() => {
            rustix::fs::lgetxattr(point, PIN_XATTR, &mut [0_u8; 1]).is_ok()
        }
        Ok(_) => true,
        Err(why) if why.kind() == ErrorKind::StaleNetworkFileHandle => {
            // The kubelet can neither replace nor remove a bind that it cannot stat.
            let _ = umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
            false
        }
        Err(_) => !is_new,
    }
}

/// Never returns.
pub(super) async fn tend_subpaths(mounts: &Mounts) {
    let mut visited = Vec::new();
    loop {
        let (mut binds, _) = mounts.binds().unwrap_or_default();
        // The point is POD/volume-subpaths/VOLUME/CONTAINER/NUMBER.
        binds.retain(|one| {
            one.point
                .ancestors()
                .nth(3)
                .is_some_and(|at| at.ends_with("volume-subpaths"))
        });
        let visiting = spawn_blocking(move || {
            binds.retain(|one| visit(&one.point, !visited.contains(one)));
            binds
        });
        visited = visiting.await.unwrap_or_default();
        sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn calls_that_never_return_leave_threads_for_other_work() {
        let outage = std::sync::Arc::new(tokio::sync::RwLock::new(()));
        let _lasting = outage.write().await;
        for _ in 0..600 {
            let outage = outage.clone();
            // The caller stops waiting, as it does at the deadline.
            let call = in_time(move || {
                drop(outage.blocking_read());
                Ok(())
            });
            assert!(futures::FutureExt::now_or_never(tokio::task::unconstrained(call)).is_none());
        }
        assert!(timeout(DEADLINE, spawn_blocking(|| ())).await.is_ok());
    }

    #[test]
    fn a_handle_names_only_a_real_directory_below_the_root() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("a/b")).unwrap();
        std::os::unix::fs::symlink("a", root.path().join("link")).unwrap();
        let opens = |handle| descend(open_path(root.path()).unwrap(), handle).is_ok();
        assert!(["a", "/a/b/", "./a//b"].into_iter().all(opens));
        assert!(
            !["", "/", ".", "..", "a/../a", "link", "link/b", "c"]
                .into_iter()
                .any(opens)
        );
        assert!(space(&open_path(Path::new("/proc")).unwrap()).is_err());
    }
}
