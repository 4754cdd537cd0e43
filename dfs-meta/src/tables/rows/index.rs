//! The rows of the index of changes: its state (`C x`), links (`b`) and endings (`x`).

use crate::tables::{
    key::{Counter, EndingId, Key, LinkId},
    row::row,
};
use bytes::Bytes;
use dfs_proto::name::Name;
use serde::{Deserialize, Serialize};

/// The state of the index. Transactions maintain the index once this row exists.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IndexRow {
    /// The first snapshot whose inodes all leave an ending when they change.
    pub from: u32,
    /// While older rows are being indexed: the next key, which is empty at first.
    pub filling: Option<Bytes>,
    /// The number and the bytes of the old extents ever saved or deleted. Both wrap around.
    pub turnover: (u64, u64),
}

super::counter::counter!(IndexRow, Index, "index");

/// The reverse of a directory entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LinkRow {
    /// The name of a former entry. A present one has it in its listing row.
    pub name: Option<Name>,
}

row!(LinkRow, "link", id: LinkId => Key::Link(id));

/// Records that a state of a row has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EndingRow;

row!(EndingRow, "ending", id: EndingId<'a> => Key::Ending(id));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::rows::golden;
    use dfs_proto::id::InodeId;

    #[test]
    fn golden_bytes() {
        let index = IndexRow {
            from: 2,
            filling: Some("D".into()),
            turnover: (3, 4),
        };
        golden::check((), &index, "4378", "01020101440304");

        let (inode, parent) = (InodeId(2), InodeId(300));
        let mut link = LinkId {
            inode,
            parent,
            cookie: 4,
            until: None,
        };
        golden::check(
            link,
            &LinkRow { name: None },
            "62000000000000000202012c0104",
            "0100",
        );
        link.until = Some(7);
        let (name, key) = (Name::new(b"a").ok(), "62000000000000000202012c010400000007");
        golden::check(link, &LinkRow { name }, key, "01010161");

        let (of, since, until) = (&*Key::Inode(inode).bytes(), 3, 7);
        let ending = EndingId { of, since, until };
        golden::check(
            ending,
            &EndingRow,
            "78000000000700000003490000000000000002",
            "01",
        );
        for key in [Key::Link(link), Key::Ending(ending)] {
            assert_eq!(Key::parse(&key.bytes()), Ok(key));
        }
    }
}
