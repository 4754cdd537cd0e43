//! Finds the versions that `dfs forget` deletes: removed files and old contents below a path.
//!
//! The search reads the present tables in short steps, and holds one batch and one cursor for each
//! level of the tree. An inode's states go first, then its contents, then its names, and children go
//! before their directory. H2 thus holds after each step, and another search finds the rest.
//!
//! Each directory is searched for a *window*: the snapshots in which it was below the path. An entry
//! that outlasts the window belongs to another path, and stays.

mod purge;

use super::{pins, query, tree};
use crate::tables::{
    damage::Damage,
    key::{Key, KeyRange, all},
    row::Row,
    rows::{DirentRow, InodeRow, SnapshotsRow},
    snapshot::versions,
    txn::{Direction, Rows},
};
use bytes::Bytes;
use dfs_proto::{id::InodeId, name::Name, service::Forgotten};
use purge::{Purge, Round, Scope, version_key};
use std::{
    collections::BTreeSet,
    mem,
    ops::{Bound, ControlFlow, Range},
};

/// The work that the caller must apply before it asks for the next step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Delete the versions with these keys, if there are any.
    Delete(Vec<Bytes>),
    /// Collect some garbage rows. The extents of a truncated file become versions only then.
    Trim,
    /// Nothing is left.
    Done(Forgotten),
}

/// A forget in progress.
pub struct Search {
    walk: Walk,
    batch: Batch,
    /// The inodes of this batch that `forgotten` includes.
    counted: BTreeSet<InodeId>,
    forgotten: Forgotten,
}

impl Search {
    /// Begins at `name` in each of the directories, or at the directories themselves. Each has the
    /// snapshots in which it had the path. With `owner`, other users' files keep their past.
    pub fn new(
        places: Vec<(InodeId, Range<u32>)>,
        name: Option<Name>,
        owner: Option<u32>,
    ) -> Search {
        Search {
            walk: Walk::new(places, name, owner),
            batch: Batch::default(),
            counted: BTreeSet::new(),
            forgotten: Forgotten::default(),
        }
    }

    /// Spares the files whose past one of these ascending snapshots has.
    #[must_use]
    pub fn sparing(mut self, named: Vec<u32>) -> Search {
        self.walk.named = named;
        self
    }

    /// The files that have lost versions so far.
    pub fn files(&self) -> u64 {
        self.forgotten.files
    }

    /// The files that were spared so far.
    pub fn spared(&self) -> u64 {
        self.walk.spared
    }

    /// Reads a bounded number of rows. The tables may change between two calls.
    pub fn step(&mut self, read: &impl Rows) -> Result<Step, Damage> {
        if self.batch.purges.is_empty() {
            if !self.batch.names.is_empty() {
                return Ok(Step::Delete(mem::take(&mut self.batch.names)));
            }
            if self.walk.has_ended() {
                let foreign = self.walk.foreign;
                return Ok(Step::Done(Forgotten {
                    foreign,
                    ..self.forgotten
                }));
            }
            self.batch = self.walk.advance(read)?;
            self.counted.clear();
        }
        let (mut round, mut unfinished) = (Round::default(), Vec::new());
        for mut purge in mem::take(&mut self.batch.purges) {
            // A change since the visit may have saved a version for a spared snapshot.
            if !round.is_full() && self.walk.is_named(read, purge.inode, &ALWAYS)? {
                self.walk.spared += u64::from(purge.is_counted);
                continue;
            }
            let before = round.keys.len();
            let is_finished = !round.is_full() && purge.advance(read, &mut round)?;
            if round.keys.len() > before && purge.is_counted && self.counted.insert(purge.inode) {
                self.forgotten.files += 1;
            }
            unfinished.extend((!is_finished).then_some(purge));
        }
        self.batch.purges = unfinished;
        self.forgotten.bytes += round.bytes;
        Ok(match round.keys.is_empty() && round.awaits_trim {
            true => Step::Trim,
            false => Step::Delete(round.keys.into_iter().collect()),
        })
    }
}

/// The names, entries and directories that one step visits.
const VISITS_MAX: usize = 512;

/// The window of an inode that is below the path now. Its whole past is reachable there.
const ALWAYS: Range<u32> = 0..u32::MAX;

/// The work for some entries.
#[derive(Default)]
struct Batch {
    purges: Vec<Purge>,
    /// The keys of the entries' versions, which go after all purges.
    names: Vec<Bytes>,
}

