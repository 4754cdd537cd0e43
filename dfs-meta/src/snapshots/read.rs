//! Answers the questions about a path in a snapshot, for `.snapshot` and `mount --at` (H6, H8).
//!
//! Each question walks its whole path, and checks every step as an undo of that tree would.

use super::{
    pins,
    sight::{LIST, Sight},
    tree::{self, NOW},
};
use crate::{
    blocks::extents::{self, Map},
    tables::{
        damage::Damage,
        key::{Key, all},
        row::Row,
        rows::{Body, DirentRow, ExtentRow, InlineRow, InodeRow, XattrRow},
        snapshot::SnapshotView,
        txn::Rows,
    },
};
use bytes::Bytes;
use dfs_proto::{
    attr::AclKind,
    error::FsError,
    extent::{BLOCK_BYTES_MAX, Extent, FileRange},
    id::InodeId,
    name::Name,
    service::{
        SnapshotAnswer, SnapshotDirectory, SnapshotName, SnapshotQuery, SnapshotRequest, User,
    },
    view::{Content, EXTENTS_PER_ANSWER_MAX, Layout, View},
};

/// The entries that one page visits.
const NAMES_MAX: usize = 1024;
/// The pages that one question reads in search of a row.
const PAGES_MAX: usize = 16;

/// A path of a snapshot.
pub(super) struct Found {
    pub(super) inode: InodeId,
    pub(super) row: InodeRow,
    /// Its directory and name, unless it is the base.
    entry: Option<(InodeId, Name)>,
    /// The inode that has the path now.
    heir: Option<(InodeId, InodeRow)>,
}

fn denied() -> FsError {
    FsError::Denied("this user may not read it now, or could not read it then".to_owned())
}

fn missing() -> FsError {
    FsError::NotInSnapshot(
        "the file was evicted, forgotten or excluded, or lost unsynced bytes".to_owned(),
    )
}

/// One caller's view of a snapshot, or of the present.
pub(super) struct Reading<'a, R> {
    pub(super) past: SnapshotView<'a, R>,
    pub(super) sight: &'a Sight,
}

/// Returns the answer, and the present inodes on whose permissions it depends.
pub fn answer(
    read: &impl Rows,
    request: &SnapshotRequest,
) -> Result<(SnapshotAnswer, Vec<InodeId>), FsError> {
    let sight = Sight::new(read, &request.asker)?.recording(request.knows_groups);
    let past = SnapshotView {
        read,
        snapshot: request.snapshot,
    };
    let reading = Reading {
        past,
        sight: &sight,
    };
    let readable = || {
        let found = reading.find(request)?;
        reading
            .allows(&found, LIST)?
            .then_some(found)
            .ok_or_else(denied)
    };
    let answer = match &request.query {
        SnapshotQuery::Snapshots => {
            SnapshotAnswer::Snapshots(snapshots(read, &sight, request.base)?)
        }
        SnapshotQuery::Stat => {
            let found = reading.find(request)?;
            SnapshotAnswer::Attr(found.row.attr(found.inode))
        }
        SnapshotQuery::List(after) => reading.list(&readable()?, after.as_ref())?,
        SnapshotQuery::Open => SnapshotAnswer::View(reading.view(&readable()?, 0)?),
        SnapshotQuery::View(from) => SnapshotAnswer::View(reading.view(&readable()?, *from)?),
        SnapshotQuery::Xattr(name) => {
            SnapshotAnswer::Bytes(reading.xattr(&reading.find(request)?, name.as_deref())?)
        }
    };
    Ok((answer, sight.consulted()))
}

fn snapshots(
    read: &impl Rows,
    sight: &Sight,
    base: InodeId,
) -> Result<Vec<SnapshotDirectory>, Damage> {
    let (named, mut all) = (pins::row(read)?.named, Vec::new());
    for one in sight.history.snapshots.iter().filter(|one| !one.is_base) {
        let snapshot = one.number;
        if let Some(row) = tree::linked(&SnapshotView { read, snapshot }, base)?
            && sight.enters(read, snapshot, base, User::SEARCH)?
        {
            let names = named.iter().filter(|one| one.snapshot == snapshot);
            all.push(SnapshotDirectory {
                snapshot,
                time: one.time,
                names: names.map(|one| one.name.clone()).collect(),
                attr: row.attr(base),
            });
        }
    }
    Ok(all)
}

