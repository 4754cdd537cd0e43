//! One interface to a daemon, whether systemd starts it, or this command with a pid file and a log file.
//!
//! A detached daemon reports readiness through sd_notify, as it does to systemd.

use super::program::{DETACH, program};
use crate::shared::failure::{Failure, machine};
use dfs_host::folder;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Seek, SeekFrom, Write},
    os::{fd::AsRawFd, unix::fs::OpenOptionsExt},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};
use tokio::{
    net::UnixDatagram,
    time::{interval, timeout},
};

/// A daemon of this machine, running or not.
#[derive(Clone, Debug)]
pub(crate) enum Daemon {
    /// The name of a systemd unit.
    Unit(String),
    Detached(Detached),
}

impl Daemon {
    pub(crate) fn runs(&self) -> bool {
        match self {
            Daemon::Unit(unit) => systemctl(&["is-active"], unit).is_ok(),
            Daemon::Detached(daemon) => daemon.pid().is_some(),
        }
    }

    /// Starts the daemon unless it runs, and waits until it serves. A unit also starts at boot.
    pub(crate) async fn start(&self) -> Result<(), Failure> {
        match self {
            Daemon::Unit(unit) => {
                systemctl(&["enable"], unit)?;
                // A plain start would wait for the automatic restart of a failing unit.
                systemctl(&[if self.runs() { "start" } else { "restart" }], unit)
            }
            Daemon::Detached(daemon) => daemon.start().await,
        }
    }

    /// Stops the daemon if it runs. A unit no longer starts at boot.
    pub(crate) async fn stop(&self) -> Result<(), Failure> {
        match self {
            Daemon::Unit(unit) => systemctl(&["disable", "--now"], unit),
            Daemon::Detached(daemon) => daemon.stop().await,
        }
    }

    /// Stops the daemon if it runs, and starts it.
    pub(crate) async fn restart(&self) -> Result<(), Failure> {
        match self {
            Daemon::Unit(unit) => systemctl(&["restart"], unit),
            Daemon::Detached(daemon) => {
                daemon.stop().await?;
                daemon.start().await
            }
        }
    }

    /// Tells an operator where to find the log.
    pub(crate) fn log(&self) -> String {
        match self {
            Daemon::Unit(unit) => format!("`journalctl -u {unit}`"),
            Daemon::Detached(daemon) => daemon.log().display().to_string(),
        }
    }
}

/// Whether systemd runs this machine and has the units of dfs.
pub(crate) fn has_units() -> bool {
    Path::new("/run/systemd/system").is_dir() && systemctl(&["cat"], "dfs-minion").is_ok()
}