/// A directory that is being searched.
struct Level {
    directory: InodeId,
    window: Range<u32>,
    /// Whether the walk covers only `name`, and not the directory itself.
    is_one_name: bool,
    /// The current name, and its entries that remain to be visited.
    name: Option<Name>,
    entries: Vec<(InodeId, Range<u32>)>,
    /// The key of the version that names this directory, if that entry ended in its parent's window.
    own_name: Option<Bytes>,
    /// Whether the walk may change the directory's own past.
    is_own: bool,
    /// Whether another user's file or directory keeps a past name below it.
    keeps_names: bool,
}

/// The position of a walk.
struct Walk {
    places: Vec<(InodeId, Range<u32>)>,
    name: Option<Name>,
    owner: Option<u32>,
    levels: Vec<Level>,
    /// The directory and the window's end of each level. Past directories may form a cycle.
    open: BTreeSet<(InodeId, u32)>,
    foreign: u64,
    /// The snapshots whose files stay, in ascending order, and the number of those files.
    named: Vec<u32>,
    spared: u64,
}

impl Walk {
    fn new(places: Vec<(InodeId, Range<u32>)>, name: Option<Name>, owner: Option<u32>) -> Walk {
        Walk {
            places,
            name,
            owner,
            levels: Vec::new(),
            open: BTreeSet::new(),
            foreign: 0,
            named: Vec::new(),
            spared: 0,
        }
    }

    fn has_ended(&self) -> bool {
        self.levels.is_empty() && self.places.is_empty()
    }

    /// Visits the next entries.
    fn advance(&mut self, read: &impl Rows) -> Result<Batch, Damage> {
        let (history, mut batch) = (read.row(())?.unwrap_or_default(), Batch::default());
        for _ in 0..VISITS_MAX {
            let Some(level) = self.levels.last_mut() else {
                let Some((directory, window)) = self.places.pop() else {
                    break;
                };
                self.begin(read, directory, window)?;
                continue;
            };
            if let Some(entry) = level.entries.pop() {
                self.visit(read, &history, entry, &mut batch)?;
            } else if !level.is_one_name
                && let Some(name) = next_name(read, level.directory, level.name.as_ref())?
            {
                level.entries = query::earlier_entries(read, level.directory, &name)?;
                level.name = Some(name);
            } else {
                self.leave(read, &mut batch)?;
            }
        }
        Ok(batch)
    }

    /// An inode without any state is the rest of an interrupted forget, and has no owner.
    fn owns(&self, state: Option<&InodeRow>) -> bool {
        self.owner
            .zip(state)
            .is_none_or(|(uid, row)| row.uid == uid)
    }

