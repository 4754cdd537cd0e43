//! Takes the mount of an earlier supervisor from a descriptor store.

use super::child::{WATCH_INTERVAL, first_readable};
use crate::{mount::channel::Point, settings::Settings};
use dfs_host::{fdstore, procfs::mounts};
use nix::{
    poll::{PollFd, PollFlags, poll},
    sys::{prctl, signal::Signal, signalfd::SignalFd},
};
use std::{
    fs::File,
    io,
    os::{fd::AsFd, unix::net::UnixStream},
    path::Path,
    time::Duration,
};

/// The mount that an earlier supervisor has left, with its files.
type Left = Option<(Point, Vec<File>)>;

pub(super) fn is_connected(files: &[File]) -> bool {
    files.first().is_some_and(|device| {
        poll(&mut [PollFd::new(device.as_fd(), PollFlags::empty())], 0u8) == Ok(0)
    })
}

pub(super) fn connect(socket: &Path) -> io::Result<(UnixStream, Vec<File>)> {
    let link = UnixStream::connect(socket)?;
    link.set_read_timeout(Some(Duration::from_secs(1)))?;
    fdstore::receive(&link).map(|files| (link, files))
}

/// Waits until the store has no other supervisor.
pub(super) fn take(
    settings: &Settings,
    signals: &SignalFd,
) -> io::Result<(Option<UnixStream>, Left)> {
    let Some(socket) = &settings.fd_store else {
        return Ok((None, None));
    };
    prctl::set_pdeathsig(Signal::SIGTERM)?;
    loop {
        if let Ok((link, files)) = connect(socket) {
            let mounted = mounts::at(&settings.dir)?.filter(|_| is_connected(&files));
            let point = mounted.map(|mounted| Point {
                dir: mounted.point.into(),
                device: mounted.device,
            });
            return Ok((Some(link), point.map(|point| (point, files))));
        }
        if first_readable(&[signals.as_fd()], WATCH_INTERVAL).is_some() {
            return Err(io::Error::other(
                "stopped while waiting for the descriptor store",
            ));
        }
    }
}
