//! The steps that give this machine identities and settings, and start its daemons.

pub(crate) mod disks;
pub(crate) mod enrol;
pub(crate) mod links;
pub(crate) mod master;
pub(crate) mod site;
pub(crate) mod start;

pub(crate) use site::{has_servers, may_install, own_name, speak_for_minion};
