//! Starts and stops daemons: as systemd units, or as detached processes.

mod daemon;
mod detached;
mod program;
mod timer;

pub(crate) use daemon::{Daemon, has_units};
pub(crate) use detached::{Detached, STOP_TIMEOUT, logged_since};
pub(crate) use program::{program, run_as_daemon};
pub(crate) use timer::Timer;
