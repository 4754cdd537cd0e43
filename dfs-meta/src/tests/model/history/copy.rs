//! Plain copies of the whole tree: one read from the present, and one from a snapshot.

use crate::{
    reader::Reader,
    tables::{
        key::{Key, all},
        rows::{DirentRow, ExtentRow, InlineRow, InodeRow, XattrRow},
        snapshot::SnapshotView,
        txn::Read,
    },
};
use dfs_proto::{
    attr::{Attr, FileKind},
    extent::Extent,
    id::{BlockId, InodeId},
    time::Timestamp,
    view::Content,
};
use std::collections::BTreeMap;

/// The place of one byte.
pub(super) type Cell = (BlockId, u32);

/// For each byte that compaction has copied, the place at which it was first written.
pub(super) type Origins = BTreeMap<Cell, Cell>;

/// Everything that a snapshot promises about one name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Seen {
    pub(super) attr: Attr,
    pub(super) xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    inline: Vec<u8>,
    pub(super) cells: BTreeMap<u64, Cell>,
}

/// A tree, by path.
pub(super) type Copy = BTreeMap<Vec<Vec<u8>>, Seen>;

impl Seen {
    fn of(mut attr: Attr, extents: &[Extent], origins: &Origins) -> Seen {
        (attr.atime, attr.data_version, attr.policy) = (Timestamp::EPOCH, 0, None);
        let mut cells = BTreeMap::new();
        for (extent, n) in extents
            .iter()
            .flat_map(|one| (0..one.len).map(move |n| (one, n)))
        {
            let cell = (extent.block, extent.block_offset + n);
            let cell = origins.get(&cell).copied().unwrap_or(cell);
            assert_eq!(cells.insert(extent.file_offset + u64::from(n), cell), None);
        }
        Seen {
            attr,
            xattrs: Vec::new(),
            inline: Vec::new(),
            cells,
        }
    }

    /// Whether a crash has taken bytes from the file.
    pub(super) fn is_damaged(&self) -> bool {
        ((self.cells.len() + self.inline.len()) as u64) < self.attr.stored
    }
}

/// Copies the present tree through the queries that clients use.
pub(super) fn of_present(reader: &Reader, origins: &Origins) -> Copy {
    let (mut copy, mut queue) = (Copy::new(), vec![(Vec::new(), InodeId::ROOT)]);
    while let Some((path, inode)) = queue.pop() {
        let view = reader.view(inode).expect("it is named").answer;
        let mut seen = match view.content {
            Content::Extents(layout) => Seen::of(view.attr, &layout.extents, origins),
            Content::Inline(bytes) => Seen {
                inline: bytes.to_vec(),
                ..Seen::of(view.attr, &[], origins)
            },
        };
        for name in reader.listxattr(inode).expect("lists").answer {
            let value = reader.getxattr(inode, &name).expect("reads").answer;
            seen.xattrs.push((name.to_vec(), value.to_vec()));
        }
        if seen.attr.kind == FileKind::Directory {
            let listing = reader.readdir(inode, 0, u32::MAX, false, |_| false);
            for entry in listing.expect("lists").answer.entries {
                queue.push((
                    [&path[..], &[entry.name.as_bytes().to_vec()]].concat(),
                    entry.inode,
                ));
            }
        }
        copy.insert(path, seen);
    }
    copy
}

/// Copies a snapshot. Reads extents in very short pages.
pub(super) fn of_past(past: &SnapshotView<'_, impl Read>, origins: &Origins) -> Copy {
    let (mut copy, mut queue) = (Copy::new(), vec![(Vec::new(), InodeId::ROOT)]);
    while let Some((path, inode)) = queue.pop() {
        let Some(row) = past.row::<InodeRow>(inode).expect("reads") else {
            continue;
        };
        let (mut extents, mut after) = (Vec::new(), None);
        loop {
            let (page, next) = past
                .page::<ExtentRow>(all::extents(inode, row.generation), after, 2)
                .expect("reads");
            for one in page {
                let Key::Extent { offset, .. } = one.key() else {
                    unreachable!()
                };
                extents.push(one.row.at(offset));
            }
            after = next;
            if after.is_none() {
                break;
            }
        }
        let mut seen = Seen::of(row.attr(inode), &extents, origins);
        let inline: Option<InlineRow> = past.row(inode).expect("reads");
        seen.inline = inline.map_or_else(Vec::new, |inline| inline.0.to_vec());
        for one in past.all::<XattrRow>(all::xattrs(inode)).expect("reads") {
            let Key::Xattr { name, .. } = one.key() else {
                unreachable!()
            };
            seen.xattrs.push((name.to_vec(), one.row.0.to_vec()));
        }
        for one in past.all::<DirentRow>(all::entries(inode)).expect("reads") {
            let Key::Dirent { name, .. } = one.key() else {
                unreachable!()
            };
            queue.push(([&path[..], &[name.to_vec()]].concat(), one.row.inode));
        }
        copy.insert(path, seen);
    }
    copy
}

/// The tree below a name of the root, without the attributes that an undo renews. Inodes are numbered
/// by their first path, which preserves hard links.
pub(super) fn subtree(copy: &Copy, name: &[u8]) -> Copy {
    let mut numbers = BTreeMap::new();
    let below = copy
        .iter()
        .filter(|(path, _)| path.first().is_some_and(|first| first == name));
    let renewed = |(path, seen): (&Vec<Vec<u8>>, &Seen)| {
        let next = InodeId(numbers.len() as u64);
        let attr = Attr {
            inode: *numbers.entry(seen.attr.inode).or_insert(next),
            links: 0,
            ctime: Timestamp::EPOCH,
            truncations: 0,
            ..seen.attr.clone()
        };
        (
            path[1..].to_vec(),
            Seen {
                attr,
                ..seen.clone()
            },
        )
    };
    below.map(renewed).collect()
}
