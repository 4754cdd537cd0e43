//! The FUSE daemon of dfs: translates kernel requests into dfs-client calls.
//!
//! `requests` answers the kernel, `caches` keeps its caches coherent, and `mount` has the mount's life. The
//! file system logic is in dfs-client.

mod caches;
#[cfg(any(test, fuzzing))]
pub mod hostile;
#[cfg(test)]
mod hostile_tests;
mod ids;
mod metrics;
pub mod mount;
mod record;
mod requests;
mod settings;
mod top;
mod wakeups;

pub use mount::program;
pub use settings::Settings;
