//! Sums the bytes and files of a tree for `dfs du`, in bounded steps and bounded memory.
//!
//! The walk lists directories until it has a batch of files, and then reads their inodes in order, so that it
//! reads each page once. Several threads do that, because the tables are a mapped file, and a thread has only
//! one disk read in flight.
//!
//! Sums and hard links leave with each step, so memory does not grow with the tree. No view outlasts a step:
//! as with du(1), a name that moves meanwhile may count twice or not at all.

#[cfg(test)]
mod walk_tests;

use crate::{
    namespace::directory,
    reader::Reader,
    tables::{
        key::{Key, KeyRange, all},
        row::decode,
        rows::{InodeRow, ListingRow, XattrRow},
        txn::{Direction, Rows, View},
    },
};
use bytes::Bytes;
use dfs_proto::{
    attr::{AclKind, FileKind},
    error::FsError,
    id::InodeId,
    service::{Asker, Usage, UsagePart, UsageRequest, User},
    view::Cookie,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, ControlFlow},
    panic::resume_unwind,
    thread,
};

/// The inodes that one round reads.
const ROUND_FILES: usize = 32_768;
/// Inodes at most this far apart are on the same or adjacent pages.
const NEAR: u64 = 64;
/// The entries that one round reads.
const ROUND_ROWS: usize = 8192;
/// The directories that one round lists.
const ROUND_DIRECTORIES: usize = 256;
/// The entries of one directory in one round.
const PAGE_MAX: usize = 512;
/// Above this many waiting directories, the walk descends into one at a time.
const WAITING_MAX: usize = 8192;
/// The rounds of one step.
const ROUNDS: usize = 16;
/// A step also ends with this many findings. With one more round, they still fit into a message.
const FINDINGS_MAX: usize = 256;
/// The length at which a reported path is cut.
const PATH_BYTES_MAX: usize = 512;
/// The end of such a path.
const CUT: &[u8] = b"/...";

/// A directory whose listing is incomplete.
struct Waiting {
    inode: InodeId,
    /// `None` for the top.
    parent: Option<InodeId>,
    /// The top, or its subdirectory that contains this one.
    branch: InodeId,
    after: Cookie,
    path: Bytes,
}

/// A directory, with its next entries if the caller may read them.
type Page = (InodeRow, Option<Vec<(Cookie, ListingRow)>>);

/// The share of one inode in the sums.
struct Found {
    /// The inode, if it has several names.
    linked: Option<InodeId>,
    group: u64,
    usage: Usage,
}

impl Found {
    fn of((inode, branch): (InodeId, InodeId), row: &InodeRow, by_owner: bool) -> Found {
        Found {
            linked: (row.links > 1 && !row.is_directory()).then_some(inode),
            group: if by_owner { row.uid.into() } else { branch.0 },
            usage: Usage::of(row.kind, row.stored, row.size),
        }
    }
}

/// A walk between two steps.
pub struct Walk {
    asker: Asker,
    by_owner: bool,
    waiting: Vec<Waiting>,
    /// The batch: files with their branches.
    files: Vec<(InodeId, InodeId)>,
    /// Whether the batch is complete and in descending order.
    is_sorted: bool,
    sums: BTreeMap<u64, Usage>,
    part: UsagePart,
}

impl Walk {
    /// Begins a walk, if the caller may reach and read its top.
    pub fn begin(reader: &Reader, asker: Asker, request: UsageRequest) -> Result<Walk, FsError> {
        let (view, top) = (reader.view_tables(), request.directory);
        let (mut at, mut wanted) = (top, User::READ | User::SEARCH);
        let mut passed = BTreeSet::new();
        loop {
            // The root is its own parent, so this rejects a top outside the subtree.
            if !passed.insert(at) {
                return Err(FsError::Stale(top));
            }
            let row = directory::inode(&view, at)?;
            if !row.is_directory() {
                return Err(FsError::NotDirectory);
            }
            if !may(&view, &asker, wanted, (at, &row))? {
                return Err(FsError::Denied("this user may not read it".to_owned()));
            }
            if at == asker.root {
                break;
            }
            (at, wanted) = (row.parent, User::SEARCH);
        }
        Ok(Walk {
            asker,
            by_owner: request.by_owner,
            waiting: vec![Waiting {
                inode: top,
                parent: None,
                branch: top,
                after: 0,
                path: Bytes::new(),
            }],
            files: Vec::new(),
            is_sorted: false,
            sums: BTreeMap::new(),
            part: UsagePart {
                is_first: true,
                ..UsagePart::default()
            },
        })
    }

