//! Advisory locks: held locks are logged rows, and wait queues live in the leader's memory.
//!
//! A lock row belongs to a session that holds its inode open. It is removed with the open row, at
//! the last close or when the session ends. Locks are never enforced against I/O.

mod deadlock;
pub mod held;
mod wait_queue;

pub use deadlock::{Held, Verdict, judge};
pub use wait_queue::{Place, WaitQueues};
