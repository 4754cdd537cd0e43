//! Validates a mount point, detaches a dead dfs mount from it, and finds the paths that lead into it.
//!
//! A mount whose daemon has died fails every call with ENOTCONN. Live mounts and other file systems
//! are never detached.

use super::{
    device::{self, AttachError},
    options::MountOptions,
};
use dfs_host::procfs::mounts::{self, FSTYPE};
use std::{
    fs, io,
    path::{Component, Path, PathBuf},
    sync::mpsc,
    thread,
    time::Duration,
};

/// Timeout of the liveness probe.
const SIGN_OF_LIFE: Duration = Duration::from_secs(2);

/// Why a directory cannot be mounted on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PointError {
    /// The path does not exist.
    #[error("{0} does not exist: make it first (mkdir -p {0})")]
    Missing(PathBuf),
    /// The path is not a directory.
    #[error("{0} is not a directory")]
    NotDirectory(PathBuf),
    /// A live dfs mount is there.
    #[error(
        "{dir} is mounted already, from {source_name}: unmount it first (dfs umount {dir}), or use it"
    )]
    Mounted {
        /// The mount point.
        dir: PathBuf,
        /// The mount's source.
        source_name: String,
    },
    /// The existing mount's daemon is alive but unresponsive.
    #[error(
        "{0} is mounted already, by a dfs-fuse that does not answer: end that process, then try again"
    )]
    Silent(PathBuf),
    /// A dead mount of another file system is there.
    #[error("{dir} has a dead mount of type {fstype}: unmount it first (umount -l {dir})")]
    DeadForeign {
        /// The mount point.
        dir: PathBuf,
        /// The file system type.
        fstype: String,
    },
    /// The directory is not empty.
    #[error(
        "{0} is not empty, and mounting would hide its contents: choose another directory, or \
         use -o nonempty"
    )]
    NotEmpty(PathBuf),
    /// A dead dfs mount could not be detached.
    #[error("{dir} has a dead dfs mount that cannot be detached: {why}")]
    Stuck {
        /// The mount point.
        dir: PathBuf,
        /// The cause.
        why: AttachError,
    },
    /// The path could not be inspected.
    #[error("{dir}: {why}")]
    Io {
        /// The mount point.
        dir: PathBuf,
        /// The cause.
        why: io::Error,
    },
}

/// Checks that `dir` is usable, detaching any dead dfs mount. Returns the canonical path.
pub(crate) fn prepare(dir: &Path, nonempty: bool) -> Result<PathBuf, PointError> {
    let failed = |why: io::Error| match why.kind() {
        io::ErrorKind::NotFound => PointError::Missing(dir.to_owned()),
        _ => PointError::Io {
            dir: dir.to_owned(),
            why,
        },
    };
    let path = dir.canonicalize().map_err(failed)?;
    while let Some(mounted) = mounts::at(&path).map_err(failed)? {
        let dead = match sign_of_life(&path) {
            Some(alive) => !alive,
            None => return Err(PointError::Silent(path)),
        };
        match (dead, mounted.fstype == FSTYPE) {
            (true, true) => {
                tracing::info!(
                    "detaching a dead mount of {} from {}",
                    mounted.source,
                    path.display()
                );
                let stuck = |why| PointError::Stuck {
                    dir: path.clone(),
                    why,
                };
                device::detach(&path).map_err(stuck)?;
            }
            (true, false) => {
                return Err(PointError::DeadForeign {
                    dir: path,
                    fstype: mounted.fstype,
                });
            }
            (false, true) => {
                return Err(PointError::Mounted {
                    dir: path,
                    source_name: mounted.source,
                });
            }
            (false, false) => break,
        }
    }
    if !path.is_dir() {
        return Err(PointError::NotDirectory(path));
    }
    if !nonempty && path.read_dir().map_err(failed)?.next().is_some() {
        return Err(PointError::NotEmpty(path));
    }
    Ok(path)
}

/// Puts a dead mount on `dir`, which [`prepare`] removes. Programs can then neither write to the
/// disk below it nor mistake the bare directory for an empty file system.
pub(crate) fn cover(dir: &Path, master: &str, options: &MountOptions) -> Result<(), AttachError> {
    device::attach(dir, master, options).map(drop)
}

/// Returns whether a mount is alive, or `None` on timeout. The probe has its own thread, because an
/// unresponsive daemon blocks it indefinitely.
fn sign_of_life(path: &Path) -> Option<bool> {
    let (sender, receiver) = mpsc::sync_channel(1);
    let path = path.to_owned();
    thread::spawn(move || {
        // The kernel could answer stat from cached attributes. It never caches statfs.
        let alive = nix::sys::statfs::statfs(&path).err() != Some(nix::errno::Errno::ENOTCONN);
        // The receiver may have timed out.
        let _ = sender.send(alive);
    });
    receiver.recv_timeout(SIGN_OF_LIFE).ok()
}

/// The kernel follows no more symbolic links.
const LINKS_MAX: u32 = 40;

/// Whether `path` passes through `point`, which has no symbolic link itself.
pub(super) fn leads_into(path: &Path, point: &Path) -> bool {
    let mut at = std::env::current_dir().unwrap_or_default();
    walk(&mut at, path, point, &mut { LINKS_MAX })
}

fn walk(at: &mut PathBuf, path: &Path, point: &Path, links: &mut u32) -> bool {
    path.components().any(|part| {
        match part {
            Component::ParentDir => _ = at.pop(),
            part => at.push(part),
        }
        at.starts_with(point)
            || *links > 0
                && fs::read_link(&at).is_ok_and(|target| {
                    *links -= 1;
                    at.pop();
                    walk(at, &target, point, links)
                })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_that_cannot_be_used_are_named() {
        let scratch = tempfile::tempdir().expect("a scratch directory");
        let missing = scratch.path().join("missing");
        assert!(matches!(
            prepare(&missing, false),
            Err(PointError::Missing(_))
        ));
        let file = scratch.path().join("file");
        fs::write(&file, "x").expect("writes");
        assert!(matches!(
            prepare(&file, false),
            Err(PointError::NotDirectory(_))
        ));
        let scratched = prepare(scratch.path(), false);
        assert!(matches!(scratched, Err(PointError::NotEmpty(_))));
        assert!(prepare(scratch.path(), true).is_ok());
        fs::remove_file(&file).expect("removes");
        assert!(prepare(scratch.path(), false).is_ok());
    }

    #[test]
    fn symbolic_links_are_followed_up_to_the_mount_point() {
        let folder = tempfile::tempdir().expect("a folder");
        let top = folder.path().canonicalize().expect("exists");
        for (name, target) in [
            ("in", "mount/in"),
            ("twice", "in"),
            ("out", "other"),
            ("loop", "loop"),
        ] {
            std::os::unix::fs::symlink(target, top.join(name)).expect("is created");
        }
        let is_inside = |path| leads_into(&top.join(path), &top.join("mount"));
        assert!(
            ["mount", "in", "twice/new", "out/../mount"]
                .into_iter()
                .all(is_inside)
        );
        assert!(!["mount2", "out/new", "loop"].into_iter().any(is_inside));
    }
}
