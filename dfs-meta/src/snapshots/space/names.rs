//! Finds the present or former paths of files with old contents, for display.
//!
//! Until the index of changes is complete, these searches scan directory entries.

use super::{
    census::Census,
    survey::{Survey, last_row},
};
use crate::{
    snapshots::index,
    tables::{
        damage::Damage,
        key::{Key, KeyBytes, all},
        row,
        rows::{DirentRow, InodeRow},
        snapshot::versions,
        txn::{Direction, Rows},
    },
};
use bytes::Bytes;
use dfs_proto::{
    id::InodeId,
    service::{CauseSpace, DirectorySpace},
};
use std::{cmp::Reverse, collections::BTreeMap, ops::ControlFlow};

/// The largest files that a listing assigns to directories. They take about 50 MB of memory.
const FILES_MAX: usize = 1_000_000;
/// The directories that a listing names.
const DIRECTORIES_MAX: usize = 50;
/// A longer path is not shown. Former parents can also form a cycle.
const PATH_BYTES_MAX: usize = 4096;

/// Calls `each` with the directory, name and inode of present, then former entries under `prefix`,
/// until it breaks. Visits at most `limit` of each kind.
fn entries(
    read: &impl Rows,
    (prefix, limit): (KeyBytes, usize),
    mut each: impl FnMut(InodeId, &[u8], InodeId) -> ControlFlow<()>,
) -> Result<(), Damage> {
    let mut flow = ControlFlow::Continue(());
    let mut visit = |left: &mut usize, key: &[u8], value: &[u8]| {
        let Key::Dirent { parent, name } = Key::parse(key)? else {
            unreachable!("the range is of entries")
        };
        if flow.is_break() || *left == 0 {
            return Ok(ControlFlow::Break(()));
        }
        *left -= 1;
        flow = each(parent, name, row::decode::<DirentRow>(key, value)?.inode);
        Ok(flow)
    };
    let (mut present, mut former) = (limit, limit);
    read.visit(&prefix.prefix(), Direction::Up, &mut |key, value| {
        visit(&mut present, key, value)
    })?;
    versions(read, &prefix.versions().prefix(), |of, _, version| {
        visit(&mut former, of, version.row)
    })
}

/// A present or former directory and name of an inode.
fn entry_of(
    read: &impl Rows,
    wanted: InodeId,
    limit: usize,
) -> Result<Option<(InodeId, Vec<u8>)>, Damage> {
    if index::is_complete(read)? {
        let found = index::any_name_of(read, wanted)?;
        return Ok(found.map(|(parent, name)| (parent, name.as_bytes().to_vec())));
    }
    let directory = last_row(read, wanted)?.filter(InodeRow::is_directory);
    let prefix = directory.map_or(all::dirents(), |row| all::entries(row.parent));
    let mut found = None;
    entries(read, (prefix, limit), |parent, name, inode| {
        if inode != wanted {
            return ControlFlow::Continue(());
        }
        found = Some((parent, name.to_vec()));
        ControlFlow::Break(())
    })?;
    Ok(found)
}

/// A present or former path of an inode. Each scan for a name gives up after `limit` entries.
pub fn path_of(read: &impl Rows, inode: InodeId, limit: usize) -> Result<Option<Bytes>, Damage> {
    let (mut path, mut at) = (Vec::new(), inode);
    while at != InodeId::ROOT {
        let found = entry_of(read, at, limit)?;
        let found = found.map(|(parent, name)| (parent, [b"/", &name[..], &path].concat()));
        match found.filter(|(_, path)| path.len() <= PATH_BYTES_MAX) {
            Some(longer) => (at, path) = longer,
            None => return Ok(None),
        }
    }
    Ok(Some(if path.is_empty() {
        "/".into()
    } else {
        path.into()
    }))
}

/// The directories with the most old contents, largest first, and a last line for the rest. Scans all
/// old extents.
pub fn by_directory(read: &impl Rows) -> Result<Vec<DirectorySpace>, Damage> {
    let mut survey = Survey::new(FILES_MAX, None);
    survey.step(read, usize::MAX)?;
    let files = survey.all.largest().into_iter();
    let mut files: BTreeMap<_, _> = files.map(|held| (held.file, held.bytes)).collect();
    let mut parents: BTreeMap<InodeId, u64> = BTreeMap::new();
    if index::is_complete(read)? {
        for (file, bytes) in std::mem::take(&mut files) {
            if let Some((parent, _)) = index::any_name_of(read, file)? {
                *parents.entry(parent).or_default() += bytes;
            }
        }
    }
    entries(read, (all::dirents(), usize::MAX), |parent, _, inode| {
        if let Some(bytes) = files.remove(&inode) {
            *parents.entry(parent).or_default() += bytes;
        }
        match files.is_empty() {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    })?;
    let mut tops: BTreeMap<InodeId, u64> = BTreeMap::new();
    for (parent, bytes) in parents {
        *tops.entry(top(read, parent)?).or_default() += bytes;
    }
    let mut tops = Vec::from_iter(tops);
    tops.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let (mut listed, mut bytes) = (Vec::new(), survey.all.bytes);
    for (directory, own) in tops.into_iter().take(DIRECTORIES_MAX) {
        if let Some(path) = path_of(read, directory, usize::MAX)? {
            bytes -= own;
            listed.push(DirectorySpace { path, bytes: own });
        }
    }
    let path = Bytes::new();
    listed.extend((bytes > 0).then_some(DirectorySpace { path, bytes }));
    Ok(listed)
}

/// The quotas and files with the most old rows, largest first, and a last line for the rows of neither.
pub fn by_cause(read: &impl Rows) -> Result<Vec<CauseSpace>, Damage> {
    let (mut census, mut listed) = (Census::new(read, true)?, Vec::new());
    census.measure(read)?;
    while census.is_scanning() {
        census.measure(read)?;
    }
    for cause in census.causes().into_iter().take(DIRECTORIES_MAX) {
        let path = path_of(read, cause.inode, usize::MAX)?.unwrap_or_default();
        let (bytes, bound) = (cause.bytes, cause.bound);
        listed.push(CauseSpace { path, bytes, bound });
    }
    let (path, bytes, bound) = (Bytes::new(), census.rest(), None);
    listed.extend((bytes > 0).then_some(CauseSpace { path, bytes, bound }));
    Ok(listed)
}

/// A present directory itself, or the top of the removed tree that had it.
fn top(read: &impl Rows, directory: InodeId) -> Result<InodeId, Damage> {
    let (mut top, mut at) = (directory, directory);
    for _ in 0..PATH_BYTES_MAX / 2 {
        match last_row(read, at)? {
            Some(row) if !read.has::<InodeRow>(at)? => (top, at) = (at, row.parent),
            _ => break,
        }
    }
    Ok(top)
}
