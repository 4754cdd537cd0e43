//! The supervisor's loop: passes signals and states on, replaces a child that has crashed, and leaves the
//! mount to a descriptor store.

use super::{
    child::{WATCH_INTERVAL, first_readable},
    state::{Phase, Supervisor, connect, is_connected},
};
use crate::mount::{
    channel::{ChildMessage, Point, Task},
    device,
};
use dfs_host::{
    clock::{Clock, SystemClock},
    fdstore, logs, notify,
    procfs::mounts,
    report::shell_word,
};
use dfs_proto::mount::reload_names;
use nix::sys::signal::Signal;
use std::{
    fs::File,
    io::{self, Write},
    os::{
        fd::AsFd,
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixListener},
    },
    process::{self, ExitCode},
    time::Duration,
};

/// The connection is aborted after this many crashes within this time. A request may cause them (J7).
const CRASHES_MAX: (usize, Duration) = (3, Duration::from_secs(60));

/// How long an aborted mount stays dead, so that running programs notice its end (J5).
const DEAD_TIME: Duration = Duration::from_secs(1);

/// The exit code of a shell's child that SIGINT has ended.
const INTERRUPTED: u8 = 130;

fn is_on_top(point: &Point) -> bool {
    mounts::at(point.dir()).is_ok_and(|top| top.is_some_and(|top| top.device == point.device))
}

impl Supervisor {
    /// Runs until the mount has ended, and returns the last child's exit code.
    pub(in crate::mount) fn run(mut self) -> io::Result<ExitCode> {
        let code = self.watch();
        self.abort();
        code.map(ExitCode::from)
    }

    fn watch(&mut self) -> io::Result<u8> {
        loop {
            let mut sources = vec![self.child.channel.as_fd(), self.signals.as_fd()];
            sources.extend(self.listener.iter().map(UnixListener::as_fd));
            match first_readable(&sources, WATCH_INTERVAL) {
                Some(0) => self
                    .child
                    .next(Duration::ZERO)
                    .into_iter()
                    .for_each(|message| self.hear(message)),
                Some(1) if self.pass_signal()? => return Ok(INTERRUPTED),
                Some(2) => self.accept(),
                _ => self.child.reap(true),
            }
            if self.tend_store() {
                (self.files, self.store) = (Vec::new(), None);
                return Ok(0);
            }
            if self.child.has_ended()
                && let Some(code) = self.replace_child()?
            {
                return Ok(code);
            }
        }
    }

    pub(super) fn hear(&mut self, (message, files): (ChildMessage, Vec<File>)) {
        match message {
            ChildMessage::Ready => notify::ready(),
            ChildMessage::Status(line) => notify::status(&line),
            ChildMessage::Mounted(point) => {
                let name = format!("{}{}", reload_names(&point.device), process::id());
                let listener = SocketAddr::from_abstract_name(name)
                    .and_then(|name| UnixListener::bind_addr(&name));
                let failed =
                    |error: &_| tracing::warn!("cannot open the socket for `dfs reload`: {error}");
                self.listener = listener.inspect_err(failed).ok();
                (self.state.point, self.files) = (Some(point), files);
                self.put();
            }
            ChildMessage::Serving(resumption) => {
                resumption.add_to(&mut self.state.lineage);
                self.phase = Phase::Serving;
                notify::ready();
            }
            ChildMessage::Stopping => {
                (self.phase, self.listener) = (Phase::Stopping, None);
                notify::stopping();
            }
            ChildMessage::Checked(..) | ChildMessage::Refused(_) | ChildMessage::HandedOver(_) => {}
        }
    }

    /// Passes a signal to the child. Returns whether the supervisor must end at once.
    fn pass_signal(&mut self) -> io::Result<bool> {
        let signal = self
            .signals
            .read_signal()?
            .map(|signal| signal.ssi_signo.cast_signed());
        match signal {
            Some(libc::SIGHUP) => {
                // The child logs the outcome.
                let _ = logs::reopen();
                self.child.signal(Signal::SIGHUP);
            }
            Some(libc::SIGINT) if self.is_stopped => {
                tracing::warn!("SIGINT again: ending at once");
                self.child.signal(Signal::SIGKILL);
                return Ok(true);
            }
            _ if self.settings.fd_store.is_some() => {
                _ = self.leaving.get_or_insert(SystemClock.monotonic())
            }
            _ => self.stop(),
        }
        Ok(false)
    }

