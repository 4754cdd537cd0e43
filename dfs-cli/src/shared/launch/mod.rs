//! Starts and stops daemons: as systemd units, or as detached processes.

mod daemon;
mod program;
mod timer;

pub(crate) use daemon::{Daemon, Detached, STOP_TIMEOUT, has_units, logged_since};
pub(crate) use program::{program, run_as_daemon};
pub(crate) use timer::Timer;
