//! Mount lifecycle: checks the mount point, mounts, serves and unmounts.

mod activity;
mod connection;
mod device;
mod guard;
mod monitor;
mod options;
mod point;
pub mod program;
mod relay;
mod report;
mod serve;

pub use device::AttachError;
pub use guard::run_as_guard;
pub use options::UnknownOption;
pub use point::PointError;
pub use serve::{MountError, run};
