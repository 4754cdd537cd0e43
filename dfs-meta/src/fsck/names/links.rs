//! Audits link counts, and chooses the fixes that depend on an inode's number of names.
//!
//! A lost entry is restored from its listing row. An inode with no name left moves to `lost+found`.

use crate::{
    fsck::{
        balance::Suspects,
        fix::Fix,
        pass::{Ended, FAULTS_MAX, Pass},
    },
    tables::{
        damage::Damage,
        key::{Key, all},
        rows::{DirentRow, InodeRow, ListingRow, TrimRow},
        txn::Rows,
    },
};
use dfs_proto::{id::InodeId, name::Name};
use std::collections::BTreeMap;

/// Faults, by index, whose fixes are chosen after names are counted.
#[derive(Default)]
pub(super) struct Undecided {
    /// Directories with a wrong parent pointer, each with its actual parent and name.
    pub(super) parents: Vec<(usize, InodeId, (InodeId, Name))>,
    /// Listing rows without an entry, each with its directory and cookie.
    pub(super) listings: Vec<(usize, InodeId, u64, ListingRow)>,
}

/// The number of names of each inode.
#[derive(Default)]
pub(in crate::fsck) struct Named {
    suspects: Option<Suspects>,
    names: BTreeMap<InodeId, u32>,
}

/// Returns the expected number of names. A directory's link count includes `.` and its
/// subdirectories, but it has only one name.
pub(super) fn names_wanted(inode: InodeId, row: &InodeRow) -> i64 {
    match row.is_directory() {
        true => i64::from(row.links > 0 && inode != InodeId::ROOT),
        false => i64::from(row.links),
    }
}

/// Whether an entry is dangling. A missing directory that still has entries does not count, because
/// it will be recreated under this name.
pub(super) fn is_dangling<R: Rows>(pass: &Pass<'_, R>, entry: DirentRow) -> Result<bool, Damage> {
    let there = pass.read.has::<InodeRow>(entry.inode)?;
    Ok(!there && !pass.read.any(all::entries(entry.inode).prefix())?)
}

impl Named {
    /// Counts every name of the suspects.
    pub(super) fn count<R: Rows>(
        pass: &mut Pass<'_, R>,
        mut suspects: Option<Suspects>,
        undecided: &Undecided,
    ) -> Result<Named, Ended> {
        let mut names: BTreeMap<InodeId, u32> = BTreeMap::new();
        if let Some(suspects) = &mut suspects {
            // Each bucket has a fault. More than fill the report would only cost memory.
            let parents = undecided.parents.iter().map(|(_, directory, _)| *directory);
            let listed = undecided.listings.iter().map(|(.., row)| row.inode);
            suspects.narrow(FAULTS_MAX + 1, parents.chain(listed));
            pass.each(all::dirents(), |_, _, row: DirentRow| {
                if suspects.contains(row.inode) {
                    *names.entry(row.inode).or_default() += 1;
                }
                Ok(())
            })?;
        }
        Ok(Named { suspects, names })
    }

    fn is_suspect(&self, inode: InodeId) -> bool {
        let mut suspects = self.suspects.iter();
        suspects.any(|suspects| suspects.contains(inode))
    }

    /// Returns the inode's actual number of names.
    pub(in crate::fsck) fn of(&self, inode: InodeId, row: &InodeRow) -> i64 {
        match self.is_suspect(inode) {
            true => i64::from(self.names.get(&inode).copied().unwrap_or(0)),
            false => names_wanted(inode, row),
        }
    }
}

/// Chooses the deferred fixes, then compares names with link counts.
pub(super) fn check<R: Rows>(
    pass: &mut Pass<'_, R>,
    named: &Named,
    undecided: Undecided,
) -> Result<(), Ended> {
    for (number, directory, (parent, name)) in undecided.parents {
        let row = pass.read.row::<InodeRow>(directory)?;
        // With two names, the correct parent is unknown.
        if let Some(row) = row.filter(|row| named.of(directory, row) == 1) {
            let fix = Fix::Parent {
                directory,
                found: row.parent,
                parent,
                name,
            };
            pass.faults.decide(number, fix);
        }
    }
    let mut back = BTreeMap::new();
    for (number, parent, cookie, found) in undecided.listings {
        let links = put_back(pass, named, &mut back, parent, &found)?;
        let fix = Fix::Listing {
            parent,
            cookie,
            found,
            links,
        };
        pass.faults.decide(number, fix);
    }
    match named.suspects {
        Some(_) => links(pass, named, &back),
        None => Ok(()),
    }
}

/// Returns the inode's link count if the listing row's entry should be restored. That requires the
/// inode to lack a name.
fn put_back<R: Rows>(
    pass: &mut Pass<'_, R>,
    named: &Named,
    back: &mut BTreeMap<InodeId, u32>,
    parent: InodeId,
    found: &ListingRow,
) -> Result<Option<u32>, Damage> {
    let inode = found.inode;
    let Some(row) = pass.read.row::<InodeRow>(inode)? else {
        return Ok(None);
    };
    let above = pass.read.row::<InodeRow>(parent)?;
    let above = above.filter(|above| above.is_directory() && above.links > 0);
    let taken = match pass.read.row::<DirentRow>((parent, &found.name))? {
        // A dangling entry will be deleted, which frees the name.
        Some(entry) => !is_dangling(pass, entry)?,
        None => false,
    };
    let comes_back = back.get(&inode).copied().unwrap_or(0);
    let lacks = names_wanted(inode, &row) > named.of(inode, &row) + i64::from(comes_back);
    let fits = !row.is_directory() || row.parent == parent;
    if taken || above.is_none() || !lacks || !fits {
        return Ok(None);
    }
    *back.entry(inode).or_default() += 1;
    Ok(Some(row.links))
}

/// Compares the suspects' names and links.
fn links<R: Rows>(
    pass: &mut Pass<'_, R>,
    named: &Named,
    back: &BTreeMap<InodeId, u32>,
) -> Result<(), Ended> {
    pass.each(all::inodes(), |pass, key, row: InodeRow| {
        let Key::Inode(inode) = key else {
            return Ok(());
        };
        let has = named.names.get(&inode).copied().unwrap_or(0);
        if !named.is_suspect(inode) || i64::from(has) == names_wanted(inode, &row) {
            return Ok(());
        }
        let says = row.links;
        let what = match row.is_directory() {
            true => format!("directory {inode} has {has} names"),
            false => format!("inode {inode} has {has} names but records {says}"),
        };
        let going = says == 0 && pass.read.has::<TrimRow>(inode)?;
        let names = has + back.get(&inode).copied().unwrap_or(0);
        let fix = match going {
            true => None,
            false => with_names(inode, row, names),
        };
        pass.faults.add(what, fix);
        Ok(())
    })
}

/// Returns the fix for the link count of an inode that will have `names` names.
fn with_names(inode: InodeId, row: InodeRow, names: u32) -> Option<Fix> {
    let links = match (row.is_directory(), row.links, names) {
        // A link count of zero would delete the inode.
        (_, links, 0) => return Some(Fix::Name { inode, links }),
        (true, 0, 1) => 2,
        (true, ..) => return None,
        (false, _, names) => names,
    };
    let right = InodeRow {
        links,
        ..row.clone()
    };
    (right != row).then(|| Fix::inode(inode, row, right))
}
