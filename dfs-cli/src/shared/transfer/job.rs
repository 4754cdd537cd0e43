//! The state that the threads of one command share: progress, failures and the request to stop.

use crate::shared::failure::{Failure, machine};
use dfs_host::{
    procfs,
    progress::{Progress, Unit},
};
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        signal::{SigSet, Signal},
        signalfd::SignalFd,
    },
};
use parking_lot::Mutex;
use std::{
    io::{self, ErrorKind, IsTerminal, Write},
    os::fd::AsFd,
    sync::atomic::{AtomicBool, Ordering},
};

/// Names the action and the path of a failure.
pub(super) fn cannot<'a>(
    verb: &'a str,
    path: &'a str,
) -> impl Fn(io::Error) -> Failure + Copy + 'a {
    move |error| machine(format!("{verb} {path}"))(error)
}

/// One run of a command.
pub(crate) struct Job {
    /// Ctrl-C also ends a program that feeds the standard input. A handler could run after that early
    /// end was taken for the end of the file, so the signals stay pending here.
    signals: SignalFd,
    progress: Mutex<Option<Progress>>,
    has_failed: AtomicBool,
    is_stopped: AtomicBool,
    /// The failure that has stopped the job.
    cause: Mutex<Option<Failure>>,
}

impl Job {
    /// Call this before any other thread starts.
    pub(super) fn new() -> io::Result<Job> {
        let status = procfs::read("self", "status").unwrap_or_default();
        let ignored = u64::from_str_radix(procfs::status_field(&status, "SigIgn"), 16).unwrap_or(0);
        let signals = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM].into_iter();
        let signals =
            SigSet::from_iter(signals.filter(|one| ignored >> (*one as i32 - 1) & 1 == 0));
        signals.thread_block()?;
        Ok(Job {
            signals: SignalFd::new(&signals)?,
            progress: Mutex::default(),
            has_failed: AtomicBool::default(),
            is_stopped: AtomicBool::default(),
            cause: Mutex::default(),
        })
    }

    /// Shows the progress from now on, and returns `true`, if stderr is a terminal.
    pub(crate) fn show(&self, label: &str, unit: Unit, total: Option<u64>) -> bool {
        let is_shown = io::stderr().is_terminal();
        *self.progress.lock() = is_shown.then(|| Progress::begin(label, unit, total));
        is_shown
    }

    pub(super) fn progress(&self, update: impl FnOnce(&Progress)) {
        self.progress.lock().as_ref().map(update);
    }

    /// Fails if the job must stop.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let interrupted = || Failure::Interrupted("unfinished files are as they were".to_owned());
        let mut signals = [PollFd::new(self.signals.as_fd(), PollFlags::POLLIN)];
        if poll(&mut signals, PollTimeout::ZERO) == Ok(1) {
            self.stop(interrupted());
        }
        match self.is_stopped.load(Ordering::SeqCst) {
            true => Err(interrupted()),
            false => Ok(()),
        }
    }

    /// Stops the job. Only the first cause is reported.
    pub(super) fn stop(&self, cause: Failure) {
        self.cause.lock().get_or_insert(cause);
        self.is_stopped.store(true, Ordering::SeqCst);
    }

    /// Prints the failure of one file. A failure that the other files would share stops the job instead.
    pub(crate) fn report<T>(&self, result: Result<T, Failure>) -> Option<T> {
        use ErrorKind::{NotConnected, QuotaExceeded, ReadOnlyFilesystem, StorageFull, TimedOut};
        let failure = match result {
            Ok(value) => return Some(value),
            Err(failure) => failure,
        };
        let shared = [
            NotConnected,
            QuotaExceeded,
            ReadOnlyFilesystem,
            StorageFull,
            TimedOut,
        ];
        if !matches!(&failure, Failure::Machine { source, .. } if !shared.contains(&source.kind()))
        {
            self.stop(failure);
        } else if self.check().is_ok() {
            self.has_failed.store(true, Ordering::SeqCst);
            let line = format!("dfs: {failure}");
            match &*self.progress.lock() {
                Some(progress) => progress.print(&line),
                None => drop(writeln!(io::stderr(), "{line}")),
            }
        }
        None
    }

    /// Removes the progress bar, and returns the command's result.
    pub(super) fn outcome(&self) -> Result<(), Failure> {
        *self.progress.lock() = None;
        match (
            self.cause.lock().take(),
            self.has_failed.load(Ordering::SeqCst),
        ) {
            (None | Some(Failure::OutputClosed), true) => Err(Failure::Reported),
            (cause, _) => cause.map_or(Ok(()), Err),
        }
    }
}
