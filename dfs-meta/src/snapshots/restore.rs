//! Restores names from snapshots in bounded steps. New inodes share the old extents, so no data moves.

use super::{pins, sight};
use crate::{
    blocks::{
        extents::{self, Map},
        inline, space,
    },
    namespace::{directory, link, xattr},
    policy::{self, blocks::want},
    quota::{self, account::Growth},
    tables::{
        key::{Key, all},
        level::{self, Level},
        rows::{Body, ExtentRow, InlineRow, InodeRow, Running, UndoRow, VolumeRow, XattrRow},
        snapshot::{OldRow, SnapshotView},
        txn::{Rows, Txn},
        version::End,
    },
    volumes,
};
use dfs_proto::{
    attr::{AclKind, FileKind},
    error::FsError,
    extent::FileRange,
    id::InodeId,
    name::Name,
    service::{UndoRequest, UndoScope, User},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// A step ends after about this many extents and attributes.
const ROWS_MAX: usize = extents::AT_ONCE_MAX as usize;

/// One name to restore.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restore {
    /// The directory.
    pub parent: InodeId,
    /// The directory's mtime afterwards; `None` means the present time.
    pub parent_mtime: Option<Timestamp>,
    /// The name.
    pub name: Name,
    /// The inode to name.
    pub inode: InodeId,
    /// The original of a new inode; `None` for a hard link to an existing one.
    pub source: Option<Source>,
}

/// An inode in a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Source {
    /// The inode.
    pub inode: InodeId,
    /// The snapshot.
    pub snapshot: u32,
}

/// The name of a large file until it is whole.
pub fn partial_name(inode: InodeId) -> Name {
    Name::new(format!(".dfs-undo-{inode}").as_bytes()).expect("it is short and has no slash")
}

/// Restores a prefix of `names`, and records the progress in `undo`.
pub(super) fn step(
    txn: &mut Txn<'_>,
    now: Timestamp,
    Running { undo, job, partial }: &mut Running,
    names: &[Restore],
) -> Result<(), FsError> {
    let user = job.as_ref().and_then(|job| job.asker.limited());
    let mut rows = 0;
    for one in names {
        let is_begun = undo.resume.is_some();
        if one
            .source
            .is_some_and(|source| matches!(original(txn, source), Ok(None)))
        {
            // The content has given way to present files since the plan was made.
            remove_own(txn, now, one.parent, &partial_name(one.inode), one.inode)?;
            undo.resume = None;
            undo.report.lost += 1;
        } else if is_begun || name(txn, now, (&undo.request, user), one, &mut rows)? {
            finish(txn, now, undo, one, &mut rows)?;
        } else {
            undo.report.skipped += 1;
        }
        *partial = undo.resume.map(|_| (one.parent, one.inode));
        undo.report.done += u64::from(partial.is_none());
        if partial.is_some() || rows >= ROWS_MAX {
            break;
        }
    }
    if job.is_some() {
        // The tree may have changed since its names were counted.
        undo.report.names = undo.report.names.max(undo.report.done + 1);
    }
    Ok(())
}

/// Removes the half restored file, if there is one.
pub(super) fn drop_partial(
    txn: &mut Txn<'_>,
    now: Timestamp,
    running: &mut Running,
) -> Result<(), FsError> {
    running.undo.resume = None;
    if let Some((parent, inode)) = running.partial.take() {
        remove_own(txn, now, parent, &partial_name(inode), inode)?;
    }
    Ok(())
}

fn has_name(txn: &Txn<'_>, parent: InodeId, name: &Name, inode: InodeId) -> Result<bool, FsError> {
    Ok(directory::entry(txn, parent, name)?.is_some_and(|entry| entry.inode == inode))
}

fn remove_own(
    txn: &mut Txn<'_>,
    now: Timestamp,
    parent: InodeId,
    name: &Name,
    inode: InodeId,
) -> Result<(), FsError> {
    if has_name(txn, parent, name, inode)? {
        link::unlink(txn, now, parent, name)?;
    }
    Ok(())
}

/// Gives a restored file another name in its directory, and changes no time.
fn rename(txn: &mut Txn<'_>, parent: InodeId, from: &Name, to: &Name) -> Result<(), FsError> {
    let mut above = directory::directory(txn, parent)?;
    let (entry, row) = directory::named(txn, parent, from)?;
    directory::remove(txn, parent, &mut above, from, entry.cookie, &End::Renamed);
    directory::add(txn, parent, &mut above, to, entry.inode, row.kind)?;
    above.data_version += 1;
    txn.put(parent, &above);
    Ok(())
}

