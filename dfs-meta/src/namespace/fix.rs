//! Repairs a damaged namespace: inconsistent directory entries, and orphaned inodes.
//!
//! An entry is relisted, restored, or removed if it dangles. Rows that changed since the audit are skipped. A
//! fix never overwrites another name's listing row, which may be its only trace.
//!
//! Orphans go to `lost+found`. The permissions of their former paths are unknown, so only the root
//! directory's owner may enter it.

use crate::{
    blocks::space,
    namespace::directory,
    quota::account::{self, Growth, Shift},
    tables::{
        ancestors::ancestors,
        damage::Damage,
        key::{Key, all},
        rows::{DirentRow, InodeRow, ListingRow},
        txn::{Direction, Rows, Txn},
        version::End,
    },
};
use dfs_proto::{
    attr::{FileKind, LINKS_MAX},
    error::FsError,
    id::InodeId,
    name::Name,
    time::Timestamp,
};
use std::ops::ControlFlow;

/// Returns a cookie above all that the directory has issued, even if its counter is too low.
fn next_cookie(read: &impl Rows, id: InodeId, row: &InodeRow) -> Result<u64, Damage> {
    let mut last = 0;
    let listing = all::listing(id).prefix();
    read.each(listing, Direction::Down, |key, _: ListingRow| {
        if let Key::Listing { cookie, .. } = key {
            last = cookie;
        }
        ControlFlow::Break(())
    })?;
    Ok(row.next_cookie.max(last.saturating_add(1)))
}

/// Rewrites the listing row of an entry, or removes the entry if its inode is missing.
pub fn entry(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (parent, name): (InodeId, &Name),
    found: DirentRow,
) -> Result<(), Damage> {
    if directory::entry(txn, parent, name)? != Some(found) {
        return Ok(());
    }
    let above = txn.row::<InodeRow>(parent)?;
    let above = above.filter(InodeRow::is_directory);
    let listed = txn.row::<ListingRow>((parent, found.cookie))?;
    let Some(row) = txn.row::<InodeRow>(found.inode)? else {
        return remove_dangling(txn, now, (parent, above), (name, found), listed);
    };
    let Some(mut above) = above else {
        return Ok(());
    };
    let right = ListingRow {
        name: name.clone(),
        inode: found.inode,
        kind: row.kind,
    };
    if listed.as_ref() == Some(&right) && found.cookie < above.next_cookie {
        return Ok(());
    }
    above.next_cookie = next_cookie(txn, parent, &above)?;
    let cookie = match listed {
        Some(other) if other.name != *name => above.next_cookie,
        _ => found.cookie,
    };
    above.next_cookie = above.next_cookie.max(cookie.saturating_add(1));
    directory::repoint(
        txn,
        parent,
        name,
        cookie,
        found.inode,
        row.kind,
        &End::Unknown,
    );
    above.modify(txn.moment(now));
    txn.put(parent, &above);
    Ok(())
}

/// Removes a dangling entry. Its listing row is removed only if it has the same inode: one that
/// points at an existing inode can restore the entry.
fn remove_dangling(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (parent, above): (InodeId, Option<InodeRow>),
    (name, found): (&Name, DirentRow),
    listed: Option<ListingRow>,
) -> Result<(), Damage> {
    txn.delete::<DirentRow>((parent, name));
    if listed.is_some_and(|listed| listed.name == *name && listed.inode == found.inode) {
        txn.delete::<ListingRow>((parent, found.cookie));
    }
    if let Some(mut above) = above {
        above.size = above.size.saturating_sub(1);
        above.modify(txn.moment(now));
        txn.put(parent, &above);
    }
    Ok(())
}

