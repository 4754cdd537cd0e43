//! Locates the other programs of dfs.

use std::path::PathBuf;

/// Finds another dfs executable: next to this one, or else through PATH.
pub(crate) fn program(name: &str) -> PathBuf {
    let beside = std::env::current_exe().ok();
    let beside = beside.and_then(|exe| Some(exe.parent()?.join(name)));
    let there = beside.filter(|path| path.exists());
    there.unwrap_or_else(|| PathBuf::from(name))
}
