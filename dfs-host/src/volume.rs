//! The terms of a volume that the drivers for Kubernetes and for Docker share. Pure.

use dfs_proto::block::COPIES_MAX;

/// The properties of a new volume's directory.
#[derive(Debug, Default, PartialEq)]
pub struct Terms {
    /// The wanted copies, unless they are inherited.
    pub copies: Option<u32>,
    /// The permissions, unless they are the driver's default.
    pub mode: Option<u16>,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
}

impl Terms {
    /// Reads one option. Returns `None` for an unknown key, and describes the right form of a wrong value.
    pub fn set(&mut self, key: &str, value: &str) -> Option<Result<(), String>> {
        let value = value.trim();
        let id = || {
            let id = value.parse().ok().filter(|id| *id < u32::MAX);
            id.ok_or_else(|| "a number such as \"1000\"".to_owned())
        };
        Some(match key {
            "copies" => (value.parse().ok())
                .filter(|count| (1..=COPIES_MAX).contains(count))
                .map(|count| self.copies = Some(count))
                .ok_or_else(|| format!("a number from 1 to {COPIES_MAX}")),
            "mode" => (u16::from_str_radix(value, 8).ok())
                .filter(|mode| *mode <= 0o7777)
                .map(|mode| self.mode = Some(mode))
                .ok_or_else(|| "an octal mode such as \"0770\"".to_owned()),
            "uid" => id().map(|id| self.uid = id),
            "gid" => id().map(|id| self.gid = id),
            _ => return None,
        })
    }
}
