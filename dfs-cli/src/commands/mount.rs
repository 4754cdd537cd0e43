//! `dfs mount`: starts the mount's daemon, waits until it serves, and leaves it running.
//!
//! The daemon is ready when it answers on its report socket. No step needs a writable file system.

use crate::{
    args,
    shared::{
        failure::Failure,
        launch::{STOP_TIMEOUT, logged_since, program},
        mounts::{self, Mount, State, clusters},
        place,
        snapshots::Instant,
    },
};
use dfs_host::report::snapshot_time;
use dfs_proto::mount::{masters_of, split_source, with_ports};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File},
    io,
    os::unix::{
        fs::{DirBuilderExt, OpenOptionsExt},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Child, ExitStatus, Stdio},
    time::Duration,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::timeout,
};

/// The daemon of a mount.
const DAEMON: &str = "dfs-fuse";

/// The file system type of an automounter's trigger.
const AUTOFS: &str = "autofs";

/// Gives the daemon an identity that its options can override.
const IDENTITY: &str = "DFS_FUSE_IDENTITY";

/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the source as `MASTERS[:/PATH]`, and the mount point.
fn operands<'a>(
    args: &'a args::Mount,
    identity: Option<&Path>,
) -> Result<(String, &'a Path), Failure> {
    let (typed, dir) = match &args.operands[..] {
        [dir] => ("", dir),
        [source, dir] if let Some(source) = source.to_str() => (source, dir),
        _ => {
            return Err(Failure::Declined(
                "name one directory, after at most one source in UTF-8".to_owned(),
            ));
        }
    };
    let both = [typed, args.master.as_deref().unwrap_or_default()].map(masters_of);
    if let Some(url) = both.iter().find_map(|source| source.strip_prefix("dfs://")) {
        let source = url.replacen('/', ":/", 1);
        return Err(Failure::Declined(format!(
            "the source of a mount is no URL; write {source}"
        )));
    }
    let both = both.each_ref().map(|source| split_source(source));
    let named = both
        .iter()
        .map(|one| one.0.to_owned())
        .find(|masters| !masters.is_empty());
    let masters = match named.or_else(|| Some(clusters::joined(identity)?.0)) {
        Some(masters) => masters,
        None => place::of_this_machine()?.listed(),
    };
    Ok(match both.iter().find_map(|one| one.1) {
        Some(path) => (format!("{masters}:{path}"), dir),
        None => (masters, dir),
    })
}

/// Runs `dfs mount`.
pub(crate) async fn run(args: &args::Mount, identity: Option<&Path>) -> Result<(), Failure> {
    let (source, typed) = operands(args, identity)?;
    let cannot = |why: String| Failure::CannotMount {
        dir: typed.to_owned(),
        why,
    };
    let dir = free(typed).map_err(&cannot)?;
    // An automounter tries again at the next access.
    let retries = args.background && !is_autofs(&dir);
    if is_autofs(&dir) {
        // Opening the directory triggers the automounter, unless the automounter runs this command.
        fs::read_dir(&dir).map_err(|error| cannot(error.to_string()))?;
        if mount_of(&dir).is_some_and(|mount| masters_of(&mount.source) == source) {
            return Ok(());
        }
    }
    let log = open_log(&dir).inspect_err(|why| {
        eprintln!("dfs: mounting without a log ({why}); set XDG_STATE_HOME to a writable folder");
    });
    let (path, file) = log.ok().unzip();
    let logged = file
        .as_ref()
        .and_then(|file| file.metadata().ok())
        .map_or(0, |known| known.len());
    // Without a log, a pipe carries the errors of the start.
    let stderr = file.map_or_else(Stdio::piped, Stdio::from);
    let interrupted = interruption().map_err(|error| cannot(error.to_string()))?;
    let mut child = start(args, identity, &dir, (&source, retries), stderr).map_err(&cannot)?;
    let starting = async {
        match timeout(args.timeout, outcome(&dir, &mut child, false)).await {
            Err(_) if retries => {
                eprintln!("dfs: the mount is late; it continues in the background");
                Ok(outcome(&dir, &mut child, true).await)
            }
            started => started,
        }
    };
    let started = tokio::select! {
        started = starting => started,
        () = interrupted => return Err(cannot(cancel(&mut child).await)),
    };
    match started {
        Ok(Ok(None)) => {
            let said = path.map(|path| logged_since(&path, logged));
            for (_, warning) in said
                .iter()
                .flat_map(|said| said.lines())
                .filter_map(|line| line.split_once(" WARN "))
            {
                eprintln!("dfs: {warning}");
            }
            Ok(())
        }
        Ok(Ok(Some(status))) => {
            let piped = child.stderr.and_then(|pipe| io::read_to_string(pipe).ok());
            let said = path
                .map(|path| logged_since(&path, logged))
                .or(piped)
                .unwrap_or_default();
            Err(cannot(format!(
                "{DAEMON} ended ({status})\n{}",
                said.trim_end()
            )))
        }
        Ok(Err(error)) => Err(cannot(error.to_string())),
        Err(_) => Err(cannot(format!(
            "{DAEMON} does not serve after {} s; it goes on trying{}",
            args.timeout.as_secs(),
            path.map(|path| format!(", and logs to {}", path.display()))
                .unwrap_or_default()
        ))),
    }
}

