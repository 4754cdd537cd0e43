//! Detaches a mount, whatever state its daemon is in, for `dfs umount` and `dfs down`.

use super::{
    Mount,
    ask::{frozen, lives, processes},
};
use crate::{
    args,
    shared::{failure::Failure, mounts, text::printable},
};
use dfs_host::procfs::mounts::of_all_namespaces;
use dfs_proto::mount::outcome_name;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};
use tokio::{io::AsyncReadExt, net::UnixStream, time::timeout};

/// The wait for a plain detach if the daemon is frozen or dead, and for the last steps of its end.
const DETACH_TIMEOUT: Duration = Duration::from_millis(600);

/// Interval between checks whether the daemon has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Interval between attempts to detach a busy mount.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Time for a daemon to exit by itself after its connection is aborted.
const FORCED_END: Duration = Duration::from_secs(2);

/// Maximum size of a daemon's last message.
const OUTCOME_BYTES_MAX: u64 = 1 << 20;

/// Runs `dfs umount`.
pub(crate) async fn run(args: &args::Umount) -> Result<(), Failure> {
    let (mount, first) = mount(&args.dir)?;
    let state = mounts::ask(&mount).await;
    let daemon = state.pid();
    let outcome = match daemon {
        Some(pid) => listen_to(&mount, pid).await,
        None => None,
    };
    take_down(args, &mount, first.as_deref(), daemon).await?;
    if let mounts::State::Serves(report) = state
        && let Some(supervisor) = report.lineage.supervisor
        && !lives(report.pid)
    {
        // It ends a moment after its child. Until then, `dfs up` would take the mount for running.
        let _ = timeout(DETACH_TIMEOUT, gone(supervisor)).await;
    }
    let mut why = Vec::new();
    if let Some(outcome) = outcome.filter(|_| !daemon.is_some_and(lives)) {
        // A clean end resets the connection.
        let _ = timeout(
            DETACH_TIMEOUT,
            outcome.take(OUTCOME_BYTES_MAX).read_to_end(&mut why),
        )
        .await;
    }
    match why.is_empty() {
        true => Ok(()),
        false => Err(Failure::Unsent {
            dir: mount.point,
            why: printable(&why),
        }),
    }
}

/// Connects to the socket on which a daemon reports a failed end.
async fn listen_to(mount: &Mount, pid: u32) -> Option<UnixStream> {
    let name = format!("\0{}", outcome_name(&mount.device, pid));
    let stream = UnixStream::connect(name).await.ok()?;
    (stream.peer_cred().ok()?.pid() == Some(pid.cast_signed())).then_some(stream)
}

/// Detaches a mount, and waits for its daemon to end.
async fn take_down(
    args: &args::Umount,
    mount: &Mount,
    first: Option<&Path>,
    daemon: Option<u32>,
) -> Result<(), Failure> {
    let dir = &mount.point;
    if args.force {
        abort_connection(mount, first)?;
        detach(dir, true).await?;
        return match daemon {
            Some(pid) => end(pid, dir).await,
            None => Ok(()),
        };
    }
    if let (Some(grace), Some(pid)) = (args.grace, daemon.filter(|pid| !frozen(*pid))) {
        detach_within(grace, mount, pid).await?;
    } else if args.lazy {
        detach(dir, true).await?;
    } else {
        detach_if_idle(mount, daemon).await?;
    }
    let Some(pid) = daemon else { return Ok(()) };
    let has_copy = || of_all_namespaces().any(|other| other.device == mount.device);
    if frozen(pid) || is_bound_elsewhere(mount) || args.leave_copies && has_copy() {
        return Ok(());
    }
    match timeout(args.timeout, gone(pid)).await {
        // A stopped daemon detaches its original mount point only, and leaves a bind mount behind.
        Ok(()) if args.grace.is_some() && mounts::all().is_ok_and(|all| all.contains(mount)) => {
            detach(dir, true).await
        }
        Ok(()) => Ok(()),
        Err(_) => Err(Failure::StillFlushing {
            dir: dir.clone(),
            pid,
            waited: args.timeout,
        }),
    }
}

/// Detaches a mount that is not in use, however long that takes. Only a daemon that cannot answer
/// justifies a lazy detach.
async fn detach_if_idle(mount: &Mount, daemon: Option<u32>) -> Result<(), Failure> {
    let is_gone = || mounts::all().is_ok_and(|all| !all.contains(mount));
    let mut plain = std::pin::pin!(detach(&mount.point, false));
    let outcome = loop {
        match timeout(DETACH_TIMEOUT, &mut plain).await {
            // Open files are useless without a daemon.
            Ok(Err(Failure::Busy { .. })) if daemon.is_none() => {}
            Ok(outcome) => break outcome,
            Err(_) if is_gone() => break Ok(()),
            Err(_) if daemon.is_none_or(frozen) => {}
            Err(_) => continue,
        }
        break detach(&mount.point, true).await;
    };
    if is_gone() { Ok(()) } else { outcome }
}

/// Whether the daemon also serves another mount point (mount --bind).
fn is_bound_elsewhere(mount: &Mount) -> bool {
    let all = mounts::all().unwrap_or_default();
    all.iter()
        .any(|other| other.device == mount.device && other != mount)
}

