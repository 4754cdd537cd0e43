//! Corrections of the metadata faults that an audit finds.
//!
//! Each fix carries the state that the audit saw, and does nothing if that state has changed. The
//! next audit checks again.

use crate::{
    blocks::collect_garbage::{drop_forgotten, note_anew},
    locks,
    namespace::fix::{self, Place},
    policy::set::settle,
    tables::{
        rows::{
            BlockRow, Counted, DirentRow, ExtentId, ExtentRow, InodeRow, ListingRow, OpenRow,
            QuotaRow, SessionRow, TotalsRow, UncountedRow, UseRow, Wants, WritingRow,
        },
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    error::FsError,
    extent::Extent,
    id::{BlockId, InodeId, SessionId},
    name::Name,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// One correction. Add new variants at the end: the log stores the variant index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fix {
    /// Replaces an inode row, unless it has changed.
    Inode {
        /// The inode.
        inode: InodeId,
        /// The row that the audit saw.
        found: Box<InodeRow>,
        /// The corrected row.
        right: Box<InodeRow>,
    },
    /// Creates or deletes a reverse extent to match the extent.
    Use {
        /// The extent's inode.
        inode: InodeId,
        /// The inode's generation.
        generation: u32,
        /// The extent, actual or as the reverse row describes it.
        extent: Extent,
    },
    /// Recomputes a block's unsettled, unused and fragmented markers.
    Block(BlockId),
    /// Adjusts the totals. All updates of the totals are deltas, so the fix stays valid after later
    /// changes.
    Totals {
        /// Inodes to add.
        inodes: i64,
        /// Stored bytes to add.
        stored: i64,
        /// Blocks to add.
        blocks: i64,
        /// Sessions to add.
        sessions: i64,
    },
    /// Adjusts a quota's usage by deltas, like `Totals`.
    Quota {
        /// The quota's directory.
        directory: InodeId,
        /// Inodes to add.
        inodes: i64,
        /// Bytes to add.
        bytes: i64,
        /// Uncounted directories to add.
        uncounted: i64,
    },
    /// Raises a block's wanted copies to those of its files.
    Wants(BlockId, Wants),
    /// Restores an entry's listing row, or deletes the entry if its inode is missing.
    Entry {
        /// The directory.
        parent: InodeId,
        /// The entry's name.
        name: Name,
        /// The row that the audit saw.
        found: DirentRow,
    },
    /// Restores a listing row's entry or deletes the row, and prevents reuse of its cookie.
    Listing {
        /// The directory.
        parent: InodeId,
        /// The position in the listing.
        cookie: u64,
        /// The row that the audit saw.
        found: ListingRow,
        /// The entry is restored only if its inode still has this link count.
        links: Option<u32>,
    },
    /// Ensures that `lost+found` exists, creating it with this id if needed.
    Place(InodeId),
    /// Links a nameless inode into `lost+found`, unless its link count has changed.
    Name {
        /// The inode.
        inode: InodeId,
        /// The link count that the audit saw.
        links: u32,
    },
    /// Recreates a missing directory inode whose entries remain.
    Directory(InodeId),
    /// Sets a directory's parent to the directory that holds its only entry.
    Parent {
        /// The directory.
        directory: InodeId,
        /// The recorded parent.
        found: InodeId,
        /// The actual parent.
        parent: InodeId,
        /// The directory's name in the actual parent.
        name: Name,
    },
    /// Deletes an unreachable inode, unless it has changed.
    Gone {
        /// The inode.
        inode: InodeId,
        /// The row that the audit saw.
        found: Box<InodeRow>,
    },
    /// Recomputes the quota and the policy that apply to a directory.
    Rules(InodeId),
    /// Drops a handle whose session or inode is missing.
    Open {
        /// The session.
        session: SessionId,
        /// The inode.
        inode: InodeId,
    },
    /// Drops the unsettled marker of a missing block.
    Unsettled {
        /// The block's session.
        session: SessionId,
        /// The block.
        block: BlockId,
    },
    /// Drops the uncounted marker of a missing inode.
    Uncounted(InodeId),
    /// Has the index of changes built again.
    Reindex,
}

impl Fix {
    /// Builds a fix that replaces the row `found` with `right`.
    pub(super) fn inode(inode: InodeId, found: InodeRow, right: InodeRow) -> Fix {
        Fix::Inode {
            inode,
            found: Box::new(found),
            right: Box::new(right),
        }
    }

    /// Returns the fix's footprint: the cacheable inodes that it may change, each with the affected
    /// entry name.
    pub fn touches(&self, read: &impl Rows) -> Result<Vec<(InodeId, Option<Name>)>, FsError> {
        Ok(match self {
            Fix::Inode { inode, .. } => vec![(*inode, None)],
            Fix::Entry { parent, name, .. } => vec![(*parent, Some(name.clone()))],
            Fix::Listing { parent, found, .. } => {
                vec![(*parent, Some(found.name.clone())), (found.inode, None)]
            }
            Fix::Place(_) => match fix::lost_place(read)? {
                Place::Free(name) => vec![(InodeId::ROOT, Some(name))],
                Place::There(..) | Place::Nowhere => Vec::new(),
            },
            Fix::Name { inode, .. } => {
                let mut touched = vec![(*inode, None)];
                if let Place::There(place, _) = fix::lost_place(read)? {
                    touched.push((place, fix::lost_name(read, place, *inode)?));
                }
                touched
            }
            Fix::Rules(directory) | Fix::Parent { directory, .. } => vec![(*directory, None)],
            Fix::Use { .. }
            | Fix::Block(_)
            | Fix::Totals { .. }
            | Fix::Quota { .. }
            | Fix::Wants(..)
            // These fixes affect nothing that a session can have cached.
            | Fix::Directory(_)
            | Fix::Gone { .. }
            | Fix::Open { .. }
            | Fix::Unsettled { .. }
            | Fix::Reindex
            | Fix::Uncounted(_) => Vec::new(),
        })
    }
}

/// Prepends a fix that creates `lost+found` with a new id, if any fix needs that directory.
pub fn with_place(mut fixes: Vec<Fix>, id: impl FnOnce() -> InodeId) -> Vec<Fix> {
    if fixes.iter().any(|fix| matches!(fix, Fix::Name { .. })) {
        fixes.insert(0, Fix::Place(id()));
    }
    fixes
}

/// Returns the delta from `found` to `right`.
pub(super) fn off(found: u64, right: u64) -> i64 {
    right.wrapping_sub(found).cast_signed()
}

/// Applies one fix.
pub fn fix(txn: &mut Txn<'_>, now: Timestamp, fix: &Fix) -> Result<(), FsError> {
    match fix {
        Fix::Inode {
            inode,
            found,
            right,
        } => {
            if txn.row::<InodeRow>(*inode)?.as_ref() == Some(&**found) {
                txn.put(*inode, &**right);
            }
        }
        Fix::Use {
            inode,
            generation,
            extent,
        } => {
            let id = ExtentId {
                inode: *inode,
                generation: *generation,
                offset: extent.file_offset,
            };
            reverse(txn, id, extent)?;
        }
        Fix::Reindex => crate::snapshots::index::rebuild(txn)?,
        Fix::Block(block) => note_anew(txn, now, *block)?,
        Fix::Totals {
            inodes,
            stored,
            blocks,
            sessions,
        } => {
            let totals = txn.row::<TotalsRow>(())?.unwrap_or_default();
            let totals = TotalsRow {
                inodes: totals.inodes.saturating_add_signed(*inodes),
                stored: totals.stored.saturating_add_signed(*stored),
                blocks: totals.blocks.saturating_add_signed(*blocks),
                sessions: totals.sessions.saturating_add_signed(*sessions),
            };
            txn.put((), &totals);
        }
        Fix::Quota {
            directory,
            inodes,
            bytes,
            uncounted,
        } => recount(txn, *directory, [*inodes, *bytes, *uncounted])?,
        Fix::Wants(block, wants) => {
            if let Some(mut row) = txn.row::<BlockRow>(*block)?
                && row.want(*wants)
            {
                txn.put(*block, &row);
            }
        }
        Fix::Entry { .. }
        | Fix::Listing { .. }
        | Fix::Place(_)
        | Fix::Name { .. }
        | Fix::Directory(_)
        | Fix::Parent { .. }
        | Fix::Gone { .. }
        | Fix::Rules(_)
        | Fix::Open { .. }
        | Fix::Unsettled { .. }
        | Fix::Uncounted(_) => return fix_names(txn, now, fix),
    }
    Ok(())
}

/// Adjusts a quota's usage by deltas of inodes, bytes and uncounted directories.
fn recount(txn: &mut Txn<'_>, directory: InodeId, off: [i64; 3]) -> Result<(), FsError> {
    let Some(row) = txn.row::<QuotaRow>(directory)? else {
        return Ok(());
    };
    let [inodes, bytes, uncounted] = off;
    let counted = Counted {
        inodes: row.counted.inodes.saturating_add_signed(inodes),
        bytes: row.counted.bytes.saturating_add_signed(bytes),
        uncounted: row.counted.uncounted.saturating_add_signed(uncounted),
    };
    txn.put(directory, &QuotaRow { counted, ..row });
    Ok(())
}

/// Applies the fixes of names and of stray markers.
fn fix_names(txn: &mut Txn<'_>, now: Timestamp, fix: &Fix) -> Result<(), FsError> {
    match fix {
        Fix::Entry {
            parent,
            name,
            found,
        } => fix::entry(txn, now, (*parent, name), *found)?,
        Fix::Listing {
            parent,
            cookie,
            found,
            links,
        } => fix::listing(txn, now, (*parent, *cookie), found, *links)?,
        Fix::Place(made) => fix::make_place(txn, now, *made)?,
        Fix::Name { inode, links } => fix::give_name(txn, now, *inode, *links)?,
        Fix::Directory(directory) => fix::make_again(txn, now, *directory)?,
        Fix::Parent {
            directory,
            found,
            parent,
            name,
        } => fix::parent(txn, now, (*directory, *found), (*parent, name))?,
        Fix::Gone { inode, found } => {
            let row = txn.row::<InodeRow>(*inode)?;
            if let Some(row) = row.filter(|row| *row == **found && row.is_gone()) {
                drop_forgotten(txn, *inode, row)?;
            }
        }
        Fix::Rules(directory) => settle(txn, *directory)?,
        Fix::Open { session, inode } => drop_stray_handle(txn, *session, *inode)?,
        Fix::Unsettled { session, block } => {
            if !txn.has::<BlockRow>(*block)? {
                txn.delete::<WritingRow>((*session, *block));
            }
        }
        Fix::Uncounted(inode) => {
            if !txn.has::<InodeRow>(*inode)? {
                txn.delete::<UncountedRow>(*inode);
            }
        }
        _ => unreachable!("the caller handles all other fixes"),
    }
    Ok(())
}

/// Drops a handle whose session or inode is missing. If the inode becomes unreachable, the next
/// audit finds and deletes it.
fn drop_stray_handle(txn: &mut Txn<'_>, session: SessionId, inode: InodeId) -> Result<(), FsError> {
    let row = txn.row::<InodeRow>(inode)?;
    let held = txn.has::<SessionRow>(session)? && row.is_some();
    if held || !txn.has::<OpenRow>((session, inode))? {
        return Ok(());
    }
    txn.delete::<OpenRow>((session, inode));
    locks::release(txn, session, inode)?;
    if let Some(mut row) = row {
        row.opens = row.opens.saturating_sub(1);
        txn.put(inode, &row);
    }
    Ok(())
}

/// Writes the reverse row if the extent exists, and deletes it otherwise.
fn reverse(txn: &mut Txn<'_>, id: ExtentId, extent: &Extent) -> Result<(), FsError> {
    let there = txn.row::<ExtentRow>(id)?;
    let there = there.map(|row| row.at(extent.file_offset)) == Some(*extent);
    let reverse = id.reverse(extent.into(), None);
    match there {
        true => txn.put(reverse, &UseRow { len: extent.len }),
        false => txn.delete::<UseRow>(reverse),
    }
    Ok(())
}
