//! Raises IN_MODIFY on inodes, by setting a reserved modification time that the mount ignores.
//!
//! A short-lived process makes these calls. A thread that waits for its own mount would block its exit.
//! Any other file system would store the time, so no path may leave the mount.

use crate::{
    attr::NUDGE_TIME,
    mount::channel::{NUDGE, Point, ROLE},
};
use bytes::Bytes;
use dfs_proto::session::Notices;
use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2},
    sys::{
        prctl,
        signal::Signal,
        stat::{UtimensatFlags, major, minor, utimensat},
        time::TimeSpec,
    },
    unistd::alarm,
};
use std::{
    env,
    fs::File,
    io::{self, Write},
    os::{
        fd::AsRawFd,
        unix::{fs::MetadataExt, process::CommandExt},
    },
    process::{Command, ExitCode, Stdio},
    thread,
};

/// Nudges in flight. Each may wait for a distant master.
const THREADS: usize = 8;

/// The process ends after so many seconds without progress, because it keeps the mount busy.
const STALLED_SECONDS: u32 = 10;

/// Has a new process nudge the changed inodes. Blocks.
pub(super) fn delegate(point: &Point, notices: &Notices) -> io::Result<()> {
    let orders = serde_json::to_vec(&(point, notices))?;
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(env::args_os().next().unwrap_or_default())
        .env(ROLE, NUDGE);
    let mut child = command
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let sent = child
        .stdin
        .take()
        .map_or(Ok(()), |mut input| input.write_all(&orders));
    let ended = child.wait_with_output()?;
    match ended.status.success() {
        true => sent,
        false => Err(io::Error::other(format!(
            "{} {}",
            ended.status,
            String::from_utf8_lossy(&ended.stderr).trim()
        ))),
    }
}

/// The work of that process.
pub(in crate::mount) fn nudge_all() -> io::Result<ExitCode> {
    prctl::set_name(c"dfs-fuse-nudge")?;
    // The next serving process may be of a release that stores the time.
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    alarm::set(STALLED_SECONDS);
    let (point, notices): (Point, Notices) = serde_json::from_reader(io::stdin().lock())?;
    let root = &File::open(point.dir())?;
    let device = root.metadata()?.dev();
    if format!("{}:{}", major(device), minor(device)) != point.device {
        return Err(io::Error::other("the mount point leads to another mount"));
    }
    let parts = notices
        .paths
        .chunks(notices.paths.len().div_ceil(THREADS).max(1));
    thread::scope(|scope| {
        let running =
            Vec::from_iter(parts.map(|paths| scope.spawn(move || nudge_paths(root, paths))));
        running
            .into_iter()
            .flat_map(|one| one.join())
            .collect::<io::Result<()>>()
    })?;
    let unnamed = notices
        .unnamed
        .iter()
        .flat_map(|inode| dfs_host::disk::open_fuse_inode(root, inode.0));
    unnamed.for_each(|file| nudge(&file));
    Ok(ExitCode::SUCCESS)
}

fn nudge_paths(root: &File, paths: &[Bytes]) -> io::Result<()> {
    let inside = ResolveFlag::RESOLVE_BENEATH
        | ResolveFlag::RESOLVE_NO_XDEV
        | ResolveFlag::RESOLVE_NO_SYMLINKS;
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_NOFOLLOW)
        .resolve(inside);
    for path in paths {
        match openat2(root, &path[..], how) {
            Ok(file) => nudge(&file),
            Err(Errno::ENOSYS) => return Err(io::Error::other("`notify` needs Linux 5.6")),
            // The name is gone again, or closed to this user.
            Err(_) => {}
        }
        alarm::set(STALLED_SECONDS);
    }
    Ok(())
}

/// The kernel refuses a nudge of another user's inode, unless root runs the mount.
fn nudge(file: &impl AsRawFd) {
    let time = TimeSpec::new(NUDGE_TIME.seconds, NUDGE_TIME.nanos.into());
    // This link leads to the inode itself, also for a symbolic link.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let _ = utimensat(
        AT_FDCWD,
        &*path,
        &TimeSpec::UTIME_OMIT,
        &time,
        UtimensatFlags::FollowSymlink,
    );
}
