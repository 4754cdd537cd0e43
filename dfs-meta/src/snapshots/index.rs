//! The index of changes: *endings* lead from snapshots to changed rows, and *links* from inodes to names.
//!
//! The transaction maintains both (H10). Tables of earlier releases get them in logged steps, and readers
//! scan until the index is complete. The audit compares links by a sum of hashes, so that a name needs no
//! random read.
//!
//! `dfs diff`, expiry and eviction thus read what has changed, not the whole tree. Each entry and each old version of
//! one has a link. Each old version, and each changed inode of a snapshot, has an ending. That of a present inode
//! stays until its snapshots expire, so an evicted, forgotten or excluded file still counts as changed.

use crate::tables::{
    damage::Damage,
    key::{Class, EndingId, Key, KeyBytes, KeyRange, LinkId, all},
    row,
    rows::{DirentRow, EndingRow, IndexRow, LinkRow, ListingRow},
    txn::{Direction, Read, Rows, Txn},
    version::Version,
};
use bytes::Bytes;
use dfs_proto::{checksum::mix, id::InodeId, name::Name};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, ControlFlow, RangeInclusive},
};

/// The rows that one command indexes. All masters must agree on it. Tests interleave more changes.
const ROWS_MAX: usize = if cfg!(test) { 16 } else { 512 };

/// Begins the index, or continues to fill it. Existing links go first, because they may be wrong.
pub(crate) fn fill(txn: &mut Txn<'_>) -> Result<(), Damage> {
    let era = txn.era()?;
    let mut index = txn.row(())?.unwrap_or(IndexRow {
        from: era.newest.filter(|_| era.is_unchanged).unwrap_or(era.next),
        filling: Some(Bytes::new()),
        turnover: (0, 0),
    });
    let Some(next) = index.filling.take() else {
        return Ok(());
    };
    txn.set_index(&index);
    let (tables, mut left) = (
        [all::every_link(), all::dirents(), all::versions()],
        ROWS_MAX,
    );
    let begun = tables.iter().position(|table| next.starts_with(table));
    for table in &tables[begun.unwrap_or(0)..] {
        let mut range = table.prefix();
        if next.starts_with(table) {
            range.from = Bound::Included(Key::parse(&next)?.bytes());
        }
        while let Some((key, value)) = txn.take_first(&mut range)? {
            if left == 0 {
                index.filling = Some(Bytes::copy_from_slice(&key));
                txn.set_index(&index);
                return Ok(());
            }
            left -= 1;
            match Key::parse(&key)? {
                Key::Link(id) => txn.delete::<LinkRow>(id),
                Key::Dirent { parent, .. } => {
                    let entry: DirentRow = row::decode(&key, &value)?;
                    txn.put(entry.link(parent, None), &LinkRow { name: None });
                }
                Key::Version { of, until } => {
                    txn.index_version(Key::parse(of)?, until, Version::decode(of, &value)?)?;
                }
                _ => unreachable!("the ranges have no other keys"),
            }
        }
    }
    Ok(())
}

/// Has a faulty index filled again. It no longer serves comparisons with the existing snapshots.
pub fn rebuild(txn: &mut Txn<'_>) -> Result<(), Damage> {
    if let Some(mut index) = txn.row::<IndexRow>(())? {
        (index.from, index.filling) = (txn.era()?.next, Some(Bytes::new()));
        txn.set_index(&index);
    }
    Ok(())
}

/// Leaves a nameless ending for each replaced entry among these versions, which are about to be
/// forgotten. Its successor has inherited the cookie, so nothing else shows that it is new.
pub(crate) fn note_forgotten(txn: &mut Txn<'_>, keys: &[Bytes]) -> Result<(), Damage> {
    if !txn.has::<IndexRow>(())? {
        return Ok(());
    }
    for key in keys {
        if let Key::Version { of, until } = Key::parse(key)?
            && let Key::Dirent { parent, .. } = Key::parse(of)?
            && let Some(value) = txn.value(key)?
        {
            let Version { since, row, .. } = Version::decode(key, value)?;
            let DirentRow { cookie, .. } = row::decode(of, row)?;
            if txn.has::<ListingRow>((parent, cookie))? {
                let of = &Key::Listing { parent, cookie }.bytes();
                txn.put(EndingId { of, since, until }, &EndingRow);
            }
        }
    }
    Ok(())
}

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

fn hash(id: LinkId, name: &[u8]) -> u64 {
    let parts = [
        id.inode.0,
        id.parent.0,
        id.cookie,
        id.until.unwrap_or(0).into(),
    ];
    let all = parts.into_iter().chain(name.iter().copied().map(u64::from));
    all.fold(0, |hash, part| mix(hash ^ part))
}

/// Returns the faults, or `None` once `proceed` has returned `false`. It is called for each row.
pub fn audit(
    read: &impl Rows,
    proceed: &mut dyn FnMut() -> bool,
) -> Result<Option<Vec<String>>, Damage> {
    if !is_complete(read)? {
        return Ok(Some(Vec::new()));
    }
    let (mut sum, mut lacking, mut is_wanted) = (0_u64, 0_u64, true);
    for table in [all::dirents(), all::every_link(), all::versions()] {
        read.visit(&table.prefix(), Direction::Up, &mut |key, value| {
            let entry = |value| row::decode::<DirentRow>(key, value);
            sum = sum.wrapping_add(match Key::parse(key)? {
                Key::Dirent { parent, .. } => hash(entry(value)?.link(parent, None), &[]),
                Key::Link(id) => {
                    let LinkRow { name } = row::decode(key, value)?;
                    hash(id, name.as_ref().map_or(&[], Name::as_bytes)).wrapping_neg()
                }
                Key::Version { of, until } => {
                    let Version { since, row, .. } = Version::decode(key, value)?;
                    lacking += u64::from(!read.has::<EndingRow>(EndingId { of, since, until })?);
                    match Key::parse(of)? {
                        Key::Dirent { parent, name } => {
                            hash(entry(row)?.link(parent, Some(until)), name)
                        }
                        _ => 0,
                    }
                }
                _ => unreachable!("the ranges have no other keys"),
            });
            is_wanted = is_wanted && proceed();
            Ok(match is_wanted {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            })
        })?;
    }
    let faults = [
        (sum != 0).then(|| "the index of changes disagrees with the directory entries".to_owned()),
        (lacking > 0).then(|| format!("the index of changes lacks {lacking} of the old versions")),
    ];
    Ok(is_wanted.then(|| faults.into_iter().flatten().collect()))
}
