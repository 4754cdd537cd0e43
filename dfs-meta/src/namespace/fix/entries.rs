//! Repairs directory entries and listing rows that disagree with each other or with their inode.
//!
//! An entry of damaged tables is relisted, restored, or removed if it dangles. Rows that changed
//! since the audit are skipped. A fix never overwrites another name's listing row, which may be its
//! only trace.

use crate::{
    namespace::directory,
    tables::{
        ancestors::ancestors,
        damage::Damage,
        key::{Key, all},
        rows::{DirentRow, InodeRow, ListingRow},
        txn::{Direction, Rows, Txn},
        version::End,
    },
};
use dfs_proto::{id::InodeId, name::Name, time::Timestamp};
use std::ops::ControlFlow;

/// Returns a cookie above all that the directory has issued, even if its counter is too low.
pub(super) fn next_cookie(read: &impl Rows, id: InodeId, row: &InodeRow) -> Result<u64, Damage> {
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
