//! Describes a machine after `dfs init` or `dfs join`, as text or JSON.

use crate::text::printable;
use dfs_host::settings::show_bytes;
use dfs_proto::{
    id::{FilesystemId, MinionId},
    service::GroupStatus,
};
use serde_json::{Value, json};
use std::path::PathBuf;

/// A running minion of this machine.
pub(super) struct Storage {
    pub(super) minion: MinionId,
    pub(super) data: Vec<PathBuf>,
    pub(super) bytes_free: u64,
}

/// The part that this machine plays in a file system.
pub(super) struct Member {
    pub(super) name: String,
    /// False if a join has added no identity.
    pub(super) is_changed: bool,
    /// The group, if this command has added a master to it.
    pub(super) master: Option<GroupStatus>,
    pub(super) minions: Vec<Storage>,
    pub(super) mount: Option<PathBuf>,
}

impl Member {
    /// One sentence. `role` precedes the minions and the mount.
    pub(super) fn as_text(&self, role: Option<String>) -> String {
        let minions = self.minions.iter().map(|one| {
            if self.minions.len() > 1 {
                return format!("minion {}", one.minion);
            }
            let (data, free) = (one.folders().join(", "), show_bytes(one.bytes_free));
            format!("minion {} ({data}, {free} free)", one.minion)
        });
        let mount = self
            .mount
            .iter()
            .map(|point| format!("mounted at {}", point.display()));
        let parts: Vec<_> = role.into_iter().chain(minions).chain(mount).collect();
        printable(format!("{} is {}", self.name, parts.join(", ")).as_bytes())
    }

    pub(super) fn as_json(&self, filesystem: FilesystemId) -> Value {
        let minions = self.minions.iter().map(|one| {
            json!({ "minion": one.minion.0, "data": one.folders(), "bytes_free": one.bytes_free })
        });
        json!({
            "filesystem": filesystem.to_string(),
            "machine": self.name,
            "minions": minions.collect::<Value>(),
            "mount": self.mount.as_ref().map(|point| point.to_string_lossy()),
        })
    }
}

impl Storage {
    fn folders(&self) -> Vec<String> {
        self.data
            .iter()
            .map(|folder| folder.display().to_string())
            .collect()
    }
}
