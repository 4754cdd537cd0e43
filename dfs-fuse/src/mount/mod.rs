//! Mount lifecycle: checks the mount point, mounts, serves and unmounts.

mod connection;
mod device;
mod guard;
mod options;
mod point;
mod relay;
mod report;
mod serve;

pub use device::AttachError;
pub use guard::run_as_guard;
pub use options::{UnknownOption, check as check_options};
pub use point::PointError;
pub use serve::{MountError, run};
