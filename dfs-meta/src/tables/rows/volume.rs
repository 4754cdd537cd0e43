//! The row of a volume (`u directory`). It needs format level 15.

use crate::tables::{key::Key, row::row};
use dfs_proto::id::{InodeId, SessionId};
use dfs_trust::IdentityId;
use serde::{Deserialize, Serialize};

/// A session, with the facts by which a later session of the same mount is recognised.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Holder {
    /// The session.
    pub session: SessionId,
    /// Its host.
    pub host: String,
    /// Its purpose, which names the mount point.
    pub purpose: String,
    /// Its identity.
    pub identity: Option<IdentityId>,
}

/// An owner that has lost the volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Former {
    /// The owner.
    pub holder: Holder,
    /// The name by which its containers know the volume.
    pub name: String,
    /// Whether the fence also binds the later sessions of its mount.
    pub binds_mount: bool,
}

/// A volume. Its directory has a quota, which marks all inodes below. The row lasts while a snapshot has
/// that directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VolumeRow {
    /// The directory's name at the last claim.
    pub name: String,
    /// Whether all mounts may change the volume.
    pub is_shared: bool,
    /// The present or last owner.
    pub last: Option<Holder>,
    /// Whether that owner still has the volume.
    pub is_held: bool,
    /// The former owners that have not surrendered.
    pub fenced: Vec<Former>,
    /// The first snapshot since the directory is a volume. Earlier ones may lack single files.
    pub since: u32,
    /// The snapshots before this one have lost the volume, unless they have a name (V8).
    pub dropped_before: u32,
}

impl VolumeRow {
    /// The present owner.
    pub fn owner(&self) -> Option<&Holder> {
        self.last.as_ref().filter(|_| self.is_held)
    }
}

row!(VolumeRow, "volume", directory: InodeId => Key::Volume(directory));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::rows::golden;

    #[test]
    fn golden_bytes() {
        let holder = |session| Holder {
            session: SessionId(session),
            host: "h".to_owned(),
            purpose: "p".to_owned(),
            identity: Some(IdentityId(9)),
        };
        let row = VolumeRow {
            name: "db".to_owned(),
            is_shared: false,
            last: Some(holder(2)),
            is_held: true,
            fenced: vec![Former {
                holder: holder(3),
                name: "d".to_owned(),
                binds_mount: true,
            }],
            since: 6,
            dropped_before: 7,
        };
        let value = "010264620001020168017001090101030168017001090164010607";
        golden::check(InodeId(5), &row, "750000000000000005", value);
    }
}
