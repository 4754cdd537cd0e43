//! Queries a mount daemon's state over its report socket, without accessing the mount point.
//!
//! Any process can bind any abstract socket name. The peer is therefore trusted only if it runs as
//! root or as the mounting user. Its pid comes from the kernel, not from the report, because root
//! may kill that pid.

use super::{
    Mount,
    daemon::{daemon_of, frozen},
};
use dfs_proto::mount::{MountReport, socket_names};
use std::{fs, io, os::unix::fs::MetadataExt, time::Duration};
use tokio::{io::AsyncReadExt, net::UnixStream, time::timeout};

/// Timeout for a report. The daemon builds it from memory.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// Maximum size of a report.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// The state of a mount's daemon.
#[derive(Debug)]
pub(crate) enum State {
    /// The daemon responds.
    Serves(MountReport),
    /// The daemon is stopped.
    Frozen {
        /// The process.
        pid: u32,
        /// Requests queued in the kernel, if known.
        waiting: Option<u64>,
    },
    /// The daemon runs but sends no report.
    Silent {
        /// The process.
        pid: u32,
        /// Requests queued in the kernel, if known.
        waiting: Option<u64>,
        /// Why the query failed.
        why: String,
    },
    /// No process serves the mount.
    Dead,
}

impl State {
    /// Returns the daemon's pid.
    pub(crate) fn pid(&self) -> Option<u32> {
        match self {
            State::Serves(report) => Some(report.pid),
            State::Frozen { pid, .. } | State::Silent { pid, .. } => Some(*pid),
            State::Dead => None,
        }
    }
}

/// Returns the current state of a mount's daemon.
pub(crate) async fn ask(mount: &Mount) -> State {
    let mut silent = None;
    for name in sockets(&socket_names(&mount.device)) {
        let mut peer = None;
        let asked = timeout(ANSWER_MAX, read_report(&name, mount, &mut peer)).await;
        let why = match asked {
            Ok(Ok(report)) => return State::Serves(report),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no answer within {} ms", ANSWER_MAX.as_millis()),
        };
        silent = peer.map(|pid| (pid, why)).or(silent);
    }
    let by_name = || {
        let pid = daemon_of(&mount.point)?;
        Some((
            pid,
            "it has no report socket; it may be waiting for a master".to_owned(),
        ))
    };
    let Some((pid, why)) = silent.or_else(by_name) else {
        return State::Dead;
    };
    let waiting = fs::read_to_string(mount.connection().join("waiting")).ok();
    let waiting = waiting.and_then(|text| text.trim().parse().ok());
    match frozen(pid) {
        true => State::Frozen { pid, waiting },
        false => State::Silent { pid, waiting, why },
    }
}

/// Returns the abstract socket names with this prefix, in descending order.
pub(super) fn sockets(prefix: &str) -> Vec<String> {
    let sockets = fs::read("/proc/net/unix").unwrap_or_default();
    let sockets = String::from_utf8_lossy(&sockets);
    let begin = format!("@{prefix}");
    let names = sockets.lines().filter_map(|line| {
        let name = line.split_whitespace().last()?;
        name.starts_with(&begin).then(|| name[1..].to_owned())
    });
    let mut names: Vec<String> = names.collect();
    // Accepted connections repeat the listener's name.
    names.sort_unstable();
    names.dedup();
    names.reverse();
    names
}

/// Reads the report from a socket. Sets `peer` as soon as the listener's pid is verified.
async fn read_report(name: &str, mount: &Mount, peer: &mut Option<u32>) -> io::Result<MountReport> {
    let stream = UnixStream::connect(format!("\0{name}")).await?;
    let credentials = stream.peer_cred()?;
    if credentials.uid() != 0 && Some(credentials.uid()) != mount.user {
        return Err(io::Error::other("another user owns the report socket"));
    }
    let pid = credentials.pid().and_then(|pid| u32::try_from(pid).ok());
    let pid = pid.ok_or_else(|| io::Error::other("the listener's pid is unknown"))?;
    // The listener may have exited, leaving its socket inherited and its pid reused.
    if fs::metadata(format!("/proc/{pid}"))?.uid() != credentials.uid() {
        return Err(io::Error::other(
            "the listener's pid belongs to another user",
        ));
    }
    *peer = Some(pid);
    if frozen(pid) {
        return Err(io::Error::other("it is stopped"));
    }
    let mut bytes = Vec::new();
    stream
        .take(ANSWER_BYTES_MAX)
        .read_to_end(&mut bytes)
        .await?;
    match bytes.is_empty() {
        true => Err(io::Error::other(
            "only root and the mounting user may query it",
        )),
        false => {
            let report: MountReport = serde_json::from_slice(&bytes)?;
            Ok(MountReport { pid, ..report })
        }
    }
}
