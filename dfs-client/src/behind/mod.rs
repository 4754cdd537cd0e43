//! Write-behind: acknowledges changes of leased inodes at once, and sends them in ordered batches.
//!
//! `draft` decides whether a change can be deferred, `predict` computes its reply, and `tasks` and
//! `send` deliver the batches. A change that cannot be deferred, or that would fail, takes the synchronous path.

pub(crate) mod draft;
mod predict;
mod send;
pub(crate) mod tasks;
