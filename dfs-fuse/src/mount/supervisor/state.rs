//! The supervisor's state, which passes to the new program after a reload, or through a descriptor store to a
//! later supervisor.

use super::child::{Child, WATCH_INTERVAL, first_readable, same_line};
use crate::{
    mount::channel::{Channel, ChildMessage, Point, ROLE, SUPERVISE, Start, Task},
    settings::Settings,
};
use dfs_host::{fdstore, procfs::mounts, settings::Pinned};
use dfs_proto::mount::{Lineage, Reloaded};
use nix::{
    poll::{PollFd, PollFlags, poll},
    sys::{
        prctl,
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
    },
};
use serde::{Deserialize, Serialize};
use std::{
    convert::Infallible,
    env,
    ffi::OsString,
    fs::File,
    io::{self, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{
            net::{UnixListener, UnixStream},
            process::CommandExt,
        },
    },
    path::{self, Path, PathBuf},
    process,
    time::Duration,
};

/// The signals that the supervisor passes on. They stay blocked until a child has its handlers.
pub(in crate::mount) fn signals() -> SigSet {
    Signal::SIGTERM | Signal::SIGINT | Signal::SIGHUP
}

/// The part of a supervisor that its next program gets, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::mount) struct State {
    /// The path from which a reload starts the new program.
    pub(super) program: OsString,
    /// The settings of the serving child. A crash must not apply a half-edited file.
    pub(in crate::mount) settings: Pinned,
    pub(super) point: Option<Point>,
    pub(super) lineage: Lineage,
    /// The serving child, and the reply to the caller of the reload.
    reloaded: Option<(i32, Reloaded)>,
}

impl State {
    pub(in crate::mount) fn new() -> io::Result<State> {
        // A symbolic link in the called path may later lead to another release.
        let (called, own) = (
            PathBuf::from(env::args_os().next().unwrap_or_default()),
            env::current_exe()?,
        );
        let program = match called.canonicalize().is_ok_and(|real| real == own) {
            true => path::absolute(called)?,
            false => own,
        };
        let lineage = Lineage {
            supervisor: Some(process::id()),
            ..Lineage::default()
        };
        Ok(State {
            program: program.into(),
            settings: None,
            point: None,
            lineage,
            reloaded: None,
        })
    }

    /// Starts a child with the supervisor's own program and settings.
    pub(super) fn spawn(&self, task: Task, files: &[File]) -> io::Result<Child> {
        let start = Start {
            task,
            settings: self.settings.clone(),
            lineage: self.lineage.clone(),
        };
        Child::spawn("/proc/self/exe".as_ref(), &start, files)
    }
}

/// The progress of the current child.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Mounting,
    /// It continues after a crash.
    Resuming,
    Serving,
    Stopping,
}

/// The first process of a mount.
pub(in crate::mount) struct Supervisor {
    pub(super) settings: Settings,
    pub(super) state: State,
    /// The files of the [`Point`].
    pub(super) files: Vec<File>,
    pub(super) child: Child,
    pub(super) phase: Phase,
    pub(super) signals: SignalFd,
    pub(super) is_stopped: bool,
    /// The socket of `dfs reload`.
    pub(super) listener: Option<UnixListener>,
    /// The monotonic times of the recent crashes.
    pub(super) crashes: Vec<Duration>,
    /// The link to the descriptor store.
    pub(super) store: Option<UnixStream>,
    /// The monotonic time of a stop signal that leaves the mount to that store.
    pub(super) leaving: Option<Duration>,
}

/// Answers `dfs reload`, which may have ended.
pub(super) fn answer(mut caller: impl Write, outcome: &Result<Reloaded, String>) {
    let _ = caller.write_all(&serde_json::to_vec(outcome).unwrap_or_default());
}

impl Supervisor {
    /// Starts the first child, or continues with the `files` of [`Supervisor::execute`].
    pub(in crate::mount) fn new(
        settings: Settings,
        mut state: State,
        mut files: Vec<File>,
    ) -> io::Result<Supervisor> {
        signals().thread_block()?;
        let signals = SignalFd::with_flags(&signals(), SfdFlags::SFD_CLOEXEC)?;
        let (store, left) = match state.reloaded {
            None => take(&settings, &signals)?,
            Some(_) => (None, None),
        };
        let (child, phase, listener) = match (state.reloaded.take(), [(); 3].map(|()| files.pop()))
        {
            (Some((pid, reloaded)), [Some(caller), Some(channel), Some(listener)]) => {
                answer(caller, &Ok(reloaded));
                (
                    Child::of(pid, Channel::over(channel)?),
                    Phase::Serving,
                    Some(OwnedFd::from(listener).into()),
                )
            }
            _ if let Some((point, files)) = &left => {
                let task = Task::Succeed {
                    point: point.clone(),
                    predecessor: None,
                    checks: false,
                };
                (state.spawn(task, files)?, Phase::Resuming, None)
            }
            _ => (state.spawn(Task::Mount(None), &[])?, Phase::Mounting, None),
        };
        let mut supervisor = Supervisor {
            settings,
            state,
            files,
            child,
            phase,
            signals,
            is_stopped: false,
            listener,
            crashes: Vec::new(),
            store,
            leaving: None,
        };
        if let Some((point, files)) = left {
            supervisor.hear((ChildMessage::Mounted(point), files));
        }
        Ok(supervisor)
    }

    /// Replaces this process's program with that of the child, so that a crash restarts the same one.
    pub(super) fn execute(
        &mut self,
        caller: &UnixStream,
        reloaded: Reloaded,
    ) -> io::Result<Infallible> {
        self.state.reloaded = Some((self.child.pid.as_raw(), reloaded));
        let mut files: Vec<_> = self.files.iter().map(File::as_fd).collect();
        files.extend(self.listener.iter().map(UnixListener::as_fd));
        files.extend([self.child.channel.as_fd(), caller.as_fd()]);
        let (channel, theirs) = Channel::pair()?;
        channel.send(&self.state, &files)?;
        let program = match self.child.state() {
            Some(_) => format!("/proc/{}/exe", self.child.pid).into(),
            None => self.state.program.clone(),
        };
        Err(same_line(&program)
            .env(ROLE, SUPERVISE)
            .stdin(theirs)
            .exec())
    }
}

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
