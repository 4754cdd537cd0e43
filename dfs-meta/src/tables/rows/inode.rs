//! The inode row (`I inode`) with attributes, storage state, quota and policy, and extended attributes (`X
//! inode name`).

use crate::tables::{
    key::Key,
    row::{Row, row},
};
use bytes::Bytes;
use dfs_proto::{
    attr::{Acls, Attr, FileKind},
    block::Copies,
    id::{BlockId, InodeId},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// Where an inode's data is stored. It is never in two places.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Body {
    /// No data: the whole file reads as zeros.
    Empty,
    /// In an inline row. Bytes between its end and the file size read as zeros.
    Inline,
    /// In extents. Holes read as zeros.
    Extents,
}

/// Whether an inode is under the policy `--snapshots none`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Exclusion {
    /// The inode is not.
    None,
    /// A directory above has the policy.
    Inherited,
    /// This directory has the policy.
    Own,
}

impl Exclusion {
    /// The exclusion of a directory's entries.
    pub fn passed_on(self) -> Exclusion {
        match self {
            Exclusion::None => Exclusion::None,
            Exclusion::Inherited | Exclusion::Own => Exclusion::Inherited,
        }
    }
}

/// The time of a change.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// When the change was made. A late change is much older than its command.
    pub time: Timestamp,
    /// The command's time, from format level 10 on.
    pub applied: Option<Timestamp>,
}

impl Moment {
    /// The change's timestamp in an inode (N7). It follows `ctime`, because no user can set that.
    pub fn after(self, ctime: Timestamp) -> Timestamp {
        match self.applied {
            Some(now) => ctime.changed(self.time, now),
            None => ctime.max(self.time),
        }
    }
}

/// An inode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InodeRow {
    /// The file type.
    pub kind: FileKind,
    /// Permission bits.
    pub mode: u16,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// The link count; 0 once unlinked. A directory also counts itself and its subdirectories.
    pub links: u32,
    /// The length of a file or symlink target, or a directory's number of entries.
    pub size: u64,
    /// Bytes in the inline row, or in the extents of the current generation.
    pub stored: u64,
    /// Device number of a device.
    pub rdev: u32,
    /// Last access.
    pub atime: Timestamp,
    /// Last change of the content.
    pub mtime: Timestamp,
    /// Last change of anything (N7).
    pub ctime: Timestamp,
    /// Creation time.
    pub btime: Timestamp,
    /// The number of extended attributes.
    pub xattrs: u32,
    /// Which ACLs are among the extended attributes.
    pub acls: Acls,
    /// Counts the changes of content.
    pub data_version: u64,
    /// Counts the truncations. For a directory, see [`InodeRow::is_thinned`].
    pub truncations: u32,
    /// A directory's parent; 0 for other inodes.
    pub parent: InodeId,
    /// The cookie that a directory gives to its next entry.
    pub next_cookie: u64,
    /// The number of sessions that hold the inode open.
    pub opens: u32,
    /// Where the data is stored.
    pub body: Body,
    /// The current generation of extents.
    pub generation: u32,
    /// The number of extents in the current generation.
    pub extents: u32,
    /// Ends of block ranges that were committed before they were known to be synced. An entry is
    /// obsolete once its block's `synced` reaches it, and the next commit removes it.
    pub unsynced: Vec<(BlockId, u32)>,
    /// The directory whose quota the inode is charged to, possibly itself.
    pub quota: Option<InodeId>,
    /// The effective replication policy, own or inherited.
    pub policy: Option<Copies>,
    /// Whether the inode is under `--snapshots none`.
    pub exclusion: Exclusion,
}

impl InodeRow {
    /// A new inode without a name, made at `now`.
    pub fn new(kind: FileKind, mode: u16, owner: (u32, u32), now: Timestamp) -> InodeRow {
        InodeRow {
            kind,
            mode,
            uid: owner.0,
            gid: owner.1,
            links: 0,
            size: 0,
            stored: 0,
            rdev: 0,
            atime: now,
            mtime: now,
            ctime: now,
            btime: now,
            xattrs: 0,
            acls: Acls::default(),
            data_version: 0,
            truncations: 0,
            parent: InodeId(0),
            next_cookie: 1,
            opens: 0,
            body: Body::Empty,
            generation: 0,
            extents: 0,
            unsynced: Vec::new(),
            quota: None,
            policy: None,
            exclusion: Exclusion::None,
        }
    }

