//! The file volumes.toml, and the plugin's socket.

use crate::shared::failure::Failure;
use dfs_host::{paths, settings::SettingsFile};
use std::path::PathBuf;

/// Docker finds the driver `dfs` by this name.
pub(super) const SOCKET: &str = "/run/docker/plugins/dfs.sock";

pub(super) fn settings() -> Result<SettingsFile, Failure> {
    Ok(SettingsFile::open(&paths::settings().join("volumes.toml"))?)
}

/// The directory of all volumes on this machine.
pub(super) fn directory() -> Result<PathBuf, Failure> {
    let named = settings()?.get("directory").map(PathBuf::from);
    Ok(named.unwrap_or_else(|| paths::mount_point().join("volumes")))
}
