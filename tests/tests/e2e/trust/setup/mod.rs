//! The administrator's commands, with real daemons and mounts on separate machines.

mod existing;
mod fresh;
mod mistakes;
mod moved;
mod search;
mod secrets;
mod tutorial;
mod witness;
