//! Stores late changes as whole files in a new folder that only their writer may enter (W9).
//!
//! A copy shares the extents of the content that the writer saw. Quotas count it, and never refuse it.

use super::{check, plan::numbered};
use crate::{
    blocks::{commit, extents, inline},
    command::{Delivery, Item},
    namespace::{directory, make, open, setattr},
    policy::blocks::want,
    quota::account::Growth,
    tables::{
        damage::Damage,
        key::{Key, all},
        past::Past,
        rows::{Body, ExtentRow, InlineRow, InodeRow, LateRow},
        txn::{Rows, Txn},
    },
};
use bytes::Bytes;
use dfs_proto::{
    attr::{FileKind, SetAttr, SetTime},
    change::{Caller, CommitBytes, FileCommit, Make},
    error::FsError,
    extent::{Extent, INLINE_BYTES_MAX},
    id::{InodeId, SessionId},
    name::Name,
    session::late::{Late, PARTIAL_SUFFIX, SetAside, Stamp},
    time::Timestamp,
};

/// The extents that one delivery copies. All other commands wait meanwhile.
const EXTENTS_MAX: u32 = 262_144;
/// The folders that the alarm remembers.
const FOLDERS_MAX: usize = 1024;

/// The folders of conflicts that are not empty, with their descriptions.
pub fn unsettled(read: &impl Rows) -> Result<Vec<(InodeId, String)>, Damage> {
    let mut unsettled = Vec::new();
    for (inode, summary) in read.row::<LateRow>(())?.unwrap_or_default().folders {
        if read.row::<InodeRow>(inode)?.is_some_and(|row| row.size > 0) {
            unsettled.push((inode, summary));
        }
    }
    Ok(unsettled)
}

/// Makes a commit unconditional. The caller has checked the file by other means.
pub(super) fn rebase(commit: &mut FileCommit, row: &InodeRow) {
    commit.truncations = row.truncations;
    match &mut commit.bytes {
        CommitBytes::Inline { data_version, .. } => *data_version = row.data_version,
        CommitBytes::Extents { from_inline, .. } => *from_inline = Some(row.data_version),
    }
}

/// Whether a commit has a form that the file accepts.
fn fits(commit: &FileCommit, row: &InodeRow) -> bool {
    match &commit.bytes {
        CommitBytes::Inline { .. } => {
            row.body != Body::Extents && row.size <= u64::from(INLINE_BYTES_MAX)
        }
        CommitBytes::Extents { extents, .. } => {
            row.body != Body::Inline || commit::covers(extents, row.stored)
        }
    }
}

pub(super) fn store(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    delivery: &Delivery,
) -> Result<SetAside, FsError> {
    let (late, (first, last)) = (&delivery.late, delivery.numbers);
    let home = directory::growing(txn, late.home)?;
    let mut row = LateRow {
        folders: unsettled(txn)?,
        ..txn.row(())?.unwrap_or_default()
    };
    let ids = &mut delivery.ids.iter().cloned().flatten();
    let mut maker = Maker {
        txn,
        now,
        session,
        late,
        ids,
        owner: (home.uid, home.gid),
        extents_left: EXTENTS_MAX,
    };
    let mut folders = Vec::new();
    for folder in &delivery.folders {
        let top = match directory::entry(maker.txn, late.home, &delivery.top)? {
            Some(entry) => entry.inode,
            None => maker.make((late.home, &delivery.top), &Make::Directory, 0o755)?,
        };
        maker.owner = folder.owner;
        let inode = maker.make((top, &folder.name), &Make::Directory, 0o700)?;
        folder
            .items
            .iter()
            .try_for_each(|item| maker.item(inode, item))?;
        row.folders.push((inode, folder.summary.clone()));
        folders.push(inode);
    }
    row.folders
        .drain(..row.folders.len().saturating_sub(FOLDERS_MAX));
    txn.put((), &row);
    Ok(SetAside {
        first,
        last,
        folders,
    })
}

/// The content on which late bytes build.
struct Base {
    row: InodeRow,
    inline: Bytes,
    extents: Vec<Extent>,
}

struct Maker<'a, 'v> {
    txn: &'a mut Txn<'v>,
    now: Timestamp,
    session: SessionId,
    late: &'a Late,
    ids: &'a mut dyn Iterator<Item = u64>,
    owner: (u32, u32),
    extents_left: u32,
}

impl Maker<'_, '_> {
    fn make(
        &mut self,
        (parent, name): (InodeId, &Name),
        what: &Make,
        mode: u16,
    ) -> Result<InodeId, FsError> {
        let inode = self.ids.next().map(InodeId);
        let inode =
            inode.ok_or_else(|| FsError::Invalid("the leader granted too few ids".to_owned()))?;
        let (session, (uid, gid)) = (self.session, self.owner);
        let caller = Caller { uid, gid, umask: 0 };
        let request = make::Request {
            session,
            inode,
            parent,
            what,
            mode,
            caller,
            deferring: true,
        };
        make::make(self.txn, self.now, request, name)?;
        if !matches!(what, Make::Symlink(_)) {
            // A default access list must not lock the writer out.
            let set = SetAttr {
                mode: Some(mode),
                ..SetAttr::default()
            };
            setattr::setattr(self.txn, self.now, inode, &set)?;
        }
        open::close(self.txn, self.now, session, &[inode]).map(|()| inode)
    }

