//! Reads the links of an inode, and the endings of a range of snapshots.

use crate::tables::{
    damage::Damage,
    key::{Class, EndingId, Key, KeyBytes, KeyRange, LinkId, all},
    row,
    rows::{DirentRow, IndexRow, LinkRow, ListingRow},
    txn::{Direction, Rows},
};
use dfs_proto::{id::InodeId, name::Name};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, ControlFlow, RangeInclusive},
};

/// Names scanned between two checks for cancellation.
const NAMES_AT_ONCE: usize = 1024;

/// A directory and a name for each inode.
type Named = BTreeMap<InodeId, (InodeId, Vec<u8>)>;

/// The state of the index, if it covers all rows.
pub fn complete(read: &impl Rows) -> Result<Option<IndexRow>, Damage> {
    Ok(read
        .row::<IndexRow>(())?
        .filter(|row| row.filling.is_none()))
}

/// Whether the index covers all rows.
pub fn is_complete(read: &impl Rows) -> Result<bool, Damage> {
    Ok(complete(read)?.is_some())
}

/// The name of the link with this key and value.
pub(crate) fn link_name(
    read: &impl Rows,
    id: LinkId,
    value: &[u8],
) -> Result<Option<Name>, Damage> {
    if id.until.is_some() {
        return Ok(row::decode::<LinkRow>(&Key::Link(id).bytes(), value)?.name);
    }
    let listed = read.row::<ListingRow>((id.parent, id.cookie))?;
    Ok(listed
        .filter(|row| row.inode == id.inode)
        .map(|row| row.name))
}

/// The directory and name of an inode's first link that `is_wanted`.
pub(crate) fn find_link(
    read: &impl Rows,
    inode: InodeId,
    mut is_wanted: impl FnMut(LinkId, &Name) -> Result<bool, Damage>,
) -> Result<Option<(InodeId, Name)>, Damage> {
    let mut range = all::links(inode).prefix();
    while let Some((key, value)) = read.take_first(&mut range)? {
        if let Key::Link(id) = Key::parse(&key)?
            && let Some(name) = link_name(read, id, &value)?
            && is_wanted(id, &name)?
        {
            return Ok(Some((id.parent, name)));
        }
    }
    Ok(None)
}

/// A present directory and name of an inode. An incomplete index may lack it.
pub fn name_of(read: &impl Rows, inode: InodeId) -> Result<Option<(InodeId, Name)>, Damage> {
    find_link(read, inode, |id, _| Ok(id.until.is_none()))
}

/// Like [`name_of`], for up to `most` names.
pub fn some_names_of(
    read: &impl Rows,
    inode: InodeId,
    most: usize,
) -> Result<Vec<(InodeId, Name)>, Damage> {
    let mut names = Vec::new();
    find_link(read, inode, |id, name| {
        names.extend(id.until.is_none().then(|| (id.parent, name.clone())));
        Ok(names.len() >= most)
    })?;
    Ok(names)
}

/// Like [`name_of`] for several inodes, with a fresh `view` for each.
pub(crate) fn names_of<R: Rows>(
    view: impl Fn() -> R,
    inodes: &BTreeSet<InodeId>,
) -> Result<Named, Damage> {
    let mut named = Named::new();
    for inode in inodes {
        let found = name_of(&view(), *inode)?;
        named.extend(found.map(|(parent, name)| (*inode, (parent, name.as_bytes().into()))));
    }
    Ok(named)
}

/// Like [`names_of`] without the index: scans all entries, or until `proceed` returns `false`.
pub(crate) fn scan_names(
    read: &impl Rows,
    inodes: &BTreeSet<InodeId>,
    proceed: impl Fn() -> bool,
) -> Result<Named, Damage> {
    let (mut named, mut seen, all) = (Named::new(), 0_usize, all::dirents().prefix());
    read.each(all, Direction::Up, |key, row: DirentRow| {
        if let Key::Dirent { parent, name } = key
            && inodes.contains(&row.inode)
        {
            named.entry(row.inode).or_insert((parent, name.to_vec()));
        }
        seen += 1;
        match named.len() < inodes.len() && (!seen.is_multiple_of(NAMES_AT_ONCE) || proceed()) {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    })?;
    Ok(named)
}

/// Like [`name_of`], or else the last name that the inode has lost.
pub(crate) fn any_name_of(
    read: &impl Rows,
    inode: InodeId,
) -> Result<Option<(InodeId, Name)>, Damage> {
    let mut last = None;
    let present = find_link(read, inode, |id, name| {
        last = last.take().max(Some((id.until, id.parent, name.clone())));
        Ok(id.until.is_none())
    })?;
    Ok(present.or(last.map(|(_, parent, name)| (parent, name))))
}

/// The result of one search in the endings.
pub(crate) enum Probe<'a> {
    /// A wanted ending.
    Found(EndingId<'a>),
    /// The scan has jumped over unwanted ones.
    Skipped,
    /// No ending is left.
    End,
}

/// A scan of endings. The unwanted ones cost at most two searches for each value of `until`.
#[derive(Clone, Debug)]
pub(crate) struct Endings {
    class: Class,
    since: RangeInclusive<u32>,
    rest: KeyRange,
    last: KeyBytes,
}

impl Endings {
    /// Selects the endings of a class by both ends of their lifetime.
    pub(crate) fn new(
        class: Class,
        since: RangeInclusive<u32>,
        until: RangeInclusive<u32>,
    ) -> Endings {
        let last = KeyBytes::endings(class, *until.start(), *since.start());
        let rest = KeyRange {
            from: Bound::Included(last),
            to: Bound::Excluded(KeyBytes::endings(class, *until.end(), u32::MAX)),
        };
        Endings {
            class,
            since,
            rest,
            last,
        }
    }

    /// Reads one row.
    pub(crate) fn probe(&mut self, read: &impl Rows) -> Result<Probe<'_>, Damage> {
        let Some((key, _)) = read.take_first(&mut self.rest)? else {
            return Ok(Probe::End);
        };
        self.last = key;
        let Key::Ending(id) = Key::parse(&self.last)? else {
            unreachable!("the range is of endings")
        };
        if self.since.contains(&id.since) {
            return Ok(Probe::Found(id));
        }
        let Some(until) = id.until.checked_add((id.since > *self.since.end()).into()) else {
            return Ok(Probe::End);
        };
        self.rest.from = Bound::Included(KeyBytes::endings(self.class, until, *self.since.start()));
        Ok(Probe::Skipped)
    }
}
