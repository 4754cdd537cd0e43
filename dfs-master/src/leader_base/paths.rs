//! Resolves inode ids to paths, for display.
//!
//! The index of changes has each inode's name. Until it is complete, each parent's listing is scanned
//! for the wanted directories, and all entries for the wanted files.

use super::state::Leadership;
use bytes::Bytes;
use dfs_meta::{reader::Reader, snapshots::index};
use dfs_proto::{
    attr::FileKind,
    error::FsError,
    id::InodeId,
    service::INODES_PER_QUESTION_MAX,
    view::{Cookie, ENTRIES_PER_ANSWER_MAX},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// The time for which a reply that only displays paths searches them in large directories.
pub(crate) const SEARCH_MAX: Duration = Duration::from_millis(100);
/// The longest path in such a reply. With this limit, every reply fits in a frame.
pub(crate) const PATH_BYTES_MAX: usize = 4096;

/// A path for such a reply; empty if it is unknown or too long.
pub(crate) fn shown(path: Option<Bytes>) -> Bytes {
    path.filter(|path| path.len() <= PATH_BYTES_MAX)
        .unwrap_or_default()
}

/// A path of each of these inodes that has one. The search lasts as long as its caller waits.
pub(crate) async fn of(
    leadership: &Leadership,
    inodes: Vec<InodeId>,
) -> Result<Vec<(InodeId, Bytes)>, FsError> {
    of_within(leadership, inodes, Duration::MAX).await
}

/// Like [`of`], but omits the files that the scan has not reached after `limit`.
pub(crate) async fn of_within(
    leadership: &Leadership,
    inodes: Vec<InodeId>,
    limit: Duration,
) -> Result<Vec<(InodeId, Bytes)>, FsError> {
    if inodes.len() > INODES_PER_QUESTION_MAX as usize {
        return Err(FsError::Invalid(format!(
            "too many inodes at once: the limit is {INODES_PER_QUESTION_MAX}"
        )));
    }
    let clock = Arc::clone(&leadership.host.clock);
    let until = clock.monotonic().saturating_add(limit);
    let left = CancellationToken::new();
    let _waiting = left.clone().drop_guard();
    leadership
        .scan(move |reader| {
            let is_awaited = || !left.is_cancelled();
            let is_directory = |inode: &InodeId| {
                reader
                    .getattr(*inode)
                    .map_or(true, |found| found.answer.kind == FileKind::Directory)
            };
            // A directory knows its parent, which saves the scan of all names.
            if inodes.iter().all(is_directory) {
                return Ok(Vec::from_iter(paths(reader, inodes, is_awaited)?));
            }
            let asked = BTreeSet::from_iter(inodes);
            let named = reader.names_of(&asked, || is_awaited() && clock.monotonic() < until)?;
            let directories = named.values().map(|(parent, _)| *parent).collect();
            let above = paths(reader, directories, is_awaited)?;
            let path = |(inode, (parent, name)): (InodeId, (InodeId, Vec<u8>))| {
                let above = above.get(&parent)?;
                let above = above.strip_suffix(b"/").unwrap_or(above);
                Some((inode, Bytes::from([above, b"/", &name].concat())))
            };
            Ok(named.into_iter().filter_map(path).collect())
        })
        .await
}

/// Returns the paths of directories, omitting any that is unlinked or being moved.
pub(crate) async fn of_directories(
    leadership: &Leadership,
    directories: Vec<InodeId>,
) -> Result<BTreeMap<InodeId, Bytes>, FsError> {
    of_directories_within(leadership, directories, Duration::MAX).await
}

/// Like [`of_directories`], but after `limit` it searches only the first page of each listing.
pub(crate) async fn of_directories_within(
    leadership: &Leadership,
    directories: Vec<InodeId>,
    limit: Duration,
) -> Result<BTreeMap<InodeId, Bytes>, FsError> {
    let clock = Arc::clone(&leadership.host.clock);
    let until = clock.monotonic().saturating_add(limit);
    let has_time = move || clock.monotonic() < until;
    leadership
        .scan(move |reader| paths(reader, directories, has_time))
        .await
}

/// Returns the paths of directories. Without time, it searches only the first page of each listing.
pub(crate) fn paths(
    reader: &Reader,
    directories: Vec<InodeId>,
    has_time: impl Fn() -> bool,
) -> Result<BTreeMap<InodeId, Bytes>, FsError> {
    // Each directory's parent, and the children to find in each parent.
    let mut above: BTreeMap<InodeId, InodeId> = BTreeMap::new();
    let mut inside: BTreeMap<InodeId, BTreeSet<InodeId>> = BTreeMap::new();
    for directory in &directories {
        let mut at = *directory;
        while at != InodeId::ROOT && !above.contains_key(&at) {
            let parent = match reader.parent(at) {
                Ok(parent) => parent.answer.inode,
                Err(FsError::Stale(_)) => break,
                Err(other) => return Err(other),
            };
            above.insert(at, parent);
            inside.entry(parent).or_default().insert(at);
            at = parent;
        }
    }
    let mut names = BTreeMap::new();
    for (parent, looked_for) in inside {
        find_names(reader, parent, looked_for, &mut names, &has_time)?;
    }
    let path_of = |directory: &InodeId| {
        let mut parts: Vec<&[u8]> = Vec::new();
        let mut at = *directory;
        while at != InodeId::ROOT {
            parts.push(names.get(&at)?);
            at = *above.get(&at).filter(|_| parts.len() <= above.len())?;
        }
        parts.reverse();
        let path = [b"/", parts.join(&b'/').as_slice()].concat();
        Some((*directory, Bytes::from(path)))
    };
    Ok(directories.iter().filter_map(path_of).collect())
}

/// The names that inodes have in one directory.
fn find_names(
    reader: &Reader,
    parent: InodeId,
    mut looked_for: BTreeSet<InodeId>,
    names: &mut BTreeMap<InodeId, Vec<u8>>,
    has_time: impl Fn() -> bool,
) -> Result<(), FsError> {
    if index::is_complete(&reader.view_tables())? {
        for inode in looked_for {
            let found = index::name_of(&reader.view_tables(), inode)?
                .filter(|(within, _)| *within == parent);
            names.extend(found.map(|(_, name)| (inode, name.as_bytes().to_vec())));
        }
        return Ok(());
    }
    let mut after: Cookie = 0;
    while !looked_for.is_empty() {
        let page = match reader.readdir(parent, after, ENTRIES_PER_ANSWER_MAX, false, |_| false) {
            Ok(page) => page.answer,
            Err(FsError::Stale(_)) => return Ok(()),
            Err(other) => return Err(other),
        };
        for entry in &page.entries {
            if looked_for.remove(&entry.inode) {
                names.insert(entry.inode, entry.name.as_bytes().to_vec());
            }
            after = entry.cookie;
        }
        if page.complete || !has_time() {
            break;
        }
    }
    Ok(())
}
