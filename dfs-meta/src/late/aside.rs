//! Stores late changes as whole files in a new folder that only their writer may enter (W9).
//!
//! A copy shares the extents of the content that the writer saw. Quotas count it, and never refuse it.

use super::{base, plan::numbered};
use crate::{
    blocks::{commit, extents, inline, truncate::CAPABILITY},
    command::{Delivery, Item},
    namespace::{directory, make, open, setattr, xattr},
    policy::inherit::inherit,
    quota::account::{Growth, Shift},
    tables::{
        damage::Damage,
        key::{Key, all},
        level::{self, Level},
        rows::{Body, ExtentRow, InlineRow, InodeRow, LateRow, XattrRow},
        snapshot::SnapshotView,
        txn::{Rows, Txn},
    },
};
use bytes::Bytes;
use dfs_proto::{
    attr::{AclKind, SetAttr, SetTime},
    change::{Caller, CommitBytes, FileCommit, Make},
    error::FsError,
    extent::{Extent, INLINE_BYTES_MAX},
    id::{InodeId, SessionId},
    name::Name,
    session::late::{Late, PARTIAL_SUFFIX, SetAside, Stamp},
    time::Timestamp,
};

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
    let (drafts, extents_left) = match txn.is_bounded()? {
        true => (base::drafts(delivery), extents::AT_ONCE_MAX),
        false => (Vec::new(), base::EXTENTS_MAX),
    };
    let mut drafts = drafts.into_iter();
    let mut maker = Maker {
        txn,
        now,
        session,
        late,
        ids,
        owner: (home.uid, home.gid),
        extents_left,
        vacated: None,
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
            .try_for_each(|item| maker.item(inode, item, drafts.next()))?;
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
    xattrs: Vec<(Vec<u8>, Bytes)>,
    /// The draft that has the extents instead.
    draft: Option<(InodeId, InodeRow)>,
}

struct Maker<'a, 'v> {
    txn: &'a mut Txn<'v>,
    now: Timestamp,
    session: SessionId,
    late: &'a Late,
    ids: &'a mut dyn Iterator<Item = u64>,
    owner: (u32, u32),
    extents_left: u32,
    /// The id of a draft, which the next new inode takes.
    vacated: Option<InodeId>,
}

impl Maker<'_, '_> {
    fn make(
        &mut self,
        (parent, name): (InodeId, &Name),
        what: &Make,
        mode: u16,
    ) -> Result<InodeId, FsError> {
        let inode = self.vacated.take().or_else(|| self.ids.next().map(InodeId));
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
        if parent == self.late.home {
            crate::quota::defaults::exempt(self.txn, parent, inode)?;
        }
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

    fn item(
        &mut self,
        mut parent: InodeId,
        item: &Item,
        draft: Option<InodeId>,
    ) -> Result<(), FsError> {
        let Some((name, above)) = item.path.split_last() else {
            return Ok(());
        };
        for name in above {
            parent = self.place((parent, name), "", &Make::Directory, 0o700)?;
        }
        let base = match &item.base {
            Some(stamp) => self.base(stamp, draft)?,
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
        if let Some(draft) = base.as_ref().and_then(|base| base.draft.as_ref()) {
            base::vacate(self.txn, self.session, draft)?;
            self.vacated = Some(draft.0);
        }
        let mut inode = self.place((parent, name), suffix, &item.what, item.mode)?;
        // Without its access list, the mode would give the list's mask to the group.
        let has_acl = item.base.is_some() && base.as_ref().is_none_or(|base| base.row.acls.access);
        if let Some(base) = base {
            self.fill((parent, inode), base)?;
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
    fn base(
        &mut self,
        stamp: &(Stamp, bool),
        draft: Option<InodeId>,
    ) -> Result<Option<Base>, FsError> {
        let (read, inode) = (&*self.txn, stamp.0.inode);
        let copy = draft.map(|id| read.row::<InodeRow>(id)).transpose()?;
        let draft = draft.zip(copy.flatten());
        for state in base::states(read, self.late, stamp)? {
            let (snapshot, row) = state?;
            let past = SnapshotView { read, snapshot };
            let xattrs = xattrs(&past, inode, &row)?;
            if draft
                .as_ref()
                .is_some_and(|(_, draft)| base::is_copy(draft, &row))
            {
                let (inline, extents) = Default::default();
                return Ok(Some(Base {
                    row,
                    inline,
                    extents,
                    xattrs,
                    draft,
                }));
            }
            if row.extents > self.extents_left {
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
                    xattrs,
                    draft: None,
                }));
            }
        }
        Ok(None)
    }

    fn fill(&mut self, (parent, inode): (InodeId, InodeId), base: Base) -> Result<(), FsError> {
        let txn = &mut *self.txn;
        let mut row = commit::row_of(txn, inode)?;
        inline::set(txn, inode, &mut row, base.inline);
        base::append(txn, (inode, &mut row), &base.extents)?;
        if let Some((_, draft)) = base.draft {
            (row.body, row.extents, row.stored) = (draft.body, draft.extents, draft.stored);
            (row.unsynced, row.policy) = (draft.unsynced, draft.policy);
            let (above, mut shift) = (directory::directory(txn, parent)?, Shift::default());
            inherit(txn, &mut shift, (inode, &mut row), &above)?;
            shift.book(txn, Growth::Counted)?;
        }
        // Clients take a small file at version 1 for an inline one.
        (row.size, row.data_version) = (base.row.size, 2);
        extents::recount_as(txn, 0, &row, Growth::Counted)?;
        for (name, value) in &base.xattrs {
            xattr::put(txn, inode, &mut row, name, value, false)?;
        }
        txn.put(inode, &row);
        match base.xattrs.is_empty() {
            true => Ok(()),
            false => xattr::charge_new(txn, inode, &row, Growth::Counted),
        }
    }
}

/// The extended attributes that the copy of a file receives. The copy may have another owner, so
/// neither an access list nor a capability applies to it.
fn xattrs<R: Rows>(
    past: &SnapshotView<'_, R>,
    inode: InodeId,
    row: &InodeRow,
) -> Result<Vec<(Vec<u8>, Bytes)>, Damage> {
    if row.xattrs == 0 || !level::has(past.read, Level::CONFLICT_XATTRS)? {
        return Ok(Vec::new());
    }
    let rows = past.all::<XattrRow>(all::xattrs(inode))?;
    let copied = rows.iter().filter_map(|one| match one.key() {
        Key::Xattr { name, .. } if name != AclKind::Access.name() && name != CAPABILITY => {
            Some((name.to_vec(), one.row.0.clone()))
        }
        _ => None,
    });
    Ok(copied.collect())
}