impl<R: Rows> Reading<'_, R> {
    fn find(&self, request: &SnapshotRequest) -> Result<Found, FsError> {
        self.require_retained()?;
        self.resolve(request.base, &request.asker.path)
    }

    pub(super) fn require_retained(&self) -> Result<(), FsError> {
        let snapshot = self.past.snapshot;
        if self
            .sight
            .history
            .newest_in(snapshot..snapshot.saturating_add(1))
            .is_none()
        {
            return Err(FsError::NotInSnapshot(
                "the snapshot has expired".to_owned(),
            ));
        }
        Ok(())
    }

    /// Follows a path from the present directory `base`.
    pub(super) fn resolve(&self, base: InodeId, path: &[Name]) -> Result<Found, FsError> {
        let SnapshotView { read, snapshot } = self.past;
        let heir = tree::linked(
            &SnapshotView {
                read,
                snapshot: NOW,
            },
            base,
        )?
        .map(|row| (base, row));
        // Without the base, the present permissions of its path are unknown.
        if heir.is_none() && self.sight.user().is_some()
            || !self.sight.enters(read, snapshot, base, User::SEARCH)?
        {
            return Err(denied());
        }
        let row = tree::linked(&self.past, base)?.filter(InodeRow::is_directory);
        let mut found = Found {
            inode: base,
            row: row.ok_or_else(missing)?,
            entry: None,
            heir,
        };
        for name in path {
            if !found.row.is_directory() {
                return Err(FsError::NotDirectory);
            }
            if !self.allows(&found, User::SEARCH)? {
                return Err(denied());
            }
            found = match self.child(&found, name) {
                Err(FsError::NotFound) if found.row.is_thinned() => return Err(missing()),
                child => child?,
            };
        }
        Ok(found)
    }

    /// Looks up a name in a directory that the user may search.
    pub(super) fn child(&self, above: &Found, name: &Name) -> Result<Found, FsError> {
        let entry = self.past.row((above.inode, name))?;
        let DirentRow { inode, .. } = entry.ok_or(FsError::NotFound)?;
        let heir = above.heir.as_ref();
        let heir = heir.map(|(above, _)| tree::present(self.past.read, *above, name));
        Ok(Found {
            inode,
            row: tree::linked(&self.past, inode)?.ok_or_else(missing)?,
            entry: Some((above.inode, name.clone())),
            heir: heir.transpose()?.flatten(),
        })
    }

    /// Whether the user may read a file, or has the `wanted` permissions on a directory.
    pub(super) fn allows(&self, found: &Found, wanted: u16) -> Result<bool, Damage> {
        let SnapshotView { read, snapshot } = self.past;
        match &found.entry {
            None => self.sight.enters(read, snapshot, found.inode, wanted),
            Some((parent, name)) => {
                let old = (found.inode, &found.row, wanted);
                self.sight
                    .opens(read, snapshot, (*parent, name), old, found.heir.as_ref())
            }
        }
    }

    fn list(&self, found: &Found, after: Option<&Name>) -> Result<SnapshotAnswer, FsError> {
        if !found.row.is_directory() {
            return Err(FsError::NotDirectory);
        }
        let mut next = after.map(|name| DirentRow::key((found.inode, name)).bytes());
        let mut entries = Vec::new();
        for _ in 0..PAGES_MAX {
            let page;
            (page, next) =
                self.past
                    .page::<DirentRow>(all::entries(found.inode), next, NAMES_MAX)?;
            for one in page {
                let (name, inode) = (tree::name_of(one.key())?, one.row.inode);
                let attr = tree::linked(&self.past, inode)?.map(|row| row.attr(inode));
                entries.push(SnapshotName { name, inode, attr });
            }
            if next.is_none() || !entries.is_empty() {
                break;
            }
        }
        // A listed name is preferred, because the cursor may be a name of another time.
        let next = next.map(|key| match entries.last() {
            Some(last) => Ok(last.name.clone()),
            None => tree::name_of(Key::parse(&key)?),
        });
        let next = match next.transpose()? {
            // The listing ends with an error, so that no copy of it passes as complete (H8).
            None if found.row.is_thinned() => {
                Some(entries.last().ok_or_else(missing)?.name.clone())
            }
            next => next,
        };
        Ok(SnapshotAnswer::Page(entries, next))
    }

    fn view(&self, Found { inode, row, .. }: &Found, from: u64) -> Result<View, FsError> {
        let content = match row.body {
            Body::Empty => Content::Inline(Bytes::new()),
            Body::Inline => {
                Content::Inline(self.past.row::<InlineRow>(*inode)?.ok_or_else(missing)?.0)
            }
            Body::Extents => {
                let mut layout = layout(&self.past, Map::of(*inode, row), from)?;
                extents::place(self.past.read, &mut layout)?;
                Content::Extents(layout)
            }
        };
        Ok(View {
            attr: row.attr(*inode),
            content,
        })
    }

    /// The names and values of the extended attributes and ACLs that the user may read.
    pub(super) fn xattrs(&self, found: &Found) -> Result<Vec<Bytes>, FsError> {
        let names = self.xattr(found, None)?;
        let each = names
            .split(|byte| *byte == 0)
            .filter(|name| !name.is_empty());
        let values = each.map(|name| self.xattr(found, Some(name)));
        values.chain([Ok(names.clone())]).collect()
    }

    /// Like the mode, an ACL needs no permission.
    fn xattr(&self, found: &Found, name: Option<&[u8]>) -> Result<Bytes, FsError> {
        let is_readable = self.allows(found, LIST)?;
        let is_shown = |name: &[u8], row: &XattrRow| -> Result<bool, Damage> {
            let is_withheld = self
                .sight
                .withholds(self.past.read, (found.inode, name), row)?;
            Ok(is_readable && !is_withheld || AclKind::of(name).is_some())
        };
        if let Some(name) = name {
            let valid = Some(name).filter(|name| name.len() <= 255);
            let row = valid.map(|name| self.past.row::<XattrRow>((found.inode, name)));
            return match row.transpose()?.flatten() {
                Some(row) if is_shown(name, &row)? => Ok(row.0),
                _ => Err(FsError::NoAttribute),
            };
        }
        let mut names = Vec::new();
        for one in self.past.all::<XattrRow>(all::xattrs(found.inode))? {
            if let Key::Xattr { name, .. } = one.key()
                && is_shown(name, &one.row)?
            {
                names.extend(name.iter().chain(&[0]));
            }
        }
        Ok(names.into())
    }
}