/// Gives a whole clone its name, or records why that is impossible.
pub(super) fn name_clone(
    txn: &mut Txn<'_>,
    now: Timestamp,
    undo: &mut UndoRow,
) -> Result<(), FsError> {
    let request = &undo.request;
    let clone = pins::row(txn)?.clone_of(request.token);
    let (parent, Some((clone, hidden))) = (
        request.subject.directory,
        clone.zip(request.new_name.as_ref()),
    ) else {
        return Ok(());
    };
    if directory::entry(txn, parent, hidden)?.is_none() {
        undo.report.failure =
            Some("the unfinished copy was removed, or its source has left the snapshot".to_owned());
    } else if directory::entry(txn, parent, &clone.name)?.is_some() {
        undo.report.failure = Some("another file has taken the name meanwhile".to_owned());
    } else {
        rename(txn, parent, hidden, &clone.name)?;
        let mut above = directory::directory(txn, parent)?;
        above.modify(txn.moment(now));
        txn.put(parent, &above);
    }
    Ok(())
}

/// Only an administrator's undo of removals may exceed a quota. Copies could multiply without end.
fn growth(request: &UndoRequest) -> Growth {
    match (request.scope, request.user) {
        (UndoScope::Latest | UndoScope::Since(_) | UndoScope::Removed(..), None) => Growth::Counted,
        (UndoScope::At(_), _) | (_, Some(_)) => Growth::Limited,
    }
}

fn original(
    txn: &Txn<'_>,
    Source { inode, snapshot }: Source,
) -> Result<Option<InodeRow>, FsError> {
    Ok(SnapshotView {
        read: txn,
        snapshot,
    }
    .row(inode)?)
}

fn required(txn: &Txn<'_>, source: Source) -> Result<InodeRow, FsError> {
    let lacks = || FsError::Contradictory(format!("{source:?} is not in the tables"));
    original(txn, source)?.ok_or_else(lacks)
}

/// Gives an inode to the user if it is a copy, or if the user could not remove it otherwise.
fn adopt(
    txn: &mut Txn<'_>,
    (request, user): (&UndoRequest, &User),
    (one, above): (&Restore, &InodeRow),
    row: &mut InodeRow,
) -> Result<(), FsError> {
    let is_removable = sight::may_change(txn, user, (one.parent, above), Some(row.uid))?
        && (!row.is_directory() || sight::may_change(txn, user, (one.inode, row), None)?);
    if row.uid != user.uid && (!is_removable || matches!(request.scope, UndoScope::At(_))) {
        row.uid = user.uid;
        if !user.is_in(row.gid) {
            // An ACL must agree with the mode, so the inode loses it and becomes private.
            if std::mem::take(&mut row.acls.access) {
                txn.delete::<XattrRow>((one.inode, AclKind::Access.name()));
                (row.xattrs, row.mode) = (row.xattrs - 1, row.mode & !0o077);
            }
            // The new group gets no more than other users.
            (row.gid, row.mode) = (user.gid, row.mode & (!0o070 | row.mode << 3));
        }
    }
    Ok(())
}

