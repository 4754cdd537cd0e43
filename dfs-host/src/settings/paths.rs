//! The default locations of an installation.
//!
//! The variable `DFS_ROOT` prefixes all of them, so that one host can hold several machines.

use dfs_trust::Role;
use std::{
    env,
    path::{Path, PathBuf},
};

/// The path in an environment variable, unless it is unset or empty.
pub(super) fn from_variable(name: &str) -> Option<PathBuf> {
    env::var_os(name)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

/// The prefix of all default paths, if one is set.
pub fn root() -> Option<PathBuf> {
    from_variable("DFS_ROOT").map(|root| std::path::absolute(&root).unwrap_or(root))
}

/// An absolute path below [`root`].
pub fn rooted(path: impl AsRef<Path>) -> PathBuf {
    let path = path.as_ref();
    match root() {
        Some(root) => root.join(path.strip_prefix("/").unwrap_or(path)),
        None => path.to_owned(),
    }
}

/// The parent of the data and key folders.
pub fn state() -> PathBuf {
    rooted("/var/lib/dfs")
}

/// The folder of a master's authority.
pub fn authority() -> PathBuf {
    state().join("authority")
}

/// The folder of this machine's identity for a role.
pub fn identity(role: Role) -> PathBuf {
    state().join("identity").join(role.as_str())
}

/// The master's data folder.
pub fn master_data() -> PathBuf {
    state().join("master")
}

/// The minion's data folder.
pub fn minion_data() -> PathBuf {
    state().join("minion")
}

/// The folder of the settings files.
pub fn settings() -> PathBuf {
    rooted("/etc/dfs")
}

/// The mount point.
pub fn mount_point() -> PathBuf {
    rooted("/mnt/dfs")
}

/// The folder for files that end with the machine's uptime.
pub fn run() -> PathBuf {
    rooted("/run/dfs")
}

/// The folder in which this user's mounts save unsent changes; `None` without a home directory.
pub fn unsent() -> Option<PathBuf> {
    if nix::unistd::geteuid().is_root() {
        return Some(state().join("unsent"));
    }
    let in_home = || Some(from_variable("HOME")?.join(".local/state"));
    let state = from_variable("XDG_STATE_HOME").or_else(in_home)?;
    Some(rooted(state.join("dfs/unsent")))
}

/// The folder of this user's own identity; `None` without a home directory.
pub fn personal_identity() -> Option<PathBuf> {
    let in_home = || Some(from_variable("HOME")?.join(".config"));
    let config = from_variable("XDG_CONFIG_HOME").or_else(in_home)?;
    Some(rooted(config.join("dfs")))
}
