//! The version and commit of the running program.
//!
//! Each `main` calls `set(describe!())`. Libraries call [`get`], so a new commit does not rebuild them.

pub use dfs_commit::describe;
use dfs_proto::wire::PREVIOUS_RELEASE;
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

/// Whether a peer's version, as [`get`] gives it, precedes the previous release.
pub fn is_too_old(version: &str) -> bool {
    let numbers = |text: &str| -> Option<Vec<u32>> {
        let mut parts = text.split(['.', ' ']).map(|part| part.parse().ok());
        Some(vec![parts.next()??, parts.next()??])
    };
    numbers(version).is_some_and(|theirs| Some(theirs) < numbers(PREVIOUS_RELEASE))
}