    /// Has the child flush and unmount.
    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
        self.child.signal(Signal::SIGTERM);
        self.child.signal(Signal::SIGCONT);
    }

    /// Fails all pending and future requests.
    fn abort(&mut self) {
        if let [_, _, abort] = &mut std::mem::take(&mut self.files)[..] {
            // Closing the device has the same effect, unless a child is stuck.
            let _ = abort.write_all(b"1");
        }
        self.listener = None;
        self.put();
    }

    /// Starts a successor of the ended child, or a new mount. Returns an exit code if neither is due.
    fn replace_child(&mut self) -> io::Result<Option<u8>> {
        let is_over = self.child.end();
        let is_wanted = matches!(self.phase, Phase::Resuming | Phase::Serving)
            && !self.is_stopped
            && is_connected(&self.files);
        let Some(point) = self.state.point.clone().filter(|_| is_wanted) else {
            let left =
                self.state.point.clone().filter(|point| {
                    self.is_stopped && is_connected(&self.files) && is_on_top(point)
                });
            self.abort();
            left.map_or(Ok(()), |point| device::detach(point.dir()))
                .map_err(io::Error::other)?;
            return Ok(Some(self.child.code(true).unwrap_or(1)));
        };
        let (now, has_refused) = (
            SystemClock.monotonic(),
            self.phase == Phase::Resuming && self.child.code(false).is_some(),
        );
        self.crashes.retain(|at| *at + CRASHES_MAX.1 > now);
        if !has_refused {
            self.crashes.push(now);
            self.state.lineage.crashes += 1;
            tracing::error!(
                pid = self.child.pid.as_raw(),
                "the process that serves {} has crashed",
                shell_word(point.dir())
            );
        }
        if is_over && !has_refused && self.crashes.len() <= CRASHES_MAX.0 {
            let task = Task::Succeed {
                point,
                predecessor: Some(self.child.pid.as_raw()),
                checks: false,
            };
            (self.child, self.phase) = (self.state.spawn(task, &self.files)?, Phase::Resuming);
            return Ok(None);
        }
        tracing::error!(
            "{} cannot continue: open files get ENOTCONN, and it is mounted anew",
            shell_word(point.dir())
        );
        self.abort();
        self.state.lineage.aborts += 1;
        self.crashes.clear();
        first_readable(&[], DEAD_TIME);
        if !is_on_top(&point) {
            return Ok(Some(1));
        }
        (self.child, self.phase) = (
            self.state.spawn(Task::Mount(Some(point)), &[])?,
            Phase::Mounting,
        );
        Ok(None)
    }
}

/// How long a stopped supervisor waits for its store and its child before it unmounts.
const LEAVE_WAIT: Duration = Duration::from_secs(20);

/// How long it repeats a refused handover. Programs have had errors long before.
const HANDOVER_WAIT: Duration = Duration::from_secs(170);

impl Supervisor {
    /// Gives the store the present files.
    pub(super) fn put(&mut self) {
        self.store
            .take_if(|link| fdstore::send(link, &self.files).is_err());
    }

    /// Links to a restarted store. After a stop signal, returns whether the store now has the mount.
    fn tend_store(&mut self) -> bool {
        self.store
            .take_if(|link| first_readable(&[link.as_fd()], Duration::ZERO).is_some());
        if let (None, Some(socket)) = (&self.store, &self.settings.fd_store) {
            self.store = connect(socket).ok().map(|(link, _)| link);
            self.put();
        }
        let Some(since) = self.leaving.filter(|_| !self.is_stopped) else {
            return false;
        };
        let is_late = SystemClock.monotonic() > since + LEAVE_WAIT;
        let why = match (self.phase, &self.store) {
            (Phase::Serving, Some(_)) => match self.hand_over() {
                Ok(_) => return true,
                Err(_) if SystemClock.monotonic() < since + HANDOVER_WAIT => return false,
                Err(why) => why,
            },
            // The journal is still the predecessor's.
            (Phase::Resuming, Some(_)) if is_late && self.child.end() => return true,
            (Phase::Serving | Phase::Resuming, _) if !is_late => return false,
            _ => "the mount or its descriptor store does not run".to_owned(),
        };
        tracing::warn!("unmounting without a handover: {why}");
        self.stop();
        false
    }
}
