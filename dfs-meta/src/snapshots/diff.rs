//! Compares two instants of a tree for `dfs diff`, in bounded steps and as one user (H6).
//!
//! A walk of both trees decides about each path. It takes turns with a search of the index, whose
//! result then lets it skip all unchanged paths. The work thus follows the smaller of the tree and
//! the file system's changes.
//!
//! A *trail* is a path below the compared directory, in the older snapshot, with a zero byte after
//! each name. Trails sort in the order of the walk. A guide that runs out of memory retains the first
//! ones, and searches again when the walk has passed them.

use super::{
    index::{self, Endings, Probe, find_link, link_name},
    read::{Found, Reading},
    sight::{LIST, Sight},
    tree::{self, NOW},
};
use crate::tables::{
    damage::Damage,
    key::{Class, Key, KeyRange, all},
    row::{self, Row},
    rows::{DirentRow, InodeRow, ListingRow},
    snapshot::SnapshotView,
    txn::Rows,
    version::Version,
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    name::Name,
    service::{Asker, Difference, DifferenceKind as Kind},
};
use std::collections::{BTreeMap, BTreeSet};

/// The snapshot number of a [`Side`] in the present.
pub const PRESENT: u32 = NOW;

/// One of the compared instants.
#[derive(Clone, Copy, Debug)]
pub struct Side {
    /// The snapshot's number.
    pub snapshot: u32,
    /// This many last names of the path are looked up in the snapshot, and the others in the present.
    pub past_names: usize,
}

/// A path that is a directory on both sides.
struct Level {
    both: [Found; 2],
    /// The last name visited.
    after: Option<Name>,
    /// The next names. The last one may be of another time.
    queue: BTreeSet<Name>,
}

/// A comparison in progress. The tables may change between its steps.
pub struct Comparison {
    asker: Asker,
    snapshots: [u32; 2],
    levels: Vec<Level>,
    guide: Option<Guide>,
    /// The differences that the caller has not taken yet, in the order of their paths.
    pub found: Vec<Difference>,
    /// The paths that were compared so far.
    pub compared: u64,
}

type Readings<'a, R> = [Reading<'a, R>; 2];

fn reading<'a, R>(read: &'a R, sight: &'a Sight, snapshot: u32) -> Reading<'a, R> {
    let past = SnapshotView { read, snapshot };
    Reading { past, sight }
}

fn differs(old: &InodeRow, new: &InodeRow) -> bool {
    match old.is_directory() {
        true => (old.mode, old.uid, old.gid) != (new.mode, new.uid, new.gid),
        false => {
            (old.kind, old.btime, old.size, old.ctime) != (new.kind, new.btime, new.size, new.ctime)
        }
    }
}

/// Compares the ACLs and extended attributes of a readable directory. Its ctime also changes with its entries.
fn has_other_xattrs(
    readings: &Readings<'_, impl Rows>,
    [old, new]: [&Found; 2],
) -> Result<bool, FsError> {
    Ok(old.row.is_directory()
        && readings[0].allows(old, LIST)?
        && readings[1].allows(new, LIST)?
        && readings[0].xattrs(old)? != readings[1].xattrs(new)?)
}

/// Separates an absent path, and the errors that concern only one path, from the other errors.
fn classify(found: Result<Found, FsError>) -> Result<Result<Option<Found>, Kind>, FsError> {
    Ok(match found {
        Err(FsError::NotFound | FsError::NotDirectory) => Ok(None),
        Err(FsError::Denied(_)) => Err(Kind::Denied),
        Err(FsError::NotInSnapshot(_)) => Err(Kind::Missing),
        found => Ok(Some(found?)),
    })
}

impl Level {
    fn is_listable(&self, readings: &Readings<'_, impl Rows>) -> Result<bool, Damage> {
        Ok(readings[0].allows(&self.both[0], LIST)? && readings[1].allows(&self.both[1], LIST)?)
    }

    /// Queues about `limit` further names of each side.
    fn list(&mut self, readings: &Readings<'_, impl Rows>, limit: usize) -> Result<(), Damage> {
        let mut ends = Vec::new();
        for (Reading { past, .. }, Found { inode, .. }) in readings.iter().zip(&self.both) {
            let after = self
                .after
                .as_ref()
                .map(|name| DirentRow::key((*inode, name)).bytes());
            let (page, end) = past.page::<DirentRow>(all::entries(*inode), after, limit)?;
            for one in page {
                self.queue.insert(tree::name_of(one.key())?);
            }
            ends.extend(
                end.map(|key| tree::name_of(Key::parse(&key)?))
                    .transpose()?,
            );
        }
        if let Some(end) = ends.into_iter().min() {
            self.queue.retain(|name| *name < end);
            self.queue.insert(end);
        }
        Ok(())
    }
}

