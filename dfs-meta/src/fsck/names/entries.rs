//! Audits directory entries against listing rows, inodes and entry counts, and checks that directories form
//! one tree.
//!
//! Inodes, listing rows and entries each state facts that another of them must state too. A survey passes
//! once over each table, and proves all rules if those facts balance. Otherwise the exact passes look up only
//! the suspects. Fixes that depend on an inode's number of names are chosen afterwards, in `links`.

use super::links::{self, Named, Undecided, is_dangling, names_wanted};
use crate::{
    fsck::{
        balance::{Balance, Suspects},
        fix::Fix,
        pass::{Ended, Pass},
    },
    policy,
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        rows::{DirentRow, InodeRow, ListingRow, PolicyRow, QuotaRow},
        txn::Rows,
    },
};
use dfs_proto::{attr::FileKind, id::InodeId, name::Name};
use std::{
    collections::{BTreeMap, HashSet},
    ops::Bound,
};

/// The actual counts of one directory.
#[derive(Default)]
struct Entries {
    entries: u64,
    subdirectories: u32,
}

pub(in crate::fsck) fn check<R: Rows>(pass: &mut Pass<'_, R>) -> Result<Named, Ended> {
    // Until the background count ends, directories may still have their earlier quota or policy.
    let all_counted = !pass.read.any(all::uncounted().prefix())?;
    let Some(suspects) = suspects(pass, all_counted)? else {
        return Ok(Named::default());
    };
    let mut balance = Balance::new();
    let mut rooted = Rooted::default();
    pass.each(all::inodes(), |pass, key, row: InodeRow| {
        let Key::Inode(inode) = key else {
            return Ok(());
        };
        balance.add(inode, -names_wanted(inode, &row));
        if row.is_directory() && row.links > 0 {
            let is_below = rooted.reaches(pass.read, inode)?;
            pass.faults.unless(is_below, || {
                format!("directory {inode} is not below the root")
            });
        }
        Ok(())
    })?;
    let mut at: Option<(InodeId, Entries)> = None;
    let mut undecided = Undecided::default();
    pass.each(all::dirents(), |pass, key, row: DirentRow| {
        let Key::Dirent { parent, name } = key else {
            return Ok(());
        };
        balance.add(row.inode, 1);
        if at.as_ref().is_none_or(|(of, _)| *of != parent) {
            end_directory(pass, at.take())?;
            at = Some((parent, Entries::default()));
        }
        let is_directory = match suspects.contains(row.inode) {
            true => entry(pass, &mut undecided, (parent, name), row, all_counted)?,
            false => {
                let listed = pass.read.row::<ListingRow>((parent, row.cookie))?;
                listed.is_some_and(|listed| listed.kind == FileKind::Directory)
            }
        };
        if let Some((_, entries)) = &mut at {
            entries.entries += 1;
            entries.subdirectories += u32::from(is_directory);
        }
        Ok(())
    })?;
    end_directory(pass, at)?;
    empty_directories(pass)?;
    listings(pass, &mut undecided)?;
    let named = Named::count(pass, balance.suspects(), &undecided)?;
    links::check(pass, &named, undecided)?;
    Ok(named)
}

/// Checks an entry against its listing row and inode. Returns whether it is a directory.
fn entry<R: Rows>(
    pass: &mut Pass<'_, R>,
    undecided: &mut Undecided,
    (parent, name): (InodeId, &[u8]),
    row: DirentRow,
    all_counted: bool,
) -> Result<bool, Damage> {
    let inode = pass.read.row::<InodeRow>(row.inode)?;
    listed(pass, (parent, name), row, inode.as_ref())?;
    let Some(inode) = inode.filter(InodeRow::is_directory) else {
        return Ok(false);
    };
    if let Some(above) = pass.read.row::<InodeRow>(parent)?.filter(|_| all_counted) {
        let own = pass
            .read
            .row::<QuotaRow>(row.inode)?
            .filter(|own| !own.removed);
        let counted = own.map_or(inode.quota, |own| own.above);
        pass.ruled(counted == above.quota, row.inode, || {
            let (is, other) = (row.inode, above.quota);
            format!("directory {is} is counted in {counted:?}, and {parent} above it in {other:?}")
        });
        let inherited = inode.policy == above.policy || pass.read.has::<PolicyRow>(row.inode)?;
        pass.ruled(inherited, row.inode, || {
            policy::rules::not_inherited(row.inode, parent)
        });
    }
    if inode.parent != parent {
        let (is, says) = (row.inode, inode.parent);
        let what = format!("directory {is} is in directory {parent}, but records parent {says}");
        if let (Some(number), Ok(name)) = (pass.faults.add(what, None), Name::new(name)) {
            undecided.parents.push((number, is, (parent, name)));
        }
    }
    Ok(true)
}