    /// Whether a named snapshot needs an old state of an inode, or its ended `entry`.
    fn is_named(
        &self,
        read: &impl Rows,
        inode: InodeId,
        entry: &Range<u32>,
    ) -> Result<bool, Damage> {
        let has = |snapshots: &Range<u32>| !pins::within(&self.named, snapshots).is_empty();
        let mut is_named = entry.end < u32::MAX && has(entry);
        if !self.named.is_empty() {
            let states = Key::Inode(inode).bytes().own_versions().prefix();
            versions(read, &states, |_, until, version| {
                is_named |= has(&(version.since..until));
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(is_named)
    }

    fn begin(
        &mut self,
        read: &impl Rows,
        directory: InodeId,
        window: Range<u32>,
    ) -> Result<(), Damage> {
        let state = query::newest(read, directory)?;
        let mut level = Level::new(directory, window, None, self.owns(state.as_ref()));
        if let Some(name) = &self.name {
            level.entries = query::earlier_entries(read, directory, name)?;
            (level.name, level.is_one_name) = (Some(name.clone()), true);
        }
        self.levels.push(level);
        Ok(())
    }

    /// Decides about an entry of the current name.
    fn visit(
        &mut self,
        read: &impl Rows,
        history: &SnapshotsRow,
        (inode, snapshots): (InodeId, Range<u32>),
        batch: &mut Batch,
    ) -> Result<(), Damage> {
        let state = query::newest(read, inode)?;
        let is_own = self.owns(state.as_ref());
        let is_named = self.is_named(read, inode, &snapshots)?;
        let level = self.levels.last_mut().expect("it has the entry");
        let mut window = query::overlap(&level.window, &snapshots);
        if window.is_empty() {
            return Ok(());
        }
        let mut own_name = None;
        if snapshots.end < u32::MAX && history.newest_in(window.end..snapshots.end).is_none() {
            let name = level.name.as_ref().expect("it has the entry");
            let of = DirentRow::key((level.directory, name)).bytes();
            // No path reaches the earlier past of the inode once this version is gone.
            (own_name, window) = (Some(version_key(&of, snapshots.end)), snapshots);
        }
        if query::is_directory(read, inode, state.as_ref())? {
            if self.open.insert((inode, window.end)) {
                let mut below = Level::new(inode, window, own_name, is_own);
                below.keeps_names = is_named && below.own_name.is_some();
                self.levels.push(below);
            }
        } else if is_own && is_named {
            level.keeps_names |= own_name.is_some();
            self.spared += 1;
        } else if is_own {
            batch.names.extend(own_name);
            batch
                .purges
                .push(match lives_on(read, history, inode, window.end)? {
                    true => Purge::new(inode, Scope::SingleLink, window, true),
                    false => Purge::new(inode, Scope::States, ALWAYS, true),
                });
        } else {
            let old = Key::Inode(inode).bytes().own_versions().prefix();
            level.keeps_names |= own_name.is_some();
            self.foreign += u64::from(level.is_own && (own_name.is_some() || read.any(old)?));
        }
        Ok(())
    }

    /// Decides about a directory itself, after all its entries.
    fn leave(&mut self, read: &impl Rows, batch: &mut Batch) -> Result<(), Damage> {
        let level = self.levels.pop().expect("a directory is being searched");
        self.open.remove(&(level.directory, level.window.end));
        let is_forgotten = level.is_own && !level.keeps_names;
        if let Some(parent) = self.levels.last_mut() {
            let keeps_name = level.own_name.is_some() && !is_forgotten;
            parent.keeps_names |= level.keeps_names || keeps_name;
            self.foreign += u64::from(parent.is_own && keeps_name && !level.is_own);
        }
        if level.is_own && !level.is_one_name && !self.is_named(read, level.directory, &ALWAYS)? {
            let own_name = level.own_name.filter(|_| is_forgotten);
            let is_removed = own_name.is_some() && !is_linked(read, level.directory)?;
            let scope = if is_removed {
                Scope::States
            } else {
                Scope::Xattrs
            };
            let is_counted = is_removed && level.name.is_none();
            batch
                .purges
                .push(Purge::new(level.directory, scope, level.window, is_counted));
            batch.names.extend(own_name);
        }
        Ok(())
    }
}

impl Level {
    fn new(directory: InodeId, window: Range<u32>, own_name: Option<Bytes>, is_own: bool) -> Level {
        Level {
            directory,
            window: if window.end == ALWAYS.end {
                ALWAYS
            } else {
                window
            },
            is_one_name: false,
            name: None,
            entries: Vec::new(),
            own_name,
            is_own,
            keeps_names: false,
        }
    }
}

fn is_linked(read: &impl Rows, inode: InodeId) -> Result<bool, Damage> {
    Ok(read
        .row::<InodeRow>(inode)?
        .is_some_and(|row| row.links > 0))
}

/// Whether an inode has left the path at snapshot `end`, and has had a name since.
fn lives_on(
    read: &impl Rows,
    history: &SnapshotsRow,
    inode: InodeId,
    end: u32,
) -> Result<bool, Damage> {
    if end == ALWAYS.end {
        return Ok(false);
    }
    let (of, mut is_found) = (Key::Inode(inode).bytes(), is_linked(read, inode)?);
    let later = KeyRange::after(
        of.own_versions(),
        Key::Version {
            of: &of,
            until: end,
        },
    );
    versions(read, &later, |_, until, version| {
        is_found |= history.newest_in(version.since.max(end)..until).is_some();
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(is_found)
}

/// The first present or past name of a directory after `after`.
fn next_name(
    read: &impl Rows,
    parent: InodeId,
    after: Option<&Name>,
) -> Result<Option<Name>, Damage> {
    let (mut present, mut old) = (
        all::entries(parent).prefix(),
        tree::entry_versions(parent, None),
    );
    if let Some(name) = after {
        let of = DirentRow::key((parent, name)).bytes();
        present.from = Bound::Excluded(of);
        old.from = Bound::Excluded(
            Key::Version {
                of: &of,
                until: u32::MAX,
            }
            .bytes(),
        );
    }
    let mut names = Vec::new();
    for range in [present, old] {
        read.visit(&range, Direction::Up, &mut |key, _| {
            let key = match Key::parse(key)? {
                Key::Version { of, .. } => Key::parse(of)?,
                key => key,
            };
            let Key::Dirent { name, .. } = key else {
                unreachable!("the range is of entries")
            };
            names.push(Name::new(name).map_err(|error| Damage::Contradiction(error.to_string()))?);
            Ok(ControlFlow::Break(()))
        })?;
    }
    Ok(names
        .into_iter()
        .min_by(|a, b| a.as_bytes().cmp(b.as_bytes())))
}
