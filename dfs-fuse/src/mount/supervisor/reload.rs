//! Serves `dfs reload`: has a new program check the mount, and then take it over.

use super::{
    child::{Child, EXIT_WAIT, WATCH_INTERVAL, same_line},
    state::{Phase, Supervisor, answer},
};
use crate::mount::channel::{ChildMessage, Order, Start, Task};
use dfs_host::{
    clock::{Clock, SystemClock},
    settings::{Pinned, WRONG},
    version,
};
use dfs_proto::mount::Reloaded;
use nix::{
    sys::socket::{getsockopt, sockopt::PeerCredentials},
    unistd::geteuid,
};
use std::{process::Stdio, time::Duration};

/// A child's time beyond its own deadline.
const MARGIN: Duration = Duration::from_secs(15);

/// The time for a successor to serve, after which the earlier program continues.
const START_MAX: Duration = Duration::from_secs(75);

const CRASHED: &str = "its process has crashed or does not answer; see `dfs mounts`";

impl Supervisor {
    /// Serves one caller. After a reload, the supervisor's new program answers.
    pub(super) fn accept(&mut self) {
        let Some(Ok((caller, _))) = self.listener.as_ref().map(|listener| listener.accept()) else {
            return;
        };
        let peer = getsockopt(&caller, PeerCredentials).map(|peer| peer.uid());
        if peer != Ok(0) && peer != Ok(geteuid().as_raw()) {
            return answer(
                caller,
                &Err("only root and the mounting user may reload it".to_owned()),
            );
        }
        let outcome = self.reload();
        match &outcome {
            Ok(reloaded) => {
                tracing::info!(
                    "reloaded from {} to {}; programs waited for {:.2} s",
                    reloaded.from,
                    reloaded.to,
                    reloaded.paused_seconds
                );
                let Err(error) = self.execute(&caller, reloaded.clone());
                tracing::warn!("the supervisor retains its earlier program: {error}");
            }
            Err(why) => tracing::warn!("no reload: {why}"),
        }
        answer(caller, &outcome);
    }

    fn reload(&mut self) -> Result<Reloaded, String> {
        let is_ready =
            self.phase == Phase::Serving && !self.is_stopped && self.child.state() != Some('T');
        let point = self
            .state
            .point
            .clone()
            .filter(|_| is_ready)
            .ok_or("its process is starting, ending or stopped; see `dfs mounts`")?;
        let task = Task::Succeed {
            point,
            predecessor: Some(self.child.pid.as_raw()),
            checks: true,
        };
        let mut start = Start {
            task,
            settings: None,
            lineage: self.state.lineage.clone(),
        };
        start.lineage.handovers += 1;
        let program = &self.state.program;
        let mut successor = Child::spawn(program, &start, &self.files)
            .map_err(|error| format!("cannot start {}: {error}", program.display()))?;
        let handed = self
            .check(&mut successor)
            .and_then(|checked| Ok((checked, self.hand_over()?)));
        let ((to, settings), since) = handed.inspect_err(|_| _ = successor.end())?;
        successor.channel.say(&Order::Go);
        self.child = successor;
        let Some((ChildMessage::Serving(resumption), _)) = self
            .child
            .next(self.settings.op_timeout.unwrap_or(START_MAX) + MARGIN)
        else {
            // This counts as a crash, after which the supervisor's own program continues.
            self.child.end();
            return Err(
                "the new program failed, and the earlier one continues; see the mount's log"
                    .to_owned(),
            );
        };
        (self.state.settings, self.state.lineage) = (settings, start.lineage);
        let paused_seconds = SystemClock.monotonic().saturating_sub(since).as_secs_f64();
        Ok(Reloaded {
            from: version::get().to_owned(),
            to,
            paused_seconds,
            open_files: resumption.open_files,
            locks: resumption.locks,
        })
    }

    /// Returns the version and the settings of a successor that is ready.
    fn check(&mut self, successor: &mut Child) -> Result<(String, Pinned), String> {
        let until = SystemClock.monotonic() + self.settings.wait + MARGIN;
        let mut message = None;
        while message.is_none() && !successor.has_ended() && SystemClock.monotonic() < until {
            // Programs wait from now on, until the loop has replaced the child.
            if self.child.is_gone() {
                return Err(CRASHED.to_owned());
            }
            message = successor.next(WATCH_INTERVAL);
        }
        let program = &self.state.program;
        match message {
            Some((ChildMessage::Checked(version, settings), _)) => Ok((version, settings)),
            Some((ChildMessage::Refused(why), _)) => Err(why),
            _ if successor.end() && successor.code(false) == Some(WRONG) => {
                let checked = same_line(program)
                    .arg("--check-config")
                    .stdin(Stdio::null())
                    .output();
                let said = checked.map_err(|error| error.to_string())?.stderr;
                Err(String::from_utf8_lossy(&said)
                    .trim()
                    .trim_start_matches("error: ")
                    .to_owned())
            }
            _ => Err(format!(
                "{} is damaged, or from a release that cannot take over a mount",
                program.display()
            )),
        }
    }

    /// Has the serving child hand over and end. Returns the monotonic time since which programs wait.
    pub(super) fn hand_over(&mut self) -> Result<Duration, String> {
        self.child.channel.say(&Order::HandOver);
        match self.child.next(self.settings.stop_timeout + EXIT_WAIT) {
            Some((ChildMessage::HandedOver(since), _)) if self.child.end() => Ok(since),
            Some((ChildMessage::Refused(why), _)) => Err(why),
            Some((ChildMessage::Stopping, _)) => {
                (self.phase, self.listener) = (Phase::Stopping, None);
                Err("it is being unmounted".to_owned())
            }
            _ => Err(CRASHED.to_owned()),
        }
    }
}
