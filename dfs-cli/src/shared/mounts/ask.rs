//! Finds out the state of this machine's mounts without accessing them: from report sockets, /proc and saved
//! changes.
//!
//! Any process can bind any abstract socket name. The peer is therefore trusted only if it runs as
//! root or as the mounting user. Its pid comes from the kernel, not from the report, because root
//! may kill that pid.

use super::Mount;
use crate::shared::text::{printable, span};
use dfs_client::{SavedChanges, saved_changes};
use dfs_host::{procfs::state, report::Problem};
use dfs_proto::{
    id::{FilesystemId, InodeId},
    mount::{MountReport, Pending, socket_names},
    service::Alarm,
};
use std::{
    fs,
    io::{self},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::Path,
    time::Duration,
};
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
pub(crate) fn sockets(prefix: &str) -> Vec<String> {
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

/// Describes the pending requests of the mount at `point`, and the causes of their waits. `inode`
/// restricts the requests to one inode.
pub(crate) async fn waiting(point: Option<&Path>, inode: Option<InodeId>) -> Vec<String> {
    let mounts = super::all().unwrap_or_default();
    let mut mounts = mounts.iter().rev();
    let Some(mount) = mounts.find(|mount| Some(&*mount.point) == point) else {
        return Vec::new();
    };
    let report = match ask(mount).await {
        State::Serves(report) => report,
        State::Frozen { pid, .. } => {
            return vec![format!("its mount is frozen: process {pid} is stopped")];
        }
        State::Silent { pid, why, .. } => {
            return vec![format!("its mount (process {pid}) sends no report: {why}")];
        }
        State::Dead => return vec!["its mount is dead: no process serves it".to_owned()],
    };
    let of_it = report.requests.iter();
    let of_it = of_it.filter(|request| inode.is_none_or(|inode| request.inode == Some(inode.0)));
    let whose = if inode.is_some() { "of it " } else { "" };
    let mut sentences: Vec<String> = of_it
        .map(|request| {
            let what = printable(request.what.as_bytes());
            format!("{what} {whose}has waited for {}", age(request))
        })
        .collect();
    if !sentences.is_empty() {
        let waits = report.waits.iter();
        let waits = waits.map(|wait| {
            let what = printable(wait.what.as_bytes());
            format!("the mount waits for {what}, for {}", age(wait))
        });
        sentences.extend(waits);
    }
    sentences
}

pub(crate) fn age(pending: &Pending) -> String {
    let age = Duration::try_from_secs_f64(pending.seconds).unwrap_or_default();
    span(u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
}

/// The processes of this machine.
pub(crate) fn processes() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Finds a mount's daemon by its command line, ignoring other mount namespaces.
pub(crate) fn daemon_of(dir: &Path) -> Option<u32> {
    let ours = fs::read_link("/proc/self/ns/mnt").ok();
    let elsewhere = |pid: u32| {
        let theirs = fs::read_link(format!("/proc/{pid}/ns/mnt"));
        theirs.is_ok_and(|theirs| Some(theirs) != ours)
    };
    processes().find(|pid| serves(*pid, dir) && !elsewhere(*pid))
}

/// Whether a process is the living daemon of a mount.
fn serves(pid: u32, dir: &Path) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline"));
    line.is_ok_and(|line| is_daemon_of(&line, dir)) && lives(pid)
}

/// Whether a process is alive and not a zombie.
pub(crate) fn lives(pid: u32) -> bool {
    !matches!(state(pid), None | Some('Z' | 'X'))
}

/// Whether a command line is that of the daemon of a mount.
fn is_daemon_of(line: &[u8], dir: &Path) -> bool {
    let mut words = line.split(|b| *b == 0);
    let program = words.next().unwrap_or_default();
    let named = program.rsplit(|b| *b == b'/').next() == Some(b"dfs-fuse");
    named && words.any(|word| word == dir.as_os_str().as_bytes())
}

/// Whether a process is stopped, and so cannot exit by itself.
pub(crate) fn frozen(pid: u32) -> bool {
    matches!(state(pid), Some('T' | 't'))
}

/// An alarm for each file in the default folder, of one file system or of all.
pub(crate) fn saved_alarms(filesystem: Option<FilesystemId>) -> Vec<Alarm> {
    let prefix = filesystem.map(|id| id.to_string()).unwrap_or_default();
    let all = dfs_host::settings::paths::unsent().and_then(|folder| saved_changes(&folder).ok());
    let is_chosen = |saved: &SavedChanges| {
        saved
            .file
            .file_name()
            .is_some_and(|name| name.as_bytes().starts_with(prefix.as_bytes()))
    };
    let alarm = |SavedChanges { file, paths }| {
        let file = printable(file.as_os_str().as_bytes());
        let paths = paths.map(|paths| printable(paths.as_bytes()));
        let paths = paths.map_err(|why| why.to_string());
        Problem::ChangesSaved { file, paths }.alarm()
    };
    all.into_iter()
        .flatten()
        .filter(is_chosen)
        .map(alarm)
        .collect()
}

/// The alarms of all file systems, as lines.
pub(crate) fn saved_text() -> String {
    saved_alarms(None)
        .iter()
        .map(|alarm| format!("{} {}\n", alarm.what, alarm.remedy))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemons_are_known_by_their_command_line() {
        let dir = Path::new("/mnt/dfs");
        assert!(is_daemon_of(
            b"/usr/bin/dfs-fuse\0/mnt/dfs\0--master\0a:1\0",
            dir
        ));
        assert!(is_daemon_of(b"dfs-fuse\0--master\0a:1\0/mnt/dfs\0", dir));
        assert!(!is_daemon_of(b"/usr/bin/dfs-fuse\0/mnt/dfs2\0", dir));
        assert!(!is_daemon_of(b"/bin/vi\0/mnt/dfs\0", dir));
        assert!(!is_daemon_of(b"", dir));
    }

    #[test]
    fn this_process_runs() {
        assert!(!frozen(std::process::id()));
        assert!(state(std::process::id()).is_some());
        assert_eq!(state(u32::MAX), None);
    }
}
