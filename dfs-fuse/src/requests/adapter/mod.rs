//! Translates FUSE requests into dfs-client calls.
//!
//! A cache hit is answered on the request thread (2 to 3 us). Any other request becomes a task with
//! a deadline (see `answer`).

mod attrs;
mod connection;
mod ends;
mod files;
mod filesystem;
mod lmdb;
mod locks;
mod names;
mod padding;
mod ranges;
mod requester;
mod shared;
mod winner;
mod xattrs;

pub(crate) use shared::{Adapter, HeldFile};