    /// Makes an inode under the first free variant of a name, or finds the directory there.
    fn place(
        &mut self,
        (parent, name): (InodeId, &Name),
        suffix: &str,
        what: &Make,
        mode: u16,
    ) -> Result<InodeId, FsError> {
        for name in numbered(name, suffix) {
            match directory::named(self.txn, parent, &name) {
                Err(FsError::NotFound) => return self.make((parent, &name), what, mode),
                Ok((entry, row)) if row.is_directory() && *what == Make::Directory => {
                    return Ok(entry.inode);
                }
                taken => _ = taken?,
            }
        }
        Err(FsError::Exists)
    }

    fn item(&mut self, mut parent: InodeId, item: &Item) -> Result<(), FsError> {
        let Some((name, above)) = item.path.split_last() else {
            return Ok(());
        };
        for name in above {
            parent = self.place((parent, name), "", &Make::Directory, 0o700)?;
        }
        let base = match &item.base {
            Some((stamp, reads)) => self.base(stamp, *reads)?,
            None => None,
        };
        let base = base.filter(|base| {
            item.commits
                .first()
                .is_none_or(|first| fits(first, &base.row))
        });
        let suffix = match item.base.is_some() && base.is_none() {
            true if item.commits.is_empty() => return Ok(()),
            true => PARTIAL_SUFFIX,
            false => "",
        };
        let mut inode = self.place((parent, name), suffix, &item.what, item.mode)?;
        // Without its access list, the mode would give the list's mask to the group.
        let has_acl = item.base.is_some() && base.as_ref().is_none_or(|base| base.row.acls.access);
        if let Some(base) = base {
            self.fill(inode, base)?;
        }
        for commit in &item.commits {
            if !fits(commit, &commit::row_of(self.txn, inode)?) {
                inode = self.place((parent, name), PARTIAL_SUFFIX, &item.what, item.mode)?;
            }
            let mut commit = FileCommit {
                inode,
                ..commit.clone()
            };
            rebase(&mut commit, &commit::row_of(self.txn, inode)?);
            commit::commit(
                self.txn,
                self.now,
                self.session,
                &[commit],
                &[],
                Growth::Counted,
            )?;
        }
        let set = SetAttr {
            mtime: Some(SetTime::At(item.mtime)),
            uid: Some(item.owner.0),
            gid: Some(item.owner.1),
            mode: has_acl.then_some(item.mode & 0o700),
            ..SetAttr::default()
        };
        setattr::setattr(self.txn, self.now, inode, &set).map(drop)
    }

    /// Finds the content of a stamp in the present or in a snapshot, if the client may read it.
    fn base(&mut self, stamp: &Stamp, reads: bool) -> Result<Option<Base>, FsError> {
        let (read, inode) = (&*self.txn, stamp.inode);
        for snapshot in check::states(read)? {
            let past = Past { read, snapshot };
            let Some(row) = past.row::<InodeRow>(inode)?.filter(|row| !row.is_gone()) else {
                continue;
            };
            let attr = row.attr(inode);
            let is_squashed = self.late.squash && attr.rights_without_root() & 0o4 == 0;
            if row.kind != FileKind::File
                || is_squashed
                || !check::is_visible(read, self.late, &row)?
            {
                return Ok(None);
            }
            if !stamp.has_content(&attr)
                || !reads && row.stored > 0
                || row.extents > self.extents_left
            {
                continue;
            }
            let inline = past
                .row::<InlineRow>(inode)?
                .map(|row| row.0)
                .unwrap_or_default();
            let rows = past.all::<ExtentRow>(all::extents(inode, row.generation))?;
            let extents: Vec<Extent> = rows
                .iter()
                .filter_map(|one| match one.key() {
                    Key::Extent { offset, .. } => Some(one.row.at(offset)),
                    _ => None,
                })
                .collect();
            self.extents_left -= row.extents;
            let stored: u64 = extents.iter().map(|extent| u64::from(extent.len)).sum();
            if stored + inline.len() as u64 == row.stored {
                return Ok(Some(Base {
                    row,
                    inline,
                    extents,
                }));
            }
        }
        Ok(None)
    }

    fn fill(&mut self, inode: InodeId, base: Base) -> Result<(), FsError> {
        let txn = &mut *self.txn;
        let mut row = commit::row_of(txn, inode)?;
        inline::set(txn, inode, &mut row, base.inline);
        for extent in &base.extents {
            extents::insert(txn, inode, &mut row, *extent)?;
            row.body = Body::Extents;
        }
        for block in extents::blocks_of(&base.extents) {
            want(txn, block, row.policy)?;
        }
        row.unsynced = extents::unsynced(txn, &commit::ends_of(&base.extents, &[]))?;
        // Clients take a small file at version 1 for an inline one.
        (row.size, row.data_version) = (base.row.size, 2);
        extents::recount_as(txn, 0, &row, Growth::Counted)?;
        txn.put(inode, &row);
        Ok(())
    }
}