impl Comparison {
    /// Begins at the asker's path, or `after` a path below it. The search of the index uses about
    /// `bytes_max` of memory.
    pub fn new(
        read: &impl Rows,
        asker: Asker,
        sides: [Side; 2],
        after: Option<&[Name]>,
        bytes_max: usize,
    ) -> Result<Comparison, FsError> {
        let (sight, snapshots) = (Sight::new(read, &asker)?, sides.map(|side| side.snapshot));
        let tops = sides.map(|side| {
            let depth = asker.path.len().saturating_sub(side.past_names);
            let (above, below) = asker.path.split_at(depth);
            let base = reading(read, &sight, NOW).resolve(asker.root, above)?;
            match side.snapshot == NOW && below.is_empty() {
                true => Ok(base),
                false => reading(read, &sight, side.snapshot).resolve(base.inode, below),
            }
        });
        let mut new = Comparison {
            asker,
            snapshots,
            levels: Vec::new(),
            guide: None,
            found: Vec::new(),
            compared: 0,
        };
        let readings = new.readings(read, &sight)?;
        new.visit(&readings, tops)?;
        let older = usize::from(snapshots[1] < snapshots[0]);
        if index::complete(read)?.is_some_and(|index| index.from <= snapshots[older]) {
            let ordered = [snapshots[older], snapshots[1 - older]];
            let guide = |top: &Level| Guide::new(top.both[older].inode, ordered, bytes_max);
            new.guide = new.levels.first().map(guide);
        }
        if let Some(after) = after {
            for (depth, name) in after.iter().enumerate() {
                if new.levels.len() == depth + 1 {
                    new.visit_name(&readings, name.clone())?;
                }
            }
            // A directory above may have become unreadable since its first visit.
            new.found.retain(|one| {
                matches!(one.kind, Kind::Denied | Kind::Missing) && one.path != after
            });
        }
        Ok(new)
    }

    /// Whether all paths are compared.
    pub fn is_done(&self) -> bool {
        self.levels.is_empty()
    }

    /// Compares up to `limit` paths, and reads as many rows of the index.
    pub fn step(&mut self, read: &impl Rows, limit: usize) -> Result<(), FsError> {
        self.walk(read, limit)?;
        Ok(self.search(read, limit)?)
    }

    pub(crate) fn search(&mut self, read: &impl Rows, limit: usize) -> Result<(), Damage> {
        let guide = self.guide.as_mut().filter(|_| !self.levels.is_empty());
        guide.map_or(Ok(()), |guide| guide.search(read, limit))
    }

    pub(crate) fn walk(&mut self, read: &impl Rows, limit: usize) -> Result<(), FsError> {
        let sight = Sight::new(read, &self.asker)?;
        let readings = self.readings(read, &sight)?;
        // The levels from this one on are known to be listable in these tables.
        let mut checked = self.levels.len();
        for _ in 0..limit {
            let Some(depth) = self.levels.len().checked_sub(1) else {
                return Ok(());
            };
            if depth < checked && !self.levels[depth].is_listable(&readings)? {
                self.levels.pop();
                self.report(Kind::Denied, true);
            } else if let Some(name) = self.next_name(&readings, limit)? {
                self.visit_name(&readings, name)?;
            } else {
                self.levels.pop();
            }
            checked = checked.min(depth);
        }
        Ok(())
    }

