//! Audits the namespace: directory entries, listing rows, inodes and link counts.

mod entries;
mod links;

pub(super) use entries::check;
pub(super) use links::Named;
