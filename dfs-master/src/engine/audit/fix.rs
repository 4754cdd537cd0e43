//! Putting right what an audit found. Each mend says what it was found for, and does nothing where that
//! is not so any more: the next audit looks again.

use crate::{
    blocks::collect_garbage::{drop_forgotten, note_anew},
    locks::held,
    namespace::restore::{
        self,
        lost::{self, Place},
    },
    policy::set::settle,
    tables::{
        rows::{
            BlockRow, Counted, DirentRow, ExtentId, ExtentRow, InodeRow, ListingRow, OpenRow,
            QuotaRow, SessionRow, TotalsRow, UncountedRow, UseId, UseRow, Wants, WritingRow,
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

/// How one thing is put right. New variants go at the end: the log counts them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fix {
    /// Counts of an inode, unless anything of it has changed.
    Inode {
        /// Which.
        inode: InodeId,
        /// As it was found.
        found: Box<InodeRow>,
        /// As it should be.
        right: Box<InodeRow>,
    },
    /// The reverse of an extent, which is there or is not.
    Use {
        /// Whose extent.
        inode: InodeId,
        /// Of which generation.
        generation: u32,
        /// The extent, or what the reverse says that there is.
        extent: Extent,
    },
    /// A block is noted as what it is: unsettled, unused, worn.
    Block(BlockId),
    /// The totals are off by so much. All changes of them go by differences, so that this holds
    /// whatever has changed since.
    Totals {
        /// Inodes too few.
        inodes: i64,
        /// Stored bytes too few.
        stored: i64,
        /// Blocks too few.
        blocks: i64,
        /// Sessions too few.
        sessions: i64,
    },
    /// The count of a quota is off by so much; as with the totals.
    Quota {
        /// Whose quota.
        directory: InodeId,
        /// Inodes too few.
        inodes: i64,
        /// Bytes too few.
        bytes: i64,
        /// Directories still to be counted too few.
        uncounted: i64,
    },
    /// Files with bytes in a block want so many copies.
    Wants(BlockId, Wants),
    /// An entry is listed as what it is, or goes if it names what is not there.
    Entry {
        /// In which directory.
        parent: InodeId,
        /// Under which name.
        name: Name,
        /// As it was found.
        found: DirentRow,
    },
    /// A listing has its entry, or goes; its directory does not give its cookie to another.
    Listing {
        /// Of which directory.
        parent: InodeId,
        /// Where in it.
        cookie: u64,
        /// As it was found.
        found: ListingRow,
        /// The entry is put back, if what it names says that it has so many links.
        links: Option<u32>,
    },
    /// There is a directory for what is lost, with this id if it has to be made.
    Place(InodeId),
    /// An inode without a name gets one there, if it says that it has so many links.
    Name {
        /// Which.
        inode: InodeId,
        /// As it was found.
        links: u32,
    },
    /// A directory of which only entries are left is made again.
    Directory(InodeId),
    /// A directory is in the one that has its only name.
    Parent {
        /// Which.
        directory: InodeId,
        /// Where it says that it is.
        found: InodeId,
        /// Where it is.
        parent: InodeId,
        /// Under which name.
        name: Name,
    },
    /// An inode that nobody can reach goes, unless anything of it has changed.
    Gone {
        /// Which.
        inode: InodeId,
        /// As it was found.
        found: Box<InodeRow>,
    },
    /// A directory is counted where it should be, and under its policy.
    Rules(InodeId),
    /// A handle of a session, or on an inode, that is not there.
    Open {
        /// Whose.
        session: SessionId,
        /// On what.
        inode: InodeId,
    },
    /// The note that a block is unsettled which is not there.
    Unsettled {
        /// Whose block.
        session: SessionId,
        /// Which.
        block: BlockId,
    },
    /// The note that something of an inode is to be counted which is not there.
    Uncounted(InodeId),
}

impl Fix {
    /// An inode as it should be, unless anything of it has changed since it was found.
    pub(super) fn inode(inode: InodeId, found: InodeRow, right: InodeRow) -> Fix {
        Fix::Inode {
            inode,
            found: Box::new(found),
            right: Box::new(right),
        }
    }

    /// The inodes that it may change and someone may keep, each with the name in it that may change.
    pub fn touches(&self, read: &impl Rows) -> Result<Vec<(InodeId, Option<Name>)>, FsError> {
        Ok(match self {
            Fix::Inode { inode, .. } => vec![(*inode, None)],
            Fix::Entry { parent, name, .. } => vec![(*parent, Some(name.clone()))],
            Fix::Listing { parent, found, .. } => {
                vec![(*parent, Some(found.name.clone())), (found.inode, None)]
            }
            Fix::Place(_) => match lost::place(read)? {
                Place::Free(name) => vec![(InodeId::ROOT, Some(name))],
                Place::There(..) | Place::Nowhere => Vec::new(),
            },
            Fix::Name { inode, .. } => {
                let mut touched = vec![(*inode, None)];
                if let Place::There(place, _) = lost::place(read)? {
                    touched.push((place, lost::name(read, place, *inode)?));
                }
                touched
            }
            Fix::Rules(directory) | Fix::Parent { directory, .. } => vec![(*directory, None)],
            Fix::Use { .. }
            | Fix::Block(_)
            | Fix::Totals { .. }
            | Fix::Quota { .. }
            | Fix::Wants(..)
            // Nobody can have been told of these.
            | Fix::Directory(_)
            | Fix::Gone { .. }
            | Fix::Open { .. }
            | Fix::Unsettled { .. }
            | Fix::Uncounted(_) => Vec::new(),
        })
    }
}

/// Mends with what a leader adds to them: an id for the directory in which some give names.
pub fn with_place(mut fixes: Vec<Fix>, id: impl FnOnce() -> InodeId) -> Vec<Fix> {
    if fixes.iter().any(|fix| matches!(fix, Fix::Name { .. })) {
        fixes.insert(0, Fix::Place(id()));
    }
    fixes
}

/// By how much `found` is too small.
pub(super) fn off(found: u64, right: u64) -> i64 {
    right.wrapping_sub(found).cast_signed()
}

/// Puts one thing right.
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

/// The count of a quota is off by so many inodes, bytes and directories still to be counted.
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

/// Names, and notes of what is not there.
fn fix_names(txn: &mut Txn<'_>, now: Timestamp, fix: &Fix) -> Result<(), FsError> {
    match fix {
        Fix::Entry {
            parent,
            name,
            found,
        } => restore::entry(txn, now, (*parent, name), *found)?,
        Fix::Listing {
            parent,
            cookie,
            found,
            links,
        } => restore::listing(txn, now, (*parent, *cookie), found, *links)?,
        Fix::Place(made) => lost::make_place(txn, now, *made)?,
        Fix::Name { inode, links } => lost::give_name(txn, now, *inode, *links)?,
        Fix::Directory(directory) => lost::make_again(txn, now, *directory)?,
        Fix::Parent {
            directory,
            found,
            parent,
            name,
        } => restore::parent(txn, now, (*directory, *found), (*parent, name))?,
        Fix::Gone { inode, found } => {
            let row = txn.row::<InodeRow>(*inode)?;
            if let Some(row) = row.filter(|row| *row == **found && row.is_gone()) {
                drop_forgotten(txn, *inode, row)?;
            }
        }
        Fix::Rules(directory) => settle(txn, *directory)?,
        Fix::Open { session, inode } => let_go(txn, *session, *inode)?,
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
        _ => unreachable!("the caller has carried out all others"),
    }
    Ok(())
}

/// Lets go of a handle that nobody has, or on nothing. What has no name and is not open any more then
/// goes when the next audit has seen that it is so.
fn let_go(txn: &mut Txn<'_>, session: SessionId, inode: InodeId) -> Result<(), FsError> {
    let row = txn.row::<InodeRow>(inode)?;
    let held = txn.has::<SessionRow>(session)? && row.is_some();
    if held || !txn.has::<OpenRow>((session, inode))? {
        return Ok(());
    }
    txn.delete::<OpenRow>((session, inode));
    held::release(txn, session, inode)?;
    if let Some(mut row) = row {
        row.opens = row.opens.saturating_sub(1);
        txn.put(inode, &row);
    }
    Ok(())
}

/// Puts the reverse of an extent where it is to be: beside the extent, or nowhere.
fn reverse(txn: &mut Txn<'_>, id: ExtentId, extent: &Extent) -> Result<(), FsError> {
    let there = txn.row::<ExtentRow>(id)?;
    let there = there.map(|row| row.at(extent.file_offset)) == Some(*extent);
    let reverse = UseId {
        block: extent.block,
        block_offset: extent.block_offset,
        extent: id,
    };
    match there {
        true => txn.put(reverse, &UseRow { len: extent.len }),
        false => txn.delete::<UseRow>(reverse),
    }
    Ok(())
}
