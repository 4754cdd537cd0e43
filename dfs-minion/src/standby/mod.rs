//! The standby copy of the master's log, stored if this minion is a standby minion.
//!
//! `copy` handles the files, `catalog` chooses their disk and `follow` polls the master. The log is
//! synced once a second rather than per write, to avoid delaying block I/O.

mod catalog;
mod copy;
mod follow;
mod manifest;
mod receipt;

#[cfg(test)]
mod copy_tests;
#[cfg(any(test, fuzzing))]
pub(crate) mod hostile;
#[cfg(test)]
pub(crate) use copy_tests::segments;

pub(crate) use {
    catalog::Catalog,
    follow::{Follower, Master},
};