fn extent_of(key: Key<'_>, row: ExtentRow) -> Extent {
    match key {
        Key::Extent { offset, .. } => row.at(offset),
        _ => unreachable!("the range is of extents"),
    }
}

/// The extents from an offset on, without their places.
pub(crate) fn layout(
    past: &SnapshotView<'_, impl Rows>,
    map: Map,
    from: u64,
) -> Result<Layout, Damage> {
    let floor = map.key(from.saturating_sub(BLOCK_BYTES_MAX.into())).bytes();
    let first = past.last::<ExtentRow>(floor, map.key(from).bytes())?;
    let first = first.map(|one| extent_of(one.key(), one.row));
    let mut extents = Vec::from_iter(first.filter(|extent| extent.range().end > from));
    let (prefix, mut next) = (
        all::extents(map.inode, map.generation),
        Some(map.key(from).bytes()),
    );
    for _ in 0..PAGES_MAX {
        let page;
        (page, next) = past.page::<ExtentRow>(prefix, next, EXTENTS_PER_ANSWER_MAX)?;
        extents.extend(page.iter().map(|one| extent_of(one.key(), one.row)));
        if next.is_none() || extents.len() >= EXTENTS_PER_ANSWER_MAX {
            break;
        }
    }
    let end = extents.last().map_or(0, |last| last.range().end);
    let until = match next.as_deref().map(Key::parse).transpose()? {
        Some(Key::Extent { offset, .. }) => end.max(offset + 1),
        _ => u64::MAX,
    };
    Ok(Layout {
        extents,
        blocks: Vec::new(),
        from,
        until,
    })
}

/// The bytes in a layout's own range.
pub fn stored_in(layout: &Layout) -> u64 {
    let range = FileRange {
        start: layout.from,
        end: layout.until,
    };
    let parts = layout
        .extents
        .iter()
        .filter_map(|extent| extent.clip(range));
    parts.map(|extent| u64::from(extent.len)).sum()
}

/// The stored bytes of a file from an offset on, and the offset up to which they are counted.
pub fn count(
    read: &impl Rows,
    snapshot: u32,
    inode: InodeId,
    from: u64,
) -> Result<(u64, u64), FsError> {
    let past = SnapshotView { read, snapshot };
    let row = tree::linked(&past, inode)?.ok_or_else(missing)?;
    let layout = layout(&past, Map::of(inode, &row), from)?;
    Ok((stored_in(&layout), layout.until))
}

/// Fails unless the extents have all bytes that the inode records. Lost ones would look like holes.
pub fn require_whole(view: &View, counted: u64) -> Result<(), FsError> {
    (counted == view.attr.stored)
        .then_some(())
        .ok_or_else(missing)
}