/// Whether an undo of a larger tree has reached a volume with an owner. Old logs would damage its database.
fn enters_owned_volume(
    txn: &Txn<'_>,
    request: &UndoRequest,
    parent: &InodeRow,
) -> Result<bool, FsError> {
    for (volume, row) in volumes::rows::above(txn, parent.quota)? {
        let subject = txn.row::<InodeRow>(request.subject.directory)?;
        let subject = subject.and_then(|subject| subject.quota);
        if row.is_held && !quota::account::is_within(txn, subject, volume)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Makes a restored directory a volume without an owner, if its `source` was one.
fn restore_volume(
    txn: &mut Txn<'_>,
    source: InodeId,
    (inode, row): (InodeId, &mut InodeRow),
) -> Result<(), FsError> {
    let Some(VolumeRow { is_shared, .. }) = txn.row(source)? else {
        return Ok(());
    };
    if row.quota != Some(inode) {
        quota::set::mark(txn, (inode, row))?;
    }
    let new = volumes::rows::new(txn)?;
    txn.put(inode, &VolumeRow { is_shared, ..new });
    Ok(())
}

/// Adds the name, and a new inode without extents. Returns `false` if a concurrent change prevents it.
fn name(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (request, user): (&UndoRequest, Option<&User>),
    one: &Restore,
    rows: &mut usize,
) -> Result<bool, FsError> {
    let linked = |inode| Ok::<_, FsError>(txn.row::<InodeRow>(inode)?.filter(|row| row.links > 0));
    let Some(mut above) = linked(one.parent)? else {
        return Ok(false);
    };
    if directory::entry(txn, one.parent, &one.name)?.is_some()
        || enters_owned_volume(txn, request, &above)?
    {
        return Ok(false);
    }
    let row = match (one.source, linked(one.inode)?) {
        (Some(source), None) => {
            let mut row = copy(txn, (one, source), &above, request, rows)?;
            if let Some(user) = user {
                adopt(txn, (request, user), (one, &above), &mut row)?;
            }
            row
        }
        // A hard link cannot cross a quota's border.
        (None, Some(mut row)) if row.quota == above.quota => {
            directory::link_one(&mut row)?;
            row
        }
        _ => return Ok(false),
    };
    if row.is_directory() {
        directory::link_one(&mut above)?;
    }
    directory::add(txn, one.parent, &mut above, &one.name, one.inode, row.kind)?;
    above.modify(txn.moment(now));
    above.mtime = one.parent_mtime.unwrap_or(above.mtime);
    txn.put(one.parent, &above);
    let ctime = txn.moment(now).after(row.ctime);
    txn.put(one.inode, &InodeRow { ctime, ..row });
    Ok(true)
}

/// Copies the extended attributes of `source`. A clone gets only those that its user could read in the snapshot.
fn copy_xattrs(
    txn: &mut Txn<'_>,
    request: &UndoRequest,
    (source, xattrs): (InodeId, &[OldRow<XattrRow>]),
    (inode, row): (InodeId, &mut InodeRow),
) -> Result<(), FsError> {
    // The log has no groups of the user, so none counts.
    let (gid, groups) = (u32::MAX, Vec::new());
    let cloner = request.user.filter(|_| request.new_name.is_some());
    let cloner = cloner.map(|uid| User { uid, gid, groups });
    for xattr in xattrs {
        let Key::Xattr { name, .. } = xattr.key() else {
            continue;
        };
        if let Some(user) = &cloner
            && level::has(txn, Level::CLOSED_XATTRS)?
            && sight::withholds_xattr(txn, (user, true), (source, name), &xattr.row)?
        {
            continue;
        }
        txn.put((inode, name), &xattr.row);
        row.xattrs += 1;
    }
    Ok(())
}

/// Copies an inode's attributes and inline bytes, and counts it. The caller writes the row.
fn copy(
    txn: &mut Txn<'_>,
    (one, source): (&Restore, Source),
    above: &InodeRow,
    request: &UndoRequest,
    rows: &mut usize,
) -> Result<InodeRow, FsError> {
    let old = required(txn, source)?;
    let mut row = InodeRow {
        links: 1 + u32::from(old.is_directory()),
        parent: if old.is_directory() {
            one.parent
        } else {
            InodeId(0)
        },
        size: if old.is_directory() || old.body == Body::Extents {
            0
        } else {
            old.size
        },
        rdev: old.rdev,
        atime: old.atime,
        mtime: old.mtime,
        btime: old.btime,
        acls: old.acls,
        quota: above.quota,
        policy: above.policy,
        exclusion: above.exclusion.passed_on(),
        ..InodeRow::new(old.kind, old.mode, (old.uid, old.gid), old.ctime)
    };
    let past = SnapshotView {
        read: &*txn,
        snapshot: source.snapshot,
    };
    let bytes = match old.body {
        Body::Inline => past.row::<InlineRow>(source.inode)?,
        Body::Empty | Body::Extents => None,
    };
    let xattrs = match old.xattrs {
        0 => Vec::new(),
        _ => past.all::<XattrRow>(all::xattrs(source.inode))?,
    };
    copy_xattrs(txn, request, (source.inode, &xattrs), (one.inode, &mut row))?;
    *rows += xattrs.len();
    if let Some(InlineRow(bytes)) = bytes {
        inline::set(txn, one.inode, &mut row, bytes);
    }
    // Otherwise a user could bring back a privileged program that an administrator has replaced.
    if request.user.is_some() && row.kind == FileKind::File {
        crate::blocks::truncate::drop_privileges(txn, one.inode, &mut row, true)?;
    }
    quota::made(txn, row.quota, row.stored, growth(request))?;
    xattr::charge_new(txn, one.inode, &row, growth(request))?;
    if row.is_directory() {
        quota::defaults::restore(txn, (request, source.inode), (one.inode, &mut row))?;
        if request.new_name.is_none() {
            policy::set::restore(txn, source.inode, (one.inode, &mut row))?;
            restore_volume(txn, source.inode, (one.inode, &mut row))?;
        }
    }
    space::count(txn, |totals| {
        totals.inodes += 1;
        totals.stored += row.stored;
    })?;
    Ok(row)
}

/// Adds the next extents of a restored name, and counts it once it is complete. Between two steps a file
/// has its [`partial_name`], so its real name never shows less than the whole.
fn finish(
    txn: &mut Txn<'_>,
    now: Timestamp,
    undo: &mut UndoRow,
    one: &Restore,
    rows: &mut usize,
) -> Result<(), FsError> {
    let (after, report) = (undo.resume.take(), &mut undo.report);
    let Some(source) = one.source else {
        report.files += 1;
        return Ok(());
    };
    let old = required(txn, source)?;
    if old.body == Body::Extents {
        let partial = partial_name(one.inode);
        let is_partial = after.is_some() && has_name(txn, one.parent, &partial, one.inode)?;
        let name = if is_partial { &partial } else { &one.name };
        let is_named = has_name(txn, one.parent, name, one.inode)?;
        let row = txn.row::<InodeRow>(one.inode)?;
        // A program may have written, moved or removed the file between two steps.
        let Some(mut row) =
            row.filter(|row| is_named && row.mtime == old.mtime && row.truncations == 0)
        else {
            report.skipped += 1;
            return Ok(());
        };
        let stored = row.stored;
        undo.resume = share(txn, (source, &old), (one.inode, &mut row), after, rows)?;
        extents::recount_as(txn, stored, &row, growth(&undo.request))?;
        let is_whole = undo.resume.is_none() && row.stored == old.stored;
        row.size = if is_whole { old.size } else { row.size };
        txn.put(one.inode, &row);
        let wanted = if undo.resume.is_some() {
            &partial
        } else {
            &one.name
        };
        let is_taken = wanted != name && directory::entry(txn, one.parent, wanted)?.is_some();
        if is_taken || undo.resume.is_none() && !is_whole {
            *(if is_taken {
                &mut report.skipped
            } else {
                &mut report.lost
            }) += 1;
            undo.resume = None;
            return remove_own(txn, now, one.parent, name, one.inode);
        }
        if wanted != name {
            rename(txn, one.parent, name, wanted)?;
        }
        if undo.resume.is_some() {
            return Ok(());
        }
    }
    match old.is_directory() {
        true => report.directories += 1,
        false => {
            (report.files, report.bytes) =
                (report.files + 1, report.bytes.saturating_add(old.stored))
        }
    }
    Ok(())
}

/// Appends one page of the source's extents, without counting them. Returns the offset after which more may follow.
fn share(
    txn: &mut Txn<'_>,
    (source, old): (Source, &InodeRow),
    (inode, row): (InodeId, &mut InodeRow),
    after: Option<u64>,
    rows: &mut usize,
) -> Result<Option<u64>, FsError> {
    let offset_of = |key| match key {
        Key::Extent { offset, .. } => offset,
        _ => unreachable!("the range is of extents"),
    };
    let past = SnapshotView {
        read: &*txn,
        snapshot: source.snapshot,
    };
    let after = after.map(|offset| Map::of(source.inode, old).key(offset).bytes());
    let prefix = all::extents(source.inode, old.generation);
    let (page, next) = past.page::<ExtentRow>(prefix, after, ROWS_MAX)?;
    *rows += page.len();
    // Compaction may have split an extent that an earlier step has added.
    let missing = FileRange {
        start: row.size,
        end: u64::MAX,
    };
    let shared = page
        .iter()
        .filter_map(|one| one.row.at(offset_of(one.key())).clip(missing));
    let shared: Vec<_> = shared.collect();
    for extent in &shared {
        extents::insert(txn, inode, row, *extent)?;
        (row.body, row.size) = (Body::Extents, extent.range().end);
    }
    for block in extents::blocks_of(&shared) {
        want(txn, block, row.policy)?;
    }
    row.unsynced = extents::unsynced(txn, &crate::blocks::commit::ends_of(&shared, &row.unsynced))?;
    row.data_version += 1;
    Ok(next.as_deref().map(Key::parse).transpose()?.map(offset_of))
}
