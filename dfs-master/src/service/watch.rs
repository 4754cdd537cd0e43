//! Answers `watch`: turns changed inodes into the paths that a mount's watchers must hear of.

use super::caller::MasterService;
use crate::{
    paged,
    sessions::watchers::{Pending, Search},
};
use dfs_meta::{reader::Reader, snapshots::index};
use dfs_proto::{
    attr::FileKind,
    error::FsError,
    id::{InodeId, SessionId},
    name::Name,
    session::{Notices, Watch},
};
use std::collections::{BTreeMap, BTreeSet};

/// The inodes that one reply examines, and the entries that it searches.
const STEPS_MAX: usize = 8192;

/// The entries of one step of a search.
const PAGE: u32 = 256;

/// A reply ends once its paths have so many bytes.
const BYTES_MAX: usize = 256 << 10;

/// The reported hard links of one file.
const NAMES_MAX: usize = 16;

/// The kernel's PATH_MAX.
const PATH_BYTES_MAX: usize = 4096;

impl MasterService {
    pub(super) async fn notices(
        &self,
        session: SessionId,
        request: Watch,
    ) -> Result<Option<Notices>, FsError> {
        self.check(session).await?;
        let (leader, now, root) = (&self.leader, self.leader.proposer.now(), request.root);
        if !index::is_complete(&leader.reader.view_tables())? {
            let why = "the masters have not indexed all names yet; all must run this release";
            return Err(FsError::Invalid(why.to_owned()));
        }
        let Some((id, mut pending)) = leader.sessions.watchers.lock().take(session, &request)
        else {
            return Ok(None);
        };
        let work = move |reader: &Reader| {
            search(reader, &mut pending)?;
            Ok::<_, FsError>((examine(reader, root, &mut pending)?, pending))
        };
        let (mut notices, rest) = paged::aside(&leader.reader, work).await??;
        notices.until = (rest.changed.is_empty() && rest.searches.is_empty()).then_some(now);
        leader
            .sessions
            .watchers
            .lock()
            .finish(session, &request, (id, rest));
        Ok(Some(notices))
    }
}

/// Advances the searches for changes from before the subscription.
fn search(reader: &Reader, pending: &mut Pending) -> Result<(), FsError> {
    let mut steps = 0;
    while steps < STEPS_MAX
        && let Some((inode, search)) = pending.searches.pop_first()
    {
        steps += 1;
        let own = reader.getattr(inode).map(|found| found.answer.ctime);
        if search.after == 0 && own.map_or(true, |ctime| ctime >= search.since) {
            pending.changed.insert(inode);
        }
        let page = match reader.readdir(inode, search.after, PAGE, true, |_| false) {
            Err(FsError::Stale(_) | FsError::NotDirectory) => continue,
            page => page?.answer,
        };
        for attr in page.entries.iter().flat_map(|entry| &entry.attr) {
            let hides_more =
                attr.kind == FileKind::Directory && !pending.watched.contains(&attr.inode);
            if attr.ctime >= search.since || search.has_gap && hides_more {
                pending.changed.insert(attr.inode);
            }
        }
        steps += page.entries.len();
        if let Some(last) = page.entries.last().filter(|_| !page.complete) {
            pending.searches.insert(
                inode,
                Search {
                    after: last.cookie,
                    ..search
                },
            );
        }
    }
    Ok(())
}

/// Takes changed inodes, and returns their notices.
fn examine(reader: &Reader, root: InodeId, pending: &mut Pending) -> Result<Notices, FsError> {
    let mut tree = Tree {
        reader,
        root,
        places: BTreeMap::new(),
    };
    let (mut paths, mut unnamed, mut bytes) = (BTreeSet::new(), Vec::new(), 0);
    for inode in std::iter::from_fn(|| pending.changed.pop_first()).take(STEPS_MAX) {
        let mut ways = Vec::from_iter((inode == root).then(Vec::new));
        for place in index::some_names_of(&reader.view_tables(), inode, NAMES_MAX)? {
            ways.extend(tree.way_up(place)?);
        }
        // An inode that has left a limited client's subtree is reported once, as a removed one is.
        if ways.is_empty() && pending.watched.remove(&inode) {
            unnamed.push(inode);
        }
        for path in ways
            .iter()
            .filter_map(|way| watched_part(&pending.watched, inode, way))
        {
            let length = path.len();
            bytes += if paths.insert(path) { length } else { 0 };
        }
        if bytes >= BYTES_MAX {
            break;
        }
    }
    Ok(Notices {
        paths: paths.into_iter().map(Into::into).collect(),
        unnamed,
        until: None,
    })
}

/// The path of a watched inode, or else of the entry in the nearest watched directory above it.
/// Recursive watchers add a directory only on IN_CREATE, so they do not watch those of other mounts.
fn watched_part(
    watched: &BTreeSet<InodeId>,
    inode: InodeId,
    way: &[(InodeId, Name)],
) -> Option<Vec<u8>> {
    let nearest = match watched.contains(&inode) {
        true => 0,
        false => way
            .iter()
            .position(|(parent, _)| watched.contains(parent))?,
    };
    let names = Vec::from_iter(way[nearest..].iter().rev().map(|(_, name)| name.as_bytes()));
    Some(if names.is_empty() {
        b".".to_vec()
    } else {
        names.join(&b'/')
    })
}

/// The directories that one reply has passed.
struct Tree<'a> {
    reader: &'a Reader,
    root: InodeId,
    places: BTreeMap<InodeId, Option<(InodeId, Name)>>,
}

impl Tree<'_> {
    /// The entries from `place` up to the root, unless it is outside or too deep.
    fn way_up(&mut self, place: (InodeId, Name)) -> Result<Option<Vec<(InodeId, Name)>>, FsError> {
        let (mut way, mut next, mut bytes) = (Vec::new(), Some(place), 0);
        while let Some((parent, name)) = next.filter(|_| bytes < PATH_BYTES_MAX) {
            bytes += name.as_bytes().len() + 1;
            way.push((parent, name));
            if parent == self.root {
                return Ok(Some(way));
            }
            next = match self.places.get(&parent) {
                Some(known) => known.clone(),
                None => index::name_of(&self.reader.view_tables(), parent)?,
            };
            self.places.insert(parent, next.clone());
        }
        Ok(None)
    }
}
