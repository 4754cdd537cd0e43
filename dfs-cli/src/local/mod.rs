//! The commands that start, stop and settle this machine's mounts.

mod belonging;
pub(crate) mod conflicts;
pub(crate) mod mount;
pub(crate) mod sync;
pub(crate) mod umount;