    /// Reads a bounded number of rows, and blocks meanwhile. A batch has about `batch` files, of 16 bytes each.
    pub fn step(&mut self, reader: &Reader, batch: usize) -> Result<UsagePart, FsError> {
        for _ in 0..ROUNDS {
            match self.is_sorted || self.waiting.is_empty() || self.files.len() > batch {
                true => self.read_files(reader)?,
                false => self.list(reader)?,
            }
            let part = &mut self.part;
            part.is_last = self.waiting.is_empty() && self.files.is_empty();
            let findings = part.names.len() + part.linked.len() + part.unreadable.len();
            if part.is_last || findings + self.sums.len() >= FINDINGS_MAX {
                break;
            }
        }
        self.part.sums.extend(std::mem::take(&mut self.sums));
        Ok(std::mem::take(&mut self.part))
    }

    fn list(&mut self, reader: &Reader) -> Result<(), FsError> {
        let (count, limit) = match self.waiting.len() {
            WAITING_MAX.. => (1, ROUND_ROWS / ROUND_DIRECTORIES),
            all => {
                let count = all.min(ROUND_DIRECTORIES);
                (count, PAGE_MAX.min(ROUND_ROWS / count))
            }
        };
        let mut round = self.waiting.split_off(self.waiting.len() - count);
        round.sort_unstable_by_key(|one| one.inode);
        let pages = read_shares(reader, &round, |view, share| {
            share
                .iter()
                .map(|one| page(view, &self.asker, one, limit))
                .collect()
        })?;
        let mut below = Vec::new();
        for (mut one, page) in round.into_iter().zip(pages) {
            let Some((row, entries)) = page else { continue };
            if one.after == 0 {
                self.count(Found::of((one.inode, one.branch), &row, self.by_owner));
            }
            let Some(entries) = entries else {
                self.part.unreadable.push(one.path);
                continue;
            };
            let has_more = entries.len() == limit;
            for (cookie, entry) in entries {
                one.after = cookie;
                match entry.kind {
                    FileKind::Directory => below.push(self.enter(&one, entry)),
                    _ => self.files.push((entry.inode, one.branch)),
                }
            }
            self.waiting.extend(has_more.then_some(one));
        }
        self.waiting.append(&mut below);
        Ok(())
    }

    fn enter(&mut self, above: &Waiting, entry: ListingRow) -> Waiting {
        let path = match above.path.len() {
            ..PATH_BYTES_MAX => [&above.path[..], b"/", entry.name.as_bytes()]
                .concat()
                .into(),
            _ if above.path.ends_with(CUT) => above.path.clone(),
            _ => [&above.path[..], CUT].concat().into(),
        };
        if above.parent.is_none() && !self.by_owner {
            self.part.names.push((entry.inode.0, entry.name));
        }
        Waiting {
            inode: entry.inode,
            parent: Some(above.inode),
            branch: above.parent.map_or(entry.inode, |_| above.branch),
            after: 0,
            path,
        }
    }

    fn read_files(&mut self, reader: &Reader) -> Result<(), FsError> {
        if !self.is_sorted {
            self.files.sort_unstable_by_key(|file| Reverse(*file));
        }
        let rest = self.files.len().saturating_sub(ROUND_FILES);
        let round: Vec<_> = self.files.drain(rest..).rev().collect();
        self.is_sorted = rest > 0;
        if rest == 0 {
            self.files.shrink_to_fit();
        }
        let found = read_shares(reader, &round, |view, share| {
            files(view, share, self.by_owner)
        })?;
        found.into_iter().for_each(|one| self.count(one));
        Ok(())
    }

