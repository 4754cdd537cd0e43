//! Directory entry rows: `D parent name` for lookups and `N parent cookie` for listings.

use crate::tables::{
    key::{Key, LinkId},
    row::row,
};
use dfs_proto::{attr::FileKind, id::InodeId, name::Name};
use serde::{Deserialize, Serialize};

/// A directory entry, keyed by name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DirentRow {
    /// The inode.
    pub inode: InodeId,
    /// The entry's position in listings.
    pub cookie: u64,
}

impl DirentRow {
    /// The key of the entry's link. `until` is that of an old version.
    pub fn link(self, parent: InodeId, until: Option<u32>) -> LinkId {
        let DirentRow { inode, cookie } = self;
        LinkId {
            inode,
            parent,
            cookie,
            until,
        }
    }
}

row!(DirentRow, "directory entry", (parent, name): (InodeId, &'a Name) => Key::Dirent {
    parent,
    name: name.as_bytes(),
});

/// A directory entry, keyed by cookie. It duplicates the listed fields, so that readdir is one
/// range scan.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListingRow {
    /// The name.
    pub name: Name,
    /// The inode.
    pub inode: InodeId,
    /// The inode's kind.
    pub kind: FileKind,
}

row!(ListingRow, "listing", (parent, cookie): (InodeId, u64) => Key::Listing { parent, cookie });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::rows::golden;

    #[test]
    fn golden_bytes() {
        let name = Name::new(b"readme").expect("a name");
        let row = DirentRow {
            inode: InodeId(300),
            cookie: 4,
        };
        golden::check(
            (InodeId::ROOT, &name),
            &row,
            "440000000000000001726561646d65",
            "01ac0204",
        );
        let row = ListingRow {
            name,
            inode: InodeId(300),
            kind: FileKind::File,
        };
        golden::check(
            (InodeId::ROOT, 4),
            &row,
            "4e00000000000000010000000000000004",
            "0106726561646d65ac0200",
        );
    }
}
