//! Advisory locks of an open file: owner tracking, requests to the master, and delegation.

mod book;
mod change;
mod here;
mod holders;

pub(crate) use change::is_locked;
pub(crate) use holders::Locks;
