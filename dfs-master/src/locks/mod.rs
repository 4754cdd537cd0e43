//! Advisory locks: what is locked, in rows that the log changes, and who waits for what, in the
//! leader's memory.
//!
//! A lock row belongs to a session that holds its inode open, so that it goes with the open row: at
//! the last close, and at the end of the session. Nothing here forces anybody to lock.

pub mod held;
mod wait_queue;
mod deadlock;

pub use wait_queue::{WaitQueues, Place};
pub use deadlock::{Held, Verdict, judge};
