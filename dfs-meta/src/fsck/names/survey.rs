//! Finds the inodes whose names may be wrong, with one sequential pass over each of three tables.
//!
//! Inodes, listing rows and entries each state facts that another of them must state too.
//! A balanced survey proves every rule of `entries`, which otherwise names the faults.

use super::links::names_wanted;
use crate::{
    fsck::{
        balance::{Balance, Suspects},
        pass::{Ended, Pass},
    },
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        rows::{DirentRow, InodeRow, ListingRow, PolicyRow, QuotaRow},
        txn::Rows,
    },
};
use dfs_proto::{attr::FileKind, id::InodeId};
use std::{
    collections::{BTreeMap, HashSet},
    ops::Bound,
};

/// Maximum directories cached as reachable from the root.
const BELOW_MAX: usize = 1 << 20;

/// The directories whose listings one range scan reads. Few tests have more than a handful.
const DIRECTORIES_AT_ONCE: usize = if cfg!(test) { 2 } else { 8192 };

/// A statement about an inode.
#[derive(Hash)]
enum Fact<'a> {
    /// The inode has this parent, cookie and name.
    Entry(InodeId, u64, &'a [u8]),
    /// The inode has one more name, and is of this kind.
    Kind(u8),
    /// The directory has this parent.
    Parent(InodeId),
    /// The directory inherits this quota and these copies.
    Rules(Option<InodeId>, Option<(u32, u32)>),
    /// The directory has one more entry.
    Child,
    /// The directory has one more subdirectory.
    Subdirectory,
}

/// Directories that are known to be below the root.
#[derive(Default)]
pub(super) struct Rooted(HashSet<InodeId>);

impl Rooted {
    /// Whether a directory's ancestors lead to the root.
    pub(super) fn reaches(&mut self, read: &impl Rows, directory: InodeId) -> Result<bool, Damage> {
        let (mut way, mut at) = (HashSet::new(), directory);
        while at != InodeId::ROOT && !self.0.contains(&at) {
            match read.row(at)?.filter(InodeRow::is_directory) {
                Some(row) if way.insert(at) => at = row.parent,
                _ => return Ok(false),
            }
        }
        if self.0.len() >= BELOW_MAX {
            self.0.clear();
        }
        self.0.extend(way);
        Ok(true)
    }
}

/// Returns the suspects, if there are any. Quotas and policies matter only once `all_counted`.
pub(super) fn suspects<R: Rows>(
    pass: &mut Pass<'_, R>,
    all_counted: bool,
) -> Result<Option<Suspects>, Ended> {
    let mut balance = Balance::new();
    inodes(pass, &mut balance, all_counted)?;
    pass.each(all::dirents(), |_, key, row: DirentRow| {
        if let Key::Dirent { parent, name } = key {
            balance.state(row.inode, Fact::Entry(parent, row.cookie, name), -1);
        }
        Ok(())
    })?;
    Ok(balance.suspects())
}

/// Scans the inodes, and the listings in step with them.
fn inodes<R: Rows>(
    pass: &mut Pass<'_, R>,
    balance: &mut Balance,
    all_counted: bool,
) -> Result<(), Ended> {
    let mut rooted = Rooted::default();
    let (mut directories, mut rest) = (BTreeMap::new(), all::listings().prefix());
    pass.each(all::inodes(), |pass, key, row: InodeRow| {
        let Key::Inode(inode) = key else {
            return Ok(());
        };
        let names = names_wanted(inode, &row);
        balance.state(inode, Fact::Kind(row.kind as u8), -names);
        if !row.is_directory() || row.links == 0 {
            return Ok(());
        }
        balance.state(inode, Fact::Parent(row.parent), -names);
        balance.state(inode, Fact::Child, row.size.cast_signed().wrapping_neg());
        balance.state(inode, Fact::Subdirectory, 2 - i64::from(row.links));
        if all_counted {
            let own = pass.read.row::<QuotaRow>(inode)?.filter(|own| !own.removed);
            let quota = own.map_or(row.quota, |own| own.above);
            balance.state(inode, rules(pass.read, inode, quota, &row)?, -names);
        }
        // Every cycle has a directory that is no younger than its parent. Few others are.
        if row.parent >= inode && !rooted.reaches(pass.read, inode)? {
            balance.doubt(inode);
        }
        if directories.len() == DIRECTORIES_AT_ONCE {
            let to = Bound::Excluded(all::listing(inode));
            listings(
                pass,
                balance,
                (KeyRange { to, ..rest }, &directories),
                all_counted,
            )?;
            rest.from = Bound::Included(all::listing(inode));
            directories.clear();
        }
        directories.insert(inode, row);
        Ok(())
    })?;
    Ok(listings(pass, balance, (rest, &directories), all_counted)?)
}

fn listings<R: Rows>(
    pass: &mut Pass<'_, R>,
    balance: &mut Balance,
    (range, directories): (KeyRange, &BTreeMap<InodeId, InodeRow>),
    all_counted: bool,
) -> Result<(), Damage> {
    pass.within(range, |pass, key, row: ListingRow| {
        let Key::Listing { parent, cookie } = key else {
            return Ok(());
        };
        let above = directories.get(&parent);
        balance.state(
            row.inode,
            Fact::Entry(parent, cookie, row.name.as_bytes()),
            1,
        );
        balance.state(row.inode, Fact::Kind(row.kind as u8), 1);
        balance.state(parent, Fact::Child, 1);
        if above.is_none_or(|above| above.next_cookie <= cookie) {
            balance.doubt(parent);
        }
        if row.kind == FileKind::Directory {
            balance.state(parent, Fact::Subdirectory, 1);
            balance.state(row.inode, Fact::Parent(parent), 1);
            if let Some(above) = above.filter(|_| all_counted) {
                balance.state(
                    row.inode,
                    rules(pass.read, row.inode, above.quota, above)?,
                    1,
                );
            }
        }
        Ok(())
    })
}

/// The fact that a directory inherits `quota`, and the policy of `from` unless it has its own.
fn rules(
    read: &impl Rows,
    directory: InodeId,
    quota: Option<InodeId>,
    from: &InodeRow,
) -> Result<Fact<'static>, Damage> {
    let inherits = from.policy.is_some() && !read.has::<PolicyRow>(directory)?;
    let copies = from.policy.filter(|_| inherits);
    Ok(Fact::Rules(
        quota,
        copies.map(|copies| (copies.wanted, copies.least)),
    ))
}