fn systemctl(verb: &[&str], unit: &str) -> Result<(), Failure> {
    let mut command = Command::new("systemctl");
    let output = command.args(verb).arg(unit).stdin(Stdio::null()).output();
    let output = output.map_err(machine("run systemctl"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(Failure::Daemon {
        doing: format!("{} {unit}", verb[0]),
        why: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
    })
}

/// Interval between checks for a daemon's exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The start timeout of the master's unit.
const START_TIMEOUT: Duration = Duration::from_secs(600);
/// The stop timeout of the mount's unit.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(150);
/// Time for a killed daemon to release its folders and ports.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A daemon that outlives this command.
#[derive(Clone, Debug)]
pub(crate) struct Detached {
    /// The stem of its files, such as `minion-2`.
    pub(crate) name: String,
    pub(crate) program: &'static str,
    /// Paths must be absolute: the daemon runs in `/`.
    pub(crate) arguments: Vec<OsString>,
    /// The folder of the pid file.
    pub(crate) run: PathBuf,
    /// The folder of the log.
    pub(crate) logs: PathBuf,
}

impl Detached {
    pub(crate) fn log(&self) -> PathBuf {
        self.logs.join(format!("{}.log", self.name))
    }

    fn pid_file(&self) -> PathBuf {
        self.run.join(format!("{}.pid", self.name))
    }

    fn recorded_pid(&self) -> Option<Pid> {
        let pid = fs::read_to_string(self.pid_file()).ok()?;
        pid.trim().parse().ok().map(Pid::from_raw)
    }

    /// Waits for a daemon that was just killed. It loses its command line before its locks.
    async fn settle(&self) {
        if let Some(pid) = self.recorded_pid()
            && fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.is_empty())
        {
            exits_within(pid, EXIT_TIMEOUT).await;
        }
    }

    /// The running daemon. The check of its output detects a reused pid, and allows a rotated log.
    pub(crate) fn pid(&self) -> Option<Pid> {
        let pid = self.recorded_pid()?;
        let output = fs::read_link(format!("/proc/{pid}/fd/1")).ok()?;
        let logs = self.logs.canonicalize();
        let log = output
            .strip_prefix(logs.as_ref().unwrap_or(&self.logs))
            .ok()?;
        let ours = log.to_str()?.starts_with(&format!("{}.", self.name));
        ours.then_some(pid)
    }

    /// Starts the daemon unless it runs, and waits until it serves.
    pub(crate) async fn start(&self) -> Result<(), Failure> {
        self.settle().await;
        if self.pid().is_some() {
            return Ok(());
        }
        let logged = fs::metadata(self.log()).map_or(0, |log| log.len());
        let why = match timeout(START_TIMEOUT, self.launch()).await {
            Ok(Ok(None)) => return Ok(()),
            Ok(Ok(Some(status))) => format!("it ended ({status})"),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("it is not ready after {} s", START_TIMEOUT.as_secs()),
        };
        let said = logged_since(&self.log(), logged);
        Err(Failure::Daemon {
            doing: format!("start {}", self.program),
            why: format!("{why}; see {}\n{}", self.log().display(), said.trim_end()),
        })
    }

    /// Returns `None` once the daemon serves, or its exit status if it exits first.
    async fn launch(&self) -> io::Result<Option<ExitStatus>> {
        folder::create(&self.run)?;
        folder::create(&self.logs)?;
        // A path through the descriptor fits a socket address, however long the folder's path is.
        let (run, own) = (File::open(&self.run)?, std::process::id());
        let path = format!("/proc/{own}/fd/{}/{}.ready", run.as_raw_fd(), self.name);
        // An interrupted start leaves its socket behind.
        let _ = fs::remove_file(&path);
        let notices = UnixDatagram::bind(&path)?;
        let outcome = readiness(&notices, self.spawn(&path)?).await;
        fs::remove_file(&path)?;
        outcome
    }

    fn spawn(&self, notify: &str) -> io::Result<Child> {
        let mut options = File::options();
        let log = options
            .create(true)
            .append(true)
            .mode(0o600)
            .open(self.log())?;
        let mut pid_file = folder::create_file(&self.pid_file())?;
        let child = program(self.program)
            .args(&self.arguments)
            .env("NOTIFY_SOCKET", notify)
            .env(DETACH, "1")
            .env_remove("JOURNAL_STREAM")
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        writeln!(pid_file, "{}", child.id())?;
        Ok(child)
    }

    /// Asks a running daemon to stop, and waits until it has released its folders and ports.
    pub(crate) async fn stop(&self) -> Result<(), Failure> {
        self.end(Signal::SIGTERM, STOP_TIMEOUT).await
    }

    /// Like [`Detached::stop`], but kills the daemon after `grace`. Returns false in that case.
    pub(crate) async fn stop_or_kill(&self, grace: Duration) -> Result<bool, Failure> {
        match self.end(Signal::SIGTERM, grace).await {
            Err(Failure::Daemon { .. }) => {
                eprintln!(
                    "dfs: {} did not stop within {} s: killing it",
                    self.name,
                    grace.as_secs()
                );
                self.end(Signal::SIGKILL, EXIT_TIMEOUT)
                    .await
                    .map(|()| false)
            }
            ended => ended.map(|()| true),
        }
    }

    async fn end(&self, signal: Signal, limit: Duration) -> Result<(), Failure> {
        self.settle().await;
        if let Some(pid) = self.pid() {
            let doing = format!("stop {} (pid {pid})", self.program);
            // A frozen daemon must continue to act on the signal.
            match kill(pid, signal).and_then(|()| kill(pid, Signal::SIGCONT)) {
                Ok(()) | Err(nix::Error::ESRCH) => {}
                Err(errno) => return Err(machine(doing)(errno.into())),
            }
            if !exits_within(pid, limit).await {
                let why = format!("it still runs; see {}", self.log().display());
                return Err(Failure::Daemon { doing, why });
            }
        }
        // The file may be missing, and a stale one does no harm.
        let _ = fs::remove_file(self.pid_file());
        Ok(())
    }
}

async fn exits_within(pid: Pid, limit: Duration) -> bool {
    let exited = timeout(limit, async {
        let mut poll = interval(POLL_INTERVAL);
        while !has_exited(pid) {
            poll.tick().await;
        }
    });
    exited.await.is_ok()
}

/// Whether all threads have ended. The first thread is a zombie before the last closes the files.
fn has_exited(pid: Pid) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    threads <= 1 && !crate::shared::mounts::ask::lives(pid.as_raw().unsigned_abs())
}

async fn readiness(notices: &UnixDatagram, mut child: Child) -> io::Result<Option<ExitStatus>> {
    let mut notice = [0; 64];
    loop {
        if let Ok(length) = timeout(POLL_INTERVAL, notices.recv(&mut notice)).await
            && notice[..length?].starts_with(b"READY=1")
        {
            return Ok(None);
        }
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
    }
}

/// Returns a log's contents after the first `logged` bytes.
pub(crate) fn logged_since(log: &Path, logged: u64) -> String {
    let rest = File::open(log).and_then(|mut file| {
        file.seek(SeekFrom::Start(logged))?;
        io::read_to_string(file)
    });
    rest.unwrap_or_default()
}
