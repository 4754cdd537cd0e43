//! One interface to a daemon, whether systemd or this command starts it.

use super::detached::Detached;
use crate::failure::{Failure, machine};
use std::{
    path::Path,
    process::{Command, Stdio},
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
