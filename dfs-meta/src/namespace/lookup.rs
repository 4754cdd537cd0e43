//! Read-only namespace queries: lookup, getattr, readlink, readdir, file layouts and sync state.
//!
//! A listing has the order of creation. Cookies are never reused, so it can resume despite concurrent
//! changes. Every entry that exists throughout is listed exactly once.

use crate::{
    blocks::{extents, inline},
    namespace::directory,
    tables::{
        key::{Key, KeyRange, all},
        rows::{BlockRow, Body, InodeRow, ListingRow},
        txn::Rows,
    },
};
use bytes::Bytes;
use dfs_proto::{
    attr::{Attr, FileKind},
    error::FsError,
    extent::FileRange,
    id::{BlockId, InodeId},
    name::Name,
    view::{Content, Cookie, EXTENTS_PER_ANSWER_MAX, Entry, Layout, Listing, View},
};
use std::collections::BTreeSet;

/// Returns the attributes of the entry `name` in `parent`.
pub fn lookup(read: &impl Rows, parent: InodeId, name: &Name) -> Result<Attr, FsError> {
    match directory::entry(read, parent, name)? {
        Some(_) => {
            let (dirent, row) = directory::named(read, parent, name)?;
            Ok(row.attr(dirent.inode))
        }
        // Validate the parent only on a miss, because most lookups hit.
        None => directory::directory(read, parent).and(Err(FsError::NotFound)),
    }
}

/// Returns the parent of directory `inode`. The root is its own parent.
pub fn parent(read: &impl Rows, inode: InodeId) -> Result<Attr, FsError> {
    let above = directory::directory(read, inode)?.parent;
    Ok(directory::directory(read, above)?.attr(above))
}

/// Returns an inode's attributes.
pub fn getattr(read: &impl Rows, inode: InodeId) -> Result<Attr, FsError> {
    Ok(directory::inode(read, inode)?.attr(inode))
}

/// Attributes and content, with the first extents.
pub fn view(read: &impl Rows, inode: InodeId) -> Result<View, FsError> {
    view_part(read, inode, FileRange::default())
}

/// Attributes and content, with the extents of `part`.
pub fn view_part(read: &impl Rows, inode: InodeId, part: FileRange) -> Result<View, FsError> {
    let row = directory::inode(read, inode)?;
    view_of(read, inode, &row, part)
}

/// Builds the view of an inode whose row is already loaded.
pub fn view_of(
    read: &impl Rows,
    inode: InodeId,
    row: &InodeRow,
    part: FileRange,
) -> Result<View, FsError> {
    let content = match row.body {
        Body::Inline => Content::Inline(inline::read(read, inode)?),
        Body::Empty | Body::Extents => Content::Extents(locate_in(read, inode, row, part)?),
    };
    Ok(View {
        attr: row.attr(inode),
        content,
    })
}

/// Returns the layout from offset `from`. Inline data has no layout; `view` returns it.
pub fn locate(read: &impl Rows, inode: InodeId, from: u64) -> Result<Layout, FsError> {
    let row = directory::inode(read, inode)?;
    let part = FileRange {
        start: from,
        end: from,
    };
    locate_in(read, inode, &row, part)
}

fn locate_in(
    read: &impl Rows,
    inode: InodeId,
    row: &InodeRow,
    part: FileRange,
) -> Result<Layout, FsError> {
    extents::locate(read, inode, row, part, EXTENTS_PER_ANSWER_MAX)
}

/// Returns the block ends that must be synced before an inode's data is durable. A non-empty
/// `earlier` result is narrowed instead, which excludes later writes. `least` durable replicas
/// suffice.
pub fn unsynced(
    read: &impl Rows,
    inode: InodeId,
    earlier: &[(BlockId, u32)],
    least: usize,
) -> Result<Vec<(BlockId, u32)>, FsError> {
    let mut waiting = match earlier.is_empty() {
        true => extents::unsynced(read, &directory::inode(read, inode)?.unsynced)?,
        false => extents::unsynced(read, earlier)?,
    };
    // The other replicas of a sealed block may never sync: a minion may have died with the writer.
    let mut durable = BTreeSet::new();
    for (block, _) in &waiting {
        let row = read.row::<BlockRow>(*block)?;
        if row.is_some_and(|row| row.sealed().is_some() && row.whole() >= least) {
            durable.insert(*block);
        }
    }
    waiting.retain(|(block, _)| !durable.contains(block));
    Ok(waiting)
}

/// The target of a symbolic link.
pub fn readlink(read: &impl Rows, inode: InodeId) -> Result<Bytes, FsError> {
    let row = directory::inode(read, inode)?;
    if row.kind == FileKind::Symlink {
        inline::read(read, inode)
    } else {
        Err(FsError::Invalid("not a symbolic link".to_owned()))
    }
}

/// At most `limit` entries after `after`, with attributes if `attrs`.
pub fn readdir(
    read: &impl Rows,
    inode: InodeId,
    after: Cookie,
    limit: usize,
    attrs: bool,
) -> Result<Listing, FsError> {
    let next = directory::directory(read, inode)?.next_cookie;
    let from = Key::Listing {
        parent: inode,
        cookie: after,
    };
    let range = KeyRange::after(all::listing(inode), from);
    let most = limit.saturating_add(1);
    let mut entries = read.page(range, most, |key, row: ListingRow| Entry {
        cookie: match key {
            Key::Listing { cookie, .. } => cookie,
            _ => unreachable!("the range is of entries"),
        },
        name: row.name,
        inode: row.inode,
        kind: row.kind,
        attr: None,
    })?;
    let complete = entries.len() <= limit;
    entries.truncate(limit);
    if attrs {
        for entry in &mut entries {
            let row = read.row::<InodeRow>(entry.inode)?;
            entry.attr = row.map(|row| row.attr(entry.inode));
        }
    }
    Ok(Listing {
        entries,
        complete,
        next,
    })
}
