//! Walks two trees depth-first, by name, and reports what `.snapshot` would show as different.

use super::guide::{Guide, Hint};
use crate::{
    history::{
        index,
        read::{Found, Reading},
        sight::{LIST, Sight},
        tree::{self, NOW},
    },
    tables::{
        damage::Damage,
        key::{Key, all},
        past::Past,
        row::Row,
        rows::{DirentRow, InodeRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    name::Name,
    service::{Asker, Difference, DifferenceKind as Kind},
};
use std::collections::BTreeSet;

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
    let past = Past { read, snapshot };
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