    fn count(
        &mut self,
        Found {
            linked,
            group,
            usage,
        }: Found,
    ) {
        match linked {
            Some(inode) => self.part.linked.push((inode, group, usage)),
            None => *self.sums.entry(group).or_default() += usage,
        }
    }

    /// The directories and files that the walk holds in memory.
    #[cfg(test)]
    fn held(&self) -> usize {
        self.waiting.len() + self.files.len()
    }
}

/// Reads files in ascending order. Near ones share a range scan, which reads ahead on the disk.
fn files(
    read: &impl Rows,
    sorted: &[(InodeId, InodeId)],
    by_owner: bool,
) -> Result<Vec<Found>, FsError> {
    let mut found = Vec::with_capacity(sorted.len());
    for run in sorted.chunk_by(|(one, _), (next, _)| next.0 - one.0 <= NEAR) {
        let bound = |at: usize| Bound::Included(Key::Inode(run[at].0).bytes());
        let (from, to) = (bound(0), bound(run.len() - 1));
        let mut wanted = run.iter().peekable();
        read.visit(&KeyRange { from, to }, Direction::Up, &mut |key, value| {
            let Key::Inode(inode) = Key::parse(key)? else {
                unreachable!("the range is of inodes")
            };
            while wanted.next_if(|file| file.0 < inode).is_some() {}
            if let Some(file) = wanted.next_if(|file| file.0 == inode) {
                let row: InodeRow = decode(key, value)?;
                found.extend((row.links > 0).then(|| Found::of(*file, &row, by_owner)));
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(found)
}

/// Reads a directory, unless it has left its parent.
fn page(
    read: &impl Rows,
    asker: &Asker,
    of: &Waiting,
    limit: usize,
) -> Result<Option<Page>, FsError> {
    let stays =
        |row: &InodeRow| row.links > 0 && of.parent.is_none_or(|parent| parent == row.parent);
    let Some(row) = read.row(of.inode)?.filter(stays) else {
        return Ok(None);
    };
    if !may(read, asker, User::READ | User::SEARCH, (of.inode, &row))? {
        return Ok(Some((row, None)));
    }
    let (parent, cookie) = (of.inode, of.after);
    let range = KeyRange::after(all::listing(parent), Key::Listing { parent, cookie });
    let entries = read.page(range, limit, |key, entry| match key {
        Key::Listing { cookie, .. } => (cookie, entry),
        _ => unreachable!("the range is of one listing"),
    })?;
    Ok(Some((row, Some(entries))))
}

fn may(
    read: &impl Rows,
    asker: &Asker,
    wanted: u16,
    (inode, row): (InodeId, &InodeRow),
) -> Result<bool, FsError> {
    let Some(user) = asker.limited() else {
        return Ok(true);
    };
    let acl = match row.acls.access {
        true => read.row::<XattrRow>((inode, AclKind::Access.name()))?,
        false => None,
    };
    let acl = acl.map(|acl| acl.0).unwrap_or_default();
    Ok(user.may(wanted, (row.uid, row.gid, row.mode), &acl))
}

/// The most threads of one call.
const LANES: usize = 16;
/// The fewest items that justify a thread.
const ITEMS_MIN: usize = 8;

/// Gives each thread a view and a share of neighbouring items. Returns their results in order.
fn read_shares<I: Sync, T: Send>(
    reader: &Reader,
    items: &[I],
    read: impl Fn(&View, &[I]) -> Result<Vec<T>, FsError> + Sync,
) -> Result<Vec<T>, FsError> {
    let lane = &|share: &[I]| read(&reader.view_tables(), share);
    let mut shares = items.chunks(items.len().div_ceil(LANES).max(ITEMS_MIN));
    let own = shares.next().unwrap_or_default();
    thread::scope(|scope| {
        let start = |share| thread::Builder::new().spawn_scoped(scope, move || lane(share));
        let started: Vec<_> = shares.map(|share| (share, start(share))).collect();
        let mut all = lane(own)?;
        for (share, thread) in started {
            all.extend(match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic))?,
                // The process has reached its limit of threads.
                Err(_) => lane(share)?,
            });
        }
        Ok(all)
    })
}