    fn readings<'a, R: Rows>(
        &self,
        read: &'a R,
        sight: &'a Sight,
    ) -> Result<Readings<'a, R>, FsError> {
        let both = self.snapshots.map(|one| reading(read, sight, one));
        for one in both.iter().filter(|one| one.past.snapshot != NOW) {
            one.require_retained()?;
        }
        Ok(both)
    }

    fn next_name(
        &mut self,
        readings: &Readings<'_, impl Rows>,
        limit: usize,
    ) -> Result<Option<Name>, Damage> {
        let (level, above) = self.levels.split_last_mut().expect("the walk is not done");
        if let Some(guide) = &mut self.guide
            && level.both[0].inode == level.both[1].inode
        {
            let names = above.iter().flat_map(|level| &level.after);
            let trail = Vec::from_iter(names.flat_map(|name| [name.as_bytes(), &[0]])).concat();
            match guide.hint(&trail, level.after.as_ref()) {
                Hint::Name(name) => {
                    level.queue.clear();
                    return Ok(Some(name));
                }
                Hint::End => return Ok(None),
                Hint::Unknown => {}
            }
        }
        if level.queue.is_empty() {
            level.list(readings, limit)?;
        }
        Ok(level.queue.pop_first())
    }

    fn visit_name(
        &mut self,
        readings: &Readings<'_, impl Rows>,
        name: Name,
    ) -> Result<(), FsError> {
        let level = self.levels.last_mut().expect("the walk is not done");
        let both = [0, 1].map(|side| readings[side].child(&level.both[side], &name));
        level.after = Some(name);
        self.visit(readings, both)
    }

    /// Reports the current path, and enters it if it is a directory on both sides.
    fn visit(
        &mut self,
        readings: &Readings<'_, impl Rows>,
        [old, new]: [Result<Found, FsError>; 2],
    ) -> Result<(), FsError> {
        match (classify(old)?, classify(new)?) {
            (Ok(None), Ok(None)) => return Ok(()),
            // A file leaves a snapshot only after a change.
            (Err(Kind::Missing), Ok(new)) if self.snapshots[1] == NOW => {
                self.report(new.map_or(Kind::Removed, |_| Kind::Changed), false);
            }
            (Err(kind), _) | (_, Err(kind)) => self.report(kind, false),
            (Ok(Some(old)), Ok(Some(new))) if old.row.is_directory() == new.row.is_directory() => {
                let is_thinned = old.row.is_thinned() || new.row.is_thinned();
                if is_thinned && old.row.ctime != new.row.ctime {
                    self.report(Kind::Missing, true);
                } else if differs(&old.row, &new.row) || has_other_xattrs(readings, [&old, &new])? {
                    self.report(Kind::Changed, old.row.is_directory());
                }
                if old.row.is_directory() {
                    let level = Level {
                        both: [old, new],
                        after: None,
                        queue: BTreeSet::new(),
                    };
                    match level.is_listable(readings)? {
                        true => self.levels.push(level),
                        false => self.report(Kind::Denied, true),
                    }
                }
            }
            (Ok(old), Ok(new)) => {
                for (kind, side) in [(Kind::Removed, old), (Kind::Added, new)] {
                    if let Some(found) = side {
                        self.report(kind, found.row.is_directory());
                    }
                }
            }
        }
        self.compared += 1;
        Ok(())
    }

    fn report(&mut self, kind: Kind, is_directory: bool) {
        let names = self.levels.iter().filter_map(|level| level.after.clone());
        self.found.push(Difference {
            path: names.collect(),
            kind,
            is_directory,
        });
    }
}

/// The approximate memory of a stored trail, beyond its bytes.
const OVERHEAD_BYTES: usize = 64;

/// The answer about the next name of a directory.
enum Hint {
    /// No name before this one differs, or has a difference below it.
    Name(Name),
    /// No further name does.
    End,
    /// The search has not ended.
    Unknown,
}

/// A search, and its result.
struct Guide {
    top: InodeId,
    /// The older and the newer snapshot.
    snapshots: [u32; 2],
    /// `None` once the search has ended.
    endings: Option<Endings>,
    /// The rows that remain to be read for the last ending.
    ranges: Vec<KeyRange>,
    /// The trails from `floor` on and before `ceiling`, and their memory.
    trails: (BTreeSet<Vec<u8>>, usize),
    floor: Vec<u8>,
    ceiling: Option<Vec<u8>>,
    /// A cache of the trails of directories, and its memory. `None` is outside `top`.
    directories: (BTreeMap<InodeId, Option<Vec<u8>>>, usize),
    bytes_max: usize,
}

impl Guide {
    fn new(top: InodeId, snapshots: [u32; 2], bytes_max: usize) -> Guide {
        let [older, newer] = snapshots;
        Guide {
            top,
            snapshots,
            endings: Some(Endings::new(
                Class::Compared,
                0..=older,
                older.saturating_add(1)..=newer,
            )),
            ranges: Vec::new(),
            trails: Default::default(),
            floor: Vec::new(),
            ceiling: None,
            directories: Default::default(),
            bytes_max,
        }
    }

    /// The name after `after` to compare in the directory at `trail`, which both snapshots have there.
    /// The questions must come in the order of the walk.
    fn hint(&mut self, trail: &[u8], after: Option<&Name>) -> Hint {
        self.floor = [trail, after.map_or(&[], Name::as_bytes), &[1]].concat();
        match self.trails.0.range::<Vec<u8>, _>(&self.floor..).next() {
            _ if self.endings.is_some() => Hint::Unknown,
            None if self.ceiling.is_some() => {
                *self = Guide::new(self.top, self.snapshots, self.bytes_max);
                self.hint(trail, after)
            }
            next => next
                .and_then(|next| next.strip_prefix(trail)?.split(|byte| *byte == 0).next())
                .and_then(|name| Name::new(name).ok())
                .map_or(Hint::End, Hint::Name),
        }
    }

