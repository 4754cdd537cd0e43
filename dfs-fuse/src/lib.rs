//! The FUSE daemon of dfs: translates kernel requests into dfs-client calls.
//!
//! `adapter` translates requests, and `mount` mounts and unmounts. The file system logic is in
//! dfs-client.

mod accesses;
mod adapter;
mod answer;
mod attr;
mod caller;
mod departures;
mod errno;
mod fair;
mod handles;
#[cfg(any(test, fuzzing))]
pub mod hostile;
#[cfg(test)]
mod hostile_tests;
mod ids;
mod invalidation;
mod listing;
mod metrics;
pub mod mount;
mod moves;
mod past;
mod read_ahead;
mod reading;
mod record;
mod removers;
mod replier;
mod retries;
mod root;
mod settings;
mod top;
mod wakeups;

pub use mount::program;
pub use settings::Settings;
