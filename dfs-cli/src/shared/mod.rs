//! The parts that several commands use: links to the daemons, this machine's mounts and settings, and texts.

pub(crate) mod admin;
pub(crate) mod attr;
pub(crate) mod completion;
pub(crate) mod deadline;
pub(crate) mod failure;
pub(crate) mod job;
pub(crate) mod keyring;
pub(crate) mod launch;
pub(crate) mod listing;
pub(crate) mod mounts;
pub(crate) mod network;
pub(crate) mod place;
pub(crate) mod quickstart;
pub(crate) mod relief;
pub(crate) mod renewal;
pub(crate) mod rules;
pub(crate) mod setup;
pub(crate) mod snapshots;
pub(crate) mod status;
pub(crate) mod text;
pub(crate) mod transfer;
pub(crate) mod trust;
pub(crate) mod undo;
