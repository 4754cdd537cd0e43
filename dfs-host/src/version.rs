//! The version and commit of the running program.
//!
//! Each `main` calls `set(describe!())`. Libraries call [`get`], so a new commit does not rebuild them.

pub use dfs_commit::describe;
use std::sync::OnceLock;

static VERSION: OnceLock<&str> = OnceLock::new();

/// Records the version. A second call changes nothing.
pub fn set(version: &'static str) {
    VERSION.get_or_init(|| version);
}

/// The recorded version, or the package version in a program that recorded none.
pub fn get() -> &'static str {
    VERSION.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}
