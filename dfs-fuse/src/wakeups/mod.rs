//! Shortens the handoff between a program and the mount while that program works alone.
//!
//! A program such as `tar` waits for each reply before it sends its next request. Waking a thread on
//! an idle processor then costs more than the request. During such a *streak*:
//!
//! - one request thread serves the program, and the others are parked (`threads`);
//! - that thread polls briefly for the next request before it sleeps;
//! - it runs on the program's processor.
//!
//! None of this changes a reply. Concurrent programs end the streak, and get all threads.
//!
//! A wakeup takes 30 to 60 µs in some virtual machines, and failed polls at most a sixteenth of the time. A mount
//! in a container cannot distinguish outside programs, so they gain nothing. FUSE over io_uring has a queue for
//! each processor instead, but kernels disable it by default, and fuser lacks it.

mod streak;
mod threads;

pub(crate) use threads::{Handoff, Turn};
