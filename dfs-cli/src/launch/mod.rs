//! Starts and stops daemons: as systemd units, or as detached processes.

mod program;

pub(crate) use program::program;
