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

mod streak;
mod threads;

pub(crate) use threads::{Handoff, Turn};