    /// Reads `limit` rows, and the directories above them.
    fn search(&mut self, read: &impl Rows, limit: usize) -> Result<(), Damage> {
        for _ in 0..limit {
            if let Some(range) = self.ranges.last_mut() {
                match read.take_first(range)? {
                    Some((key, value)) => self.note_entry(read, &key, &value)?,
                    None => drop(self.ranges.pop()),
                }
                continue;
            }
            let Some(endings) = &mut self.endings else {
                break;
            };
            match endings.probe(read)? {
                Probe::Found(id) => match Key::parse(id.of)? {
                    Key::Inode(inode) => self.note_inode(read, inode)?,
                    listed => self.ranges.push(listed.bytes().prefix()),
                },
                Probe::Skipped => {}
                Probe::End => self.endings = None,
            }
        }
        Ok(())
    }

    /// Queues the names of a changed inode, and the entries that a directory has lost or gained.
    fn note_inode(&mut self, read: &impl Rows, parent: InodeId) -> Result<(), Damage> {
        self.ranges.push(all::links(parent).prefix());
        let state = |snapshot| tree::linked(&SnapshotView { read, snapshot }, parent);
        if let Some(old) = state(self.snapshots[0])?.filter(InodeRow::is_directory)
            && self.trail(read, parent)?.is_some()
            && let Some(new) = state(self.snapshots[1])?
        {
            let [from, to] =
                [old.next_cookie, new.next_cookie].map(|cookie| Key::Listing { parent, cookie });
            // The versions are read last, because an entry may end meanwhile.
            self.ranges.push(tree::entry_versions(parent, None));
            self.ranges.push(KeyRange::between(from, to));
        }
        Ok(())
    }

    /// Adds the trail of a link, a listing row or an entry's version.
    fn note_entry(&mut self, read: &impl Rows, key: &[u8], value: &[u8]) -> Result<(), Damage> {
        let (parent, name) = match Key::parse(key)? {
            Key::Link(id) if self.trail(read, id.parent)?.is_some() => {
                (id.parent, link_name(read, id, value)?)
            }
            Key::Listing { parent, .. } => {
                (parent, Some(row::decode::<ListingRow>(key, value)?.name))
            }
            Key::Version { of, until } if let Key::Dirent { parent, name } = Key::parse(of)? => {
                let lifetime = Version::decode(key, value)?.since..until;
                let [old, new] = self.snapshots.map(|one| lifetime.contains(&one));
                (parent, Name::new(name).ok().filter(|_| old != new))
            }
            _ => return Ok(()),
        };
        if let Some(name) = name
            && let Some(above) = self.trail(read, parent)?
        {
            self.add([&above, name.as_bytes(), &[0]].concat());
        }
        Ok(())
    }

    fn add(&mut self, trail: Vec<u8>) {
        let ((trails, bytes), own) = (&mut self.trails, trail.len() + OVERHEAD_BYTES);
        let is_wanted = trail >= self.floor && self.ceiling.as_ref().is_none_or(|end| trail < *end);
        if is_wanted && trails.insert(trail) {
            *bytes += own;
        }
        while *bytes > self.bytes_max / 4 * 3
            && let Some(last) = trails.pop_last()
        {
            *bytes -= last.len() + OVERHEAD_BYTES;
            self.ceiling = Some(last);
        }
    }

    /// The trail of a directory, if the older snapshot has it below `top`.
    fn trail(&mut self, read: &impl Rows, directory: InodeId) -> Result<Option<Vec<u8>>, Damage> {
        let past = SnapshotView {
            read,
            snapshot: self.snapshots[0],
        };
        let (mut at, mut below, mut seen) = (directory, Vec::new(), BTreeSet::new());
        let mut trail = loop {
            if at == self.top {
                break Some(Vec::new());
            }
            if let Some(known) = self.directories.0.get(&at) {
                break known.clone();
            }
            let link = find_link(read, at, |id, name| {
                let entry = past.row::<DirentRow>((id.parent, name))?;
                Ok(entry.is_some_and(|entry| entry.inode == at))
            })?;
            // Damaged tables may have a cycle.
            let Some((parent, name)) = link.filter(|_| seen.insert(at)) else {
                break None;
            };
            below.push((at, name));
            at = parent;
        };
        for (directory, name) in below.into_iter().rev() {
            trail = trail.map(|above| [&above, name.as_bytes(), &[0]].concat());
            if self.directories.1 > self.bytes_max / 4 {
                self.directories = Default::default();
            }
            self.directories.1 += trail.as_ref().map_or(0, Vec::len) + OVERHEAD_BYTES;
            self.directories.0.insert(directory, trail.clone());
        }
        Ok(trail)
    }
}
