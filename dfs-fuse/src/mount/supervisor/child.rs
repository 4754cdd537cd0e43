//! Starts a child of the supervisor, and observes its messages and its end.
//!
//! A thread that invalidates pages waits in the kernel for reads, which wait for the mount. No signal
//! ends either wait. A killed child can therefore not exit before a successor serves or the connection
//! is aborted, and only /proc shows its end.

use crate::mount::channel::{Channel, ChildMessage, ROLE, SERVE, Start};
use dfs_host::{
    clock::{Clock, SystemClock},
    procfs,
};
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        signal::{Signal, kill},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};
use std::{
    env,
    ffi::OsStr,
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::process::CommandExt,
    },
    process::Command,
    time::Duration,
};

/// The interval between checks of a running child, and of one that is ending.
pub(super) const WATCH_INTERVAL: Duration = Duration::from_millis(200);
const EXIT_INTERVAL: Duration = Duration::from_millis(2);

/// Maximum wait for the threads of a killed child.
pub(super) const EXIT_WAIT: Duration = Duration::from_secs(30);

/// The number of consecutive checks in which a thread must be blocked to count as stuck.
const STUCK_CHECKS: u32 = 10;

/// Waits until one of `sources` is readable, and returns its position.
pub(super) fn first_readable(sources: &[BorrowedFd<'_>], within: Duration) -> Option<usize> {
    let mut polled: Vec<PollFd<'_>> = sources
        .iter()
        .map(|source| PollFd::new(*source, PollFlags::POLLIN))
        .collect();
    poll(
        &mut polled,
        PollTimeout::try_from(within).unwrap_or(PollTimeout::MAX),
    )
    .ok()?;
    polled.iter().position(|source| source.any() != Some(false))
}

/// Runs `program` with this process's command line.
pub(super) fn same_line(program: &OsStr) -> Command {
    let (mut command, mut words) = (Command::new(program), env::args_os());
    command
        .arg0(words.next().unwrap_or_default())
        .args(words)
        .env_remove(ROLE);
    command
}

/// A process that serves the mount, or is about to.
#[derive(Debug)]
pub(super) struct Child {
    pub(super) pid: Pid,
    pub(super) channel: Channel,
    /// Set once the process is reaped: its exit code, or `None` after a signal.
    exit: Option<Option<u8>>,
    is_disconnected: bool,
}

impl Child {
    pub(super) fn spawn(program: &OsStr, start: &Start, files: &[File]) -> io::Result<Child> {
        let (channel, theirs) = Channel::pair()?;
        channel.send(start, files)?;
        let process = same_line(program).env(ROLE, SERVE).stdin(theirs).spawn()?;
        Ok(Child::of(process.id().cast_signed(), channel))
    }

    pub(super) fn of(pid: i32, channel: Channel) -> Child {
        Child {
            pid: Pid::from_raw(pid),
            channel,
            exit: None,
            is_disconnected: false,
        }
    }

    pub(super) fn signal(&self, signal: Signal) {
        if self.exit.is_none() {
            // The child is not reaped, so the id is still its own.
            let _ = kill(self.pid, signal);
        }
    }

    /// Reaps this child, or with `all` also its predecessors.
    pub(super) fn reap(&mut self, all: bool) {
        while let Ok(status) = waitpid((!all).then_some(self.pid), Some(WaitPidFlag::WNOHANG)) {
            match status {
                WaitStatus::StillAlive => return,
                WaitStatus::Exited(pid, code) if pid == self.pid => {
                    self.exit = Some(u8::try_from(code).ok())
                }
                WaitStatus::Signaled(pid, ..) if pid == self.pid => self.exit = Some(None),
                _ => {}
            }
        }
    }

    /// The state of the main thread, unless /proc belongs to another namespace.
    pub(super) fn state(&self) -> Option<char> {
        procfs::state(self.pid).filter(|_| !procfs::is_foreign())
    }

    /// Whether the child has ended or is ending.
    pub(super) fn is_gone(&mut self) -> bool {
        self.reap(false);
        self.exit.is_some() || self.state() == Some('Z')
    }

    /// Like [`Child::is_gone`], once the child has no unread message.
    pub(super) fn has_ended(&mut self) -> bool {
        let is_gone = self.is_gone();
        self.is_disconnected
            || is_gone && first_readable(&[self.channel.as_fd()], Duration::ZERO).is_none()
    }

    /// Returns the next message, or `None` at the child's end and after this time.
    pub(super) fn next(&mut self, within: Duration) -> Option<(ChildMessage, Vec<File>)> {
        let until = SystemClock.monotonic() + within;
        while !self.has_ended() {
            let left = until.saturating_sub(SystemClock.monotonic());
            if first_readable(&[self.channel.as_fd()], left.min(WATCH_INTERVAL)).is_some() {
                let message = self.channel.receive().ok();
                self.is_disconnected = message.is_none();
                return message;
            }
            if left.is_zero() {
                break;
            }
        }
        None
    }

    fn is_stuck(&self) -> bool {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid))
            .into_iter()
            .flatten()
            .flatten();
        let mut states = threads.map(|thread| procfs::state(thread.file_name().display()));
        self.state().is_some() && states.all(|state| matches!(state, None | Some('Z' | 'X' | 'D')))
    }

    /// Kills the child, and returns whether each of its threads has ended or is stuck (J1).
    pub(super) fn end(&mut self) -> bool {
        self.signal(Signal::SIGKILL);
        let mut stuck = 0;
        self.wait_until(|child| {
            stuck = if child.is_stuck() { stuck + 1 } else { 0 };
            stuck == STUCK_CHECKS
        })
    }

    /// The exit code if the child has exited by itself. With `waits`, it gets time for that.
    pub(super) fn code(&mut self, waits: bool) -> Option<u8> {
        self.wait_until(|_| !waits);
        self.exit.flatten()
    }

    fn wait_until(&mut self, mut is_enough: impl FnMut(&Child) -> bool) -> bool {
        let until = SystemClock.monotonic() + EXIT_WAIT;
        while SystemClock.monotonic() < until {
            self.reap(false);
            if self.exit.is_some() || is_enough(self) {
                return true;
            }
            first_readable(&[], EXIT_INTERVAL);
        }
        false
    }
}
