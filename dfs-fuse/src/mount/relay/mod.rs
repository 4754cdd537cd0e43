//! Relays the queries and the undo of `dfs` to the master for local users, which cannot read a key.
//!
//! The mount lends its identity, so it answers only about files that the user may open.

mod calls;
mod listen;
mod user;

pub(super) use listen::serve;
