//! `dfs init` and `dfs join`: give this machine identities and settings, and start its daemons.
//!
//! Both commands can be repeated after a failure. They restart a running daemon only if its
//! settings or its identity change.

pub(crate) mod disk;
mod disks;
mod enrol;
mod founder;
pub(crate) mod init;
mod invitations;
pub(crate) mod join;
pub(crate) mod keep;
pub(crate) mod kubernetes;
mod links;
mod master;
mod rejoin;
mod replace;
mod report;
mod site;
mod start;

pub(crate) use site::{has_servers, may_install, own_name, speak_for_minion};
