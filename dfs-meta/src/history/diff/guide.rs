//! Collects the paths that may differ between two snapshots, from the index of changes.
//!
//! A *trail* is a path below the compared directory, in the older snapshot, with a zero byte after
//! each name. Trails sort in the order of the walk. A guide that runs out of memory retains the first
//! ones, and searches again when the walk has passed them.

use crate::{
    history::{
        index::{Endings, Probe, find_link, link_name},
        tree,
    },
    tables::{
        damage::Damage,
        key::{Class, Key, KeyRange, all},
        past::Past,
        row,
        rows::{DirentRow, InodeRow, ListingRow},
        txn::Rows,
        version::Version,
    },
};
use dfs_proto::{id::InodeId, name::Name};
use std::collections::{BTreeMap, BTreeSet};

/// The approximate memory of a stored trail, beyond its bytes.
const OVERHEAD_BYTES: usize = 64;

/// The answer about the next name of a directory.
pub(super) enum Hint {
    /// No name before this one differs, or has a difference below it.
    Name(Name),
    /// No further name does.
    End,
    /// The search has not ended.
    Unknown,
}

/// A search, and its result.
pub(super) struct Guide {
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
    pub(super) fn new(top: InodeId, snapshots: [u32; 2], bytes_max: usize) -> Guide {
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
    pub(super) fn hint(&mut self, trail: &[u8], after: Option<&Name>) -> Hint {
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
    pub(super) fn search(&mut self, read: &impl Rows, limit: usize) -> Result<(), Damage> {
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
        let state = |snapshot| tree::linked(&Past { read, snapshot }, parent);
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
        let past = Past {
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