/// Catches SIGINT and SIGTERM from now on. The future completes with the first of them.
fn interruption() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Stops a daemon that would otherwise mount later, and describes the result. SIGTERM lets a daemon
/// that has just mounted flush its data.
async fn cancel(child: &mut Child) -> String {
    let pid = Pid::from_raw(child.id().cast_signed());
    // The child is not reaped yet, so it exists and the id is still its own.
    let _ = kill(pid, Signal::SIGTERM);
    let exited = timeout(STOP_TIMEOUT, async {
        let mut poll = tokio::time::interval(POLL_INTERVAL);
        while let Ok(None) = child.try_wait() {
            poll.tick().await;
        }
    });
    match exited.await {
        Ok(()) => "interrupted".to_owned(),
        Err(_) => format!("interrupted, but {DAEMON} (pid {pid}) still runs"),
    }
}

/// The mount that contains a directory.
fn mount_of(dir: &Path) -> Option<Mount> {
    mounts::mount_of(dir, &mounts::all().ok()?).cloned()
}

fn is_autofs(dir: &Path) -> bool {
    mount_of(dir).is_some_and(|mount| mount.fstype == AUTOFS)
}

/// The absolute path of a mount point that no other file system uses. The daemon checks its contents.
fn free(dir: &Path) -> Result<PathBuf, String> {
    let absolute = std::path::absolute(dir).map_err(|error| error.to_string())?;
    match mount_of(&absolute).filter(|mount| mount.point == absolute) {
        // A dead dfs mount fails every access to its directory. The daemon detaches it first.
        Some(mount) if mount.master.is_some() || mount.fstype == AUTOFS => Ok(mount.point),
        Some(_) => Err("another file system is mounted there".to_owned()),
        None => fs::canonicalize(&absolute)
            .map_err(|error| format!("{error}; make the directory first")),
    }
}

fn start(
    args: &args::Mount,
    identity: Option<&Path>,
    dir: &Path,
    (source, retries): (&str, bool),
    stderr: Stdio,
) -> Result<Child, String> {
    let mut command = program(DAEMON);
    let (master, subdir) = split_source(source);
    command.arg(dir).args(["--master", master]);
    // One word, because `daemon_of` takes any word for the mount point.
    command.args(subdir.map(|path| format!("--subdir={path}")));
    command.args((with_ports(master) != source).then(|| format!("--source={source}")));
    command.args(retries.then_some("--retry"));
    if let Some(data) = master
        .parse()
        .ok()
        .as_ref()
        .and_then(clusters::quickstart_of)
        && std::env::var_os(IDENTITY).is_none()
    {
        command.env(IDENTITY, data.join("identity/client"));
    }
    if let Some(folder) = identity {
        command.arg("--identity").arg(folder);
    }
    for options in &args.options {
        command.args(["-o", options]);
    }
    match args.at.as_deref().map(Instant::parse) {
        Some(Ok(Instant::Name(name))) => _ = command.arg(format!("--at={name}")),
        Some(Ok(Instant::Time(time))) => _ = command.args(["--at", &snapshot_time(time)]),
        Some(Err(failure)) => return Err(failure.to_string()),
        None => {}
    }
    command.args(&args.rest);
    // Both variables describe the caller's unit. JOURNAL_STREAM would remove the times from the log.
    command
        .env_remove("NOTIFY_SOCKET")
        .env_remove("JOURNAL_STREAM");
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(stderr);
    // A separate process group shields the daemon from Ctrl-C. But autofs blocks every process outside
    // the automounter's group until the mount is complete.
    if !is_autofs(dir) {
        command.process_group(0);
    }
    command
        .spawn()
        .map_err(|error| format!("cannot start {DAEMON}: {error}"))
}

/// Opens the daemon's log in the first writable folder.
fn open_log(dir: &Path) -> Result<(PathBuf, File), String> {
    let of = |variable: &str| std::env::var_os(variable).map(PathBuf::from);
    let folders = [
        of("XDG_STATE_HOME").map(|state| state.join("dfs")),
        Some(PathBuf::from("/var/log/dfs")),
        of("HOME").map(|home| home.join(".local/state/dfs")),
        Some(PathBuf::from("/run/log/dfs")),
        of("XDG_RUNTIME_DIR").map(|run| run.join("dfs")),
    ];
    let mut why = String::new();
    for folder in folders.into_iter().flatten() {
        let name = dir.to_string_lossy().trim_matches('/').replace('/', "-");
        let file = folder.join(format!("mount-{name}.log"));
        let made = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&folder);
        let mut options = fs::OpenOptions::new();
        match made.and_then(|()| options.create(true).append(true).mode(0o600).open(&file)) {
            Ok(opened) => return Ok((file, opened)),
            Err(error) => why = format!("{}: {error}", file.display()),
        }
    }
    Err(why)
}

/// Returns `None` once the daemon serves, or its exit status if it exits first. A daemon that `is_late`
/// need only cover the directory.
async fn outcome(dir: &Path, child: &mut Child, is_late: bool) -> io::Result<Option<ExitStatus>> {
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    loop {
        poll.tick().await;
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        if let Some(mount) = mount_of(dir).filter(|mount| mount.point == dir)
            && mount.fstype != AUTOFS
            && (is_late
                || matches!(mounts::ask(&mount).await, State::Serves(report) if report.lineage.supervisor == Some(child.id())))
        {
            return Ok(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_must_exist_and_be_unused() {
        let missing = free(Path::new("/nowhere/at/all")).expect_err("is missing");
        assert!(missing.contains("make the directory first"), "{missing}");
        let other = free(Path::new("/proc")).expect_err("is another file system");
        assert!(other.contains("another file system"), "{other}");
    }
}
