//! The commands that start and stop this machine's mounts.

pub(crate) mod mount;
pub(crate) mod umount;