/// Repairs a listing row.
///
/// - If its entry exists, the directory's next cookie is raised above this one.
/// - Otherwise, if `links` is `None`, there is nothing to restore and the row is removed.
/// - Otherwise the entry is restored, if the name is free and the inode still has `links` links.
pub fn listing(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (parent, cookie): (InodeId, u64),
    found: &ListingRow,
    links: Option<u32>,
) -> Result<(), Damage> {
    if txn.row::<ListingRow>((parent, cookie))?.as_ref() != Some(found) {
        return Ok(());
    }
    let entry = directory::entry(txn, parent, &found.name)?;
    if entry.is_some_and(|entry| entry.cookie == cookie) {
        let above = txn.row::<InodeRow>(parent)?;
        if let Some(mut above) = above.filter(|above| above.next_cookie <= cookie) {
            above.next_cookie = cookie.saturating_add(1);
            txn.put(parent, &above);
        }
        return Ok(());
    }
    let Some(links) = links else {
        txn.delete::<ListingRow>((parent, cookie));
        return Ok(());
    };
    let above = txn.row::<InodeRow>(parent)?;
    let above = above.filter(|above| above.is_directory() && above.links > 0);
    let row = txn.row::<InodeRow>(found.inode)?;
    let row = row.filter(|row| row.links == links && links > 0);
    if let (Some(above), Some(row), None) = (above, row, entry)
        && !(row.is_directory() && is_below(txn, parent, found.inode)?)
    {
        put_back(txn, now, (parent, above), (found, cookie), row)?;
    }
    Ok(())
}

fn put_back(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (parent, mut above): (InodeId, InodeRow),
    (found, cookie): (&ListingRow, u64),
    mut row: InodeRow,
) -> Result<(), Damage> {
    above.next_cookie = next_cookie(txn, parent, &above)?;
    above.size = above.size.saturating_add(1);
    if row.is_directory() {
        above.links = above.links.saturating_add(1);
        row.parent = parent;
        row.touch(txn.moment(now));
        txn.put(found.inode, &row);
    }
    above.modify(txn.moment(now));
    directory::repoint(
        txn,
        parent,
        &found.name,
        cookie,
        found.inode,
        row.kind,
        &End::Unknown,
    );
    txn.put(parent, &above);
    Ok(())
}

/// Corrects a directory's parent from `found` to the directory that holds its entry, unless that
/// would create a cycle.
pub fn parent(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (directory, found): (InodeId, InodeId),
    (parent, name): (InodeId, &Name),
) -> Result<(), Damage> {
    let entry = directory::entry(txn, parent, name)?;
    let row = txn.row::<InodeRow>(directory)?;
    let row = row.filter(|row| row.is_directory() && row.parent == found);
    if let Some(mut row) = row
        && entry.is_some_and(|entry| entry.inode == directory)
        && !is_below(txn, parent, directory)?
    {
        row.parent = parent;
        row.touch(txn.moment(now));
        txn.put(directory, &row);
    }
    Ok(())
}

/// Whether `directory` is `above`, descends from it, or has a broken chain of ancestors.
fn is_below(read: &impl Rows, directory: InodeId, above: InodeId) -> Result<bool, Damage> {
    let met = ancestors(read, directory, |at| match at == above {
        true => Ok(ControlFlow::Break(())),
        false => Ok(ControlFlow::Continue(())),
    });
    match met {
        Ok(met) => Ok(met.is_some()),
        Err(Damage::Contradiction(_)) => Ok(true),
        Err(damage) => Err(damage),
    }
}

/// Maximum names tried on collisions.
const NAMES_MAX: u32 = 16;

/// The location of `lost+found`.
#[derive(Debug)]
pub enum Place {
    /// The directory exists.
    There(InodeId, InodeRow),
    /// The directory can be created under this name in the root.
    Free(Name),
    /// All candidate names are taken.
    Nowhere,
}

/// `base`, then `base-2` and so on.
fn names(base: &str) -> impl Iterator<Item = Name> {
    (1..=NAMES_MAX).map(move |n| {
        let text = match n {
            1 => base.to_owned(),
            n => format!("{base}-{n}"),
        };
        Name::new(text.as_bytes()).expect("short, without a slash")
    })
}

/// Finds `lost+found`, or a free name for it.
pub fn lost_place(read: &impl Rows) -> Result<Place, Damage> {
    for name in names("lost+found") {
        let Some(entry) = directory::entry(read, InodeId::ROOT, &name)? else {
            return Ok(Place::Free(name));
        };
        let row = read.row::<InodeRow>(entry.inode)?;
        let is_place =
            |row: &InodeRow| row.is_directory() && row.links > 0 && row.parent == InodeId::ROOT;
        if let Some(row) = row.filter(is_place) {
            return Ok(Place::There(entry.inode, row));
        }
    }
    Ok(Place::Nowhere)
}