/// Checks that an entry has a matching listing row.
fn listed<R: Rows>(
    pass: &mut Pass<'_, R>,
    (parent, name): (InodeId, &[u8]),
    row: DirentRow,
    inode: Option<&InodeRow>,
) -> Result<(), Damage> {
    let listed = pass.read.row::<ListingRow>((parent, row.cookie))?;
    let same = listed.zip(inode).is_some_and(|(listed, inode)| {
        let named = Name::new(name).as_ref() == Ok(&listed.name);
        named && listed.inode == row.inode && listed.kind == inode.kind
    });
    if same {
        return Ok(());
    }
    let text = name.escape_ascii();
    let what = match inode {
        None => format!(
            "entry \"{text}\" of directory {parent} names inode {}, which does not exist",
            row.inode
        ),
        Some(_) => format!("entry \"{text}\" of directory {parent} has no matching listing row"),
    };
    pass.dangling |= inode.is_none();
    let fixable = inode.is_some() || is_dangling(pass, row)?;
    let name = Name::new(name).ok().filter(|_| fixable);
    let fix = name.map(|name| Fix::Entry {
        parent,
        name,
        found: row,
    });
    pass.faults.add(what, fix);
    Ok(())
}

/// Checks a directory's inode after its last entry.
fn end_directory<R: Rows>(
    pass: &mut Pass<'_, R>,
    ended: Option<(InodeId, Entries)>,
) -> Result<(), Damage> {
    let Some((directory, entries)) = ended else {
        return Ok(());
    };
    let row = pass.read.row::<InodeRow>(directory)?;
    let gone = || format!("there are entries of directory {directory}, which does not exist");
    match row {
        None => {
            pass.faults.add(gone(), Some(Fix::Directory(directory)));
        }
        Some(row) if !row.is_directory() => {
            pass.faults.add(gone(), None);
        }
        Some(row) if row.links == 0 => {
            let right = counted(&row, &entries);
            let fix = Fix::inode(directory, row, right);
            pass.faults.add(gone(), Some(fix));
        }
        Some(row) => counts(pass, directory, row, &entries),
    }
    Ok(())
}

fn counted(row: &InodeRow, is: &Entries) -> InodeRow {
    InodeRow {
        links: 2 + is.subdirectories,
        size: is.entries,
        ..row.clone()
    }
}

fn counts<R>(pass: &mut Pass<'_, R>, directory: InodeId, row: InodeRow, is: &Entries) {
    let right = counted(&row, is);
    if right != row {
        let what = format!(
            "directory {directory} has {} entries and {} links, but records {} and {}",
            right.size, right.links, row.size, row.links
        );
        pass.faults
            .add(what, Some(Fix::inode(directory, row, right)));
    }
}

/// Checks empty directories, which the scan of entries misses.
fn empty_directories<R: Rows>(pass: &mut Pass<'_, R>) -> Result<(), Ended> {
    pass.each(all::inodes(), |pass, key, row: InodeRow| {
        let Key::Inode(directory) = key else {
            return Ok(());
        };
        let seems_full = row.is_directory() && row.links > 0 && (row.size, row.links) != (0, 2);
        if seems_full && !pass.read.any(all::entries(directory).prefix())? {
            counts(pass, directory, row, &Entries::default());
        }
        Ok(())
    })
}

/// Checks that each listing row has its entry.
fn listings<R: Rows>(pass: &mut Pass<'_, R>, undecided: &mut Undecided) -> Result<(), Ended> {
    pass.each(all::listings(), |pass, key, row: ListingRow| {
        let Key::Listing { parent, cookie } = key else {
            return Ok(());
        };
        let entry = pass.read.row::<DirentRow>((parent, &row.name))?;
        let same = entry.is_some_and(|entry| entry.inode == row.inode);
        pass.dangling |= !same && !pass.read.has::<InodeRow>(row.inode)?;
        let right = match entry.filter(|entry| entry.cookie == cookie) {
            Some(entry) => same || !is_dangling(pass, entry)?,
            None => false,
        };
        if !right {
            let name = row.name.as_bytes().escape_ascii();
            let what = format!("directory {parent} lists \"{name}\", which has no entry");
            if let Some(number) = pass.faults.add(what, None) {
                let row = row.clone();
                undecided.listings.push((number, parent, cookie, row));
            }
        }
        let above = pass.read.row::<InodeRow>(parent)?;
        if let Some(next) = above
            .map(|above| above.next_cookie)
            .filter(|n| *n <= cookie)
        {
            let what =
                format!("directory {parent} has a listing {cookie} but its next cookie is {next}");
            // For a row without an entry, restoring the entry also advances the next cookie.
            let fix = right.then_some(Fix::Listing {
                parent,
                cookie,
                found: row,
                links: None,
            });
            pass.faults.add(what, fix);
        }
        Ok(())
    })
}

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
            survey_listings(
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
    Ok(survey_listings(
        pass,
        balance,
        (rest, &directories),
        all_counted,
    )?)
}

fn survey_listings<R: Rows>(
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