    /// Returns the attributes for stat(2).
    pub fn attr(&self, inode: InodeId) -> Attr {
        Attr {
            inode,
            kind: self.kind,
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            links: self.links,
            size: self.size,
            stored: self.stored,
            rdev: self.rdev,
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            btime: self.btime,
            xattrs: self.xattrs,
            acls: self.acls,
            data_version: self.data_version,
            truncations: self.truncations,
            policy: self.policy,
        }
    }

    /// Whether the inode is unreachable: unlinked and not open.
    pub fn is_gone(&self) -> bool {
        self.links == 0 && self.opens == 0
    }

    /// Whether a snapshot shows both rows alike. Opening or reading a file thus leaves no version.
    pub fn looks_like(&self, other: &InodeRow) -> bool {
        *other
            == InodeRow {
                atime: other.atime,
                opens: other.opens,
                unsynced: other.unsynced.clone(),
                quota: other.quota,
                policy: other.policy,
                ..self.clone()
            }
    }

    /// Whether this is an old state of a directory that has lost entries or attributes to an eviction.
    pub fn is_thinned(&self) -> bool {
        self.is_directory() && self.truncations > 0
    }

    /// Whether this is a file that leaves no old versions.
    pub fn is_excluded(&self) -> bool {
        self.kind == FileKind::File && self.exclusion != Exclusion::None
    }

    /// Whether it is a directory.
    pub fn is_directory(&self) -> bool {
        self.kind == FileKind::Directory
    }

    /// Records a change of attributes.
    pub fn touch(&mut self, moment: Moment) {
        self.ctime = moment.after(self.ctime);
    }

    /// Records a change of content.
    pub fn modify(&mut self, moment: Moment) {
        self.touch(moment);
        self.mtime = self.ctime;
        self.data_version += 1;
    }
}

impl Row for InodeRow {
    type Id<'a> = InodeId;
    const VERSION: u8 = 3;
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::INODE;
    const WHAT: &'static str = "inode";

    fn key<'a>(id: Self::Id<'a>) -> Key<'a> {
        Key::Inode(id)
    }
}

/// The value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct XattrRow(pub Bytes);

row!(XattrRow, "extended attribute", (inode, name): (InodeId, &'a [u8]) => Key::Xattr {
    inode, name
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{row, rows::golden};

    #[test]
    fn golden_bytes() {
        let now = Timestamp {
            seconds: 1_700_000_000,
            nanos: 5,
        };
        let row = InodeRow {
            links: 1,
            size: 300,
            stored: 300,
            unsynced: vec![(BlockId(9), 300)],
            body: Body::Extents,
            extents: 1,
            quota: Some(InodeId(300)),
            policy: Some(Copies {
                wanted: 4,
                least: 2,
            }),
            ..InodeRow::new(FileKind::File, 0o644, (1000, 100), now)
        };
        golden::check(
            InodeId(2),
            &row,
            "490000000000000002",
            "0300a403e8076401ac02ac020080c49fd50c0580c49fd50c0580c49fd50c0580c49fd50c0500000000000001000200010109ac0201ac0201040200",
        );
        // Rows of version 2 and 1.
        let mut old = row::encode(&row, Vec::new());
        old.pop();
        old[0] = 2;
        assert_eq!(row::decode::<InodeRow>(b"I", &old).as_ref(), Ok(&row));
        old.truncate(old.len() - 3);
        old[0] = 1;
        let upgraded: InodeRow = row::decode(b"I", &old).expect("is read");
        assert_eq!(
            upgraded,
            InodeRow {
                policy: None,
                ..row
            }
        );
    }

    #[test]
    fn a_change_alters_the_times_under_any_clock() {
        let at = |seconds| Timestamp { seconds, nanos: 0 };
        let modified = |time, applied: Option<i64>| {
            let mut row = InodeRow::new(FileKind::File, 0o644, (0, 0), at(9000));
            row.modify(Moment {
                time: at(time),
                applied: applied.map(at),
            });
            assert_eq!(row.mtime, row.ctime);
            (row.ctime.seconds, row.ctime.nanos)
        };
        assert_eq!(modified(9500, Some(9500)), (9500, 0));
        assert_eq!(modified(8000, Some(8000)), (9000, 1));
        assert_eq!(modified(50, Some(50)), (50, 0));
        assert_eq!(modified(50, Some(9500)), (9000, 1), "a late change");
        assert_eq!(modified(50, None), (9000, 0), "an earlier level");
    }

    #[test]
    fn xattr_golden_bytes() {
        let row = XattrRow(Bytes::from_static(b"\xff"));
        golden::check(
            (InodeId(3), &b"user.a"[..]),
            &row,
            "580000000000000003757365722e61",
            "0101ff",
        );
    }
}
