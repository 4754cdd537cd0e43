//! Operating-system support for every dfs process: clocks, disks, settings, logs and signals.
//!
//! The crate sits between dfs-proto and the programs. It also has the other code that several of them share:
//! the loan of block files between a minion and a mount, the rules of admin calls, the reports about a cluster, and its discovery.

pub mod admin_calls;
pub mod board;
pub mod boot;
pub mod buffers;
pub mod clock;
pub mod clusters;
pub mod disk;
pub mod fdstore;
pub mod folder;
pub mod journal;
pub mod limits;
pub mod loan;
#[cfg(feature = "programs")]
pub mod logs;
#[cfg(feature = "programs")]
pub mod monitor;
#[cfg(feature = "programs")]
pub mod notify;
pub mod paging;
pub mod procfs;
#[cfg(feature = "programs")]
pub mod progress;
pub mod report;
pub mod runtime;
pub mod settings;
#[cfg(feature = "programs")]
pub mod signals;
pub mod task;
pub mod threads;
pub mod times;
#[cfg(feature = "programs")]
pub mod version;
#[cfg(feature = "programs")]
pub mod volume;

pub use settings::{identity, paths};