/// Detaches a mount as soon as it is idle. After `grace` the daemon gets SIGTERM, flushes and detaches.
async fn detach_within(grace: Duration, mount: &Mount, pid: u32) -> Result<(), Failure> {
    let released = async {
        let mut retry = tokio::time::interval(RETRY_INTERVAL);
        loop {
            retry.tick().await;
            match detach(&mount.point, false).await {
                Ok(()) => break,
                Err(Failure::Busy { .. }) => {}
                Err(refused) => return Err(refused),
            }
        }
        // A container may still use its own copy of the mount.
        if !is_bound_elsewhere(mount) {
            gone(pid).await;
        }
        Ok(())
    };
    match timeout(grace, released).await {
        Ok(outcome) => outcome,
        Err(_) if is_bound_elsewhere(mount) => detach(&mount.point, true).await,
        Err(_) => signal(pid, Signal::SIGTERM).map_err(|error| Failure::CannotUmount {
            dir: mount.point.clone(),
            why: format!("cannot stop process {pid}: {error}"),
        }),
    }
}

/// Signals a daemon, unless it has ended.
fn signal(pid: u32, signal: Signal) -> nix::Result<()> {
    match kill(Pid::from_raw(pid.cast_signed()), signal) {
        Err(nix::Error::ESRCH) => Ok(()),
        other => other,
    }
}

/// Returns the mount at `dir` and, for a bind mount, the original mount point.
fn mount(dir: &Path) -> Result<(Mount, Option<PathBuf>), Failure> {
    let no_mount = || Failure::NoMount(dir.to_owned());
    let absolute = std::path::absolute(dir).map_err(|_| no_mount())?;
    let mounts = mounts::all().unwrap_or_default();
    let (mount, below) =
        mounts::enter(&absolute, &mounts, |at| fs::read_link(at).ok()).ok_or_else(no_mount)?;
    match below == mount.top() {
        true => {
            let first = mounts.iter().find(|other| other.device == mount.device);
            let first = first.filter(|first| *first != mount);
            Ok((mount.clone(), first.map(|first| first.point.clone())))
        }
        false => Err(no_mount()),
    }
}

/// Aborts the FUSE connection, which fails all pending and future requests.
fn abort_connection(mount: &Mount, first: Option<&Path>) -> Result<(), Failure> {
    let refused = |why: String| Failure::CannotUmount {
        dir: mount.point.clone(),
        why,
    };
    if mount.root != Path::new("/") {
        let why = "it is a bind mount, and --force would cut off the whole mount; omit --force";
        return Err(refused(why.to_owned()));
    }
    if let Some(first) = first {
        return Err(refused(format!(
            "it is a bind mount of {}, and --force would cut that off; omit --force",
            first.display()
        )));
    }
    let knob = mount.connection().join("abort");
    match fs::write(&knob, "1") {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(refused(format!(
            "{}: only root may abort the connection",
            knob.display()
        ))),
        // Without fusectl, killing the daemon has the same effect.
        _ => Ok(()),
    }
}

/// Waits until a daemon has exited.
async fn gone(pid: u32) {
    let mut look = tokio::time::interval(POLL_INTERVAL);
    while lives(pid) {
        look.tick().await;
    }
}

/// Waits for an aborted daemon to exit, and kills it if it does not.
async fn end(pid: u32, dir: &Path) -> Result<(), Failure> {
    if !frozen(pid) && timeout(FORCED_END, gone(pid)).await.is_ok() {
        return Ok(());
    }
    let killed = signal(pid, Signal::SIGKILL);
    match (killed, timeout(FORCED_END, gone(pid)).await) {
        (Ok(()), Ok(())) => Ok(()),
        _ => Err(Failure::NotEnded {
            dir: dir.to_owned(),
            pid,
        }),
    }
}

/// Unmounts with fusermount3, which needs no privileges, and falls back to umount.
pub(crate) async fn detach(dir: &Path, lazy: bool) -> Result<(), Failure> {
    let (fuse, plain): (&[&str], &[&str]) = match lazy {
        true => (&["-u", "-z", "--"], &["-i", "-l", "--"]),
        false => (&["-u", "--"], &["-i", "--"]),
    };
    let mut said = String::new();
    for (program, flags) in [("fusermount3", fuse), ("umount", plain)] {
        let mut command = Command::new(program);
        command.args(flags).arg(dir).env("LC_ALL", "C");
        command.stdin(Stdio::null());
        // The thread is abandoned if the caller times out.
        let output = tokio::task::spawn_blocking(move || command.output());
        match output.await.map_err(io::Error::from).flatten() {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => {
                said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
                if said.contains("busy") {
                    return Err(Failure::Busy {
                        dir: dir.to_owned(),
                        users: users_of(dir),
                    });
                }
            }
            Err(error) if said.is_empty() => said = format!("{program}: {error}"),
            Err(_) => {}
        }
    }
    Err(Failure::CannotUmount {
        dir: dir.to_owned(),
        why: said,
    })
}

/// Lists the processes with a working directory or open file in a mount, as far as this user can
/// see.
pub(crate) fn users_of(dir: &Path) -> String {
    let mut users = Vec::new();
    for pid in processes() {
        let open = fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten();
        let open = open.flatten().map(|entry| entry.path());
        let mut links = [format!("/proc/{pid}/cwd").into()].into_iter().chain(open);
        if links.any(|link: PathBuf| fs::read_link(link).is_ok_and(|to| to.starts_with(dir))) {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            users.push(format!("{} (pid {pid})", name.trim()));
        }
    }
    match users.is_empty() {
        true => String::new(),
        false => format!(" by {}", users.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_is_not_a_mount_is_refused() {
        let error = mount(Path::new("/etc")).expect_err("is no mount");
        assert!(error.to_string().contains("dfs mounts"), "{error}");
    }
}