/// Chooses an orphan's name in `place`. Returns `None` if it is already linked there or no name is
/// free.
pub fn lost_name(read: &impl Rows, place: InodeId, inode: InodeId) -> Result<Option<Name>, Damage> {
    for name in names(&format!("#{inode}")) {
        match directory::entry(read, place, &name)? {
            None => return Ok(Some(name)),
            Some(entry) if entry.inode == inode => return Ok(None),
            Some(_) => {}
        }
    }
    Ok(None)
}

/// Creates `lost+found` with the id `made`, unless it exists.
pub fn make_place(txn: &mut Txn<'_>, now: Timestamp, made: InodeId) -> Result<(), FsError> {
    let root = txn.row::<InodeRow>(InodeId::ROOT)?;
    let (Place::Free(name), Some(mut root), None) =
        (lost_place(txn)?, root, txn.row::<InodeRow>(made)?)
    else {
        return Ok(());
    };
    if root.links >= LINKS_MAX || !make(txn, now, made, &root)? {
        return Ok(());
    }
    root.next_cookie = next_cookie(txn, InodeId::ROOT, &root)?;
    root.links += 1;
    root.modify(txn.moment(now));
    let kind = FileKind::Directory;
    directory::add(txn, InodeId::ROOT, &mut root, &name, made, kind)?;
    txn.put(InodeId::ROOT, &root);
    Ok(())
}

/// Creates a still unnamed child directory of the root, accessible only to the root's owner.
/// Returns `false` if the root's quota chain is broken.
fn make(
    txn: &mut Txn<'_>,
    now: Timestamp,
    made: InodeId,
    root: &InodeRow,
) -> Result<bool, FsError> {
    if !account::leads_up(txn, root.quota)? {
        return Ok(false);
    }
    let row = InodeRow {
        links: 2,
        parent: InodeId::ROOT,
        quota: root.quota,
        policy: root.policy,
        ..InodeRow::new(FileKind::Directory, 0o700, (root.uid, root.gid), now)
    };
    txn.insert(made, &row);
    crate::quota::defaults::exempt(txn, InodeId::ROOT, made)?;
    space::count(txn, |totals| totals.inodes += 1)?;
    let mut shift = Shift::default();
    shift.add(txn, row.quota, account::one(0))?;
    shift.book(txn, Growth::Counted)?;
    Ok(true)
}

/// Links an orphan into `lost+found`, if its link count is still `links`. It retains its quota and
/// policy until it is moved.
pub fn give_name(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    links: u32,
) -> Result<(), Damage> {
    let row = txn.row::<InodeRow>(inode)?;
    let row = row.filter(|row| row.links == links && links > 0);
    let (Place::There(place, mut above), Some(mut row)) = (lost_place(txn)?, row) else {
        return Ok(());
    };
    let Some(name) = lost_name(txn, place, inode)?.filter(|_| place != inode) else {
        return Ok(());
    };
    match row.is_directory() {
        true if above.links >= LINKS_MAX => return Ok(()),
        true => {
            above.links += 1;
            row.parent = place;
        }
        false => row.links = 1,
    }
    above.next_cookie = next_cookie(txn, place, &above)?;
    directory::add(txn, place, &mut above, &name, inode, row.kind)?;
    above.modify(txn.moment(now));
    row.touch(txn.moment(now));
    txn.put(place, &above);
    txn.put(inode, &row);
    Ok(())
}

/// Recreates a directory of which only the entries remain. Its size is 1 until they are recounted,
/// which prevents its removal.
pub fn make_again(txn: &mut Txn<'_>, now: Timestamp, directory: InodeId) -> Result<(), FsError> {
    let root = txn.row::<InodeRow>(InodeId::ROOT)?;
    let lost = !txn.has::<InodeRow>(directory)? && txn.any(all::entries(directory).prefix())?;
    let Some(root) = root.filter(|_| lost && directory != InodeId::ROOT) else {
        return Ok(());
    };
    if make(txn, now, directory, &root)?
        && let Some(mut row) = txn.row::<InodeRow>(directory)?
    {
        row.size = 1;
        row.next_cookie = next_cookie(txn, directory, &row)?;
        txn.put(directory, &row);
    }
    Ok(())
}
