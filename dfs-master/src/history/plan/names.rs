//! Selects the candidates of an undo by their times, and puts them in the order of restoring.

use super::search::{Candidate, Search, Unplanned};
use crate::{
    history::restore::{Restore, Source},
    tables::{
        damage::Damage,
        past::Past,
        rows::{HistoryRow, InodeRow, UndoRow},
        txn::Rows,
    },
};
use dfs_proto::{
    id::InodeId,
    name::Name,
    service::{UndoRefusal, UndoReport, UndoRequest, UndoScope},
    time::Timestamp,
};
use std::collections::{BTreeMap, VecDeque};

/// A pause of this many seconds separates two runs of removals.
const PAUSE_SECONDS: i64 = 600;
/// The most skipped paths in a report.
const PATHS_MAX: usize = 10;

/// An inode that a plan names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Target {
    Present(InodeId),
    /// The new inode with this position.
    New(u64),
}

#[derive(PartialEq, Eq, Debug)]
struct Planned {
    parent: Target,
    parent_mtime: Option<Timestamp>,
    name: Name,
    inode: Target,
    source: Option<Source>,
}

/// The names that an undo restores.
#[derive(PartialEq, Eq, Debug, Default)]
pub struct Plan {
    names: Vec<Planned>,
    /// The number of new inodes.
    pub inodes: u64,
    /// The report before the first step.
    pub report: UndoReport,
}

impl Plan {
    /// The next names of a running undo, at most `limit`. Empty if the plan is not the undo's.
    pub fn next(&self, undo: &UndoRow, limit: usize) -> Vec<Restore> {
        let id = |target| match target {
            Target::Present(inode) => Some(inode),
            Target::New(position) => undo.inode(position),
        };
        let restore = |one: &Planned| {
            Some(Restore {
                parent: id(one.parent)?,
                parent_mtime: one.parent_mtime,
                name: one.name.clone(),
                inode: id(one.inode)?,
                source: one.source,
            })
        };
        let done = usize::try_from(undo.report.done).ok();
        let rest = done
            .filter(|_| self.report.names == undo.report.names)
            .and_then(|done| self.names.get(done..));
        rest.unwrap_or_default()
            .iter()
            .take(limit)
            .map_while(restore)
            .collect()
    }
}

/// The candidates by their directory.
type Tree = BTreeMap<InodeId, Vec<Candidate>>;

/// Plans a request, taking snapshot `base` for the present.
pub fn plan(read: &impl Rows, request: &UndoRequest, base: u32) -> Result<Plan, Unplanned> {
    let history = &read.row::<HistoryRow>(())?.unwrap_or_default();
    let mut search = Search {
        base: Past {
            read,
            snapshot: base,
        },
        history,
        request,
        candidates: Vec::new(),
        present: BTreeMap::new(),
        foreign: 0,
    };
    let mut plan = Plan::default();
    let roots = match request.scope {
        UndoScope::At(time) => search
            .copied(time)
            .map(|()| vec![request.subject.directory])?,
        UndoScope::Latest | UndoScope::Since(_) => search
            .removed()
            .map(|()| search.present.keys().copied().collect())?,
    };
    let mut tree = Tree::new();
    for one in std::mem::take(&mut search.candidates) {
        tree.entry(one.parent).or_default().push(one);
    }
    let mut tree = reachable(tree, &roots);
    let since = match request.scope {
        UndoScope::Latest => start_of_last_run(&tree),
        UndoScope::Since(time) | UndoScope::At(time) => time.seconds,
    };
    // The time of a replaced entry precedes the removal of its successor, which no snapshot may have.
    // So everything returns that the last snapshot before the run has.
    let run = tree
        .values()
        .flatten()
        .filter(|one| one.time.seconds >= since);
    let first = run
        .filter(|one| !one.is_in_use)
        .map(|one| one.snapshot.number)
        .min();
    plan.report.foreign = search.foreign;
    for (directory, names) in &mut tree {
        names.retain(|one| {
            one.time.seconds >= since || first.is_some_and(|first| one.snapshot.number >= first)
        });
        for one in names.extract_if(.., |one| one.is_in_use) {
            plan.report.skipped += 1;
            if plan.report.skipped_paths.len() < PATHS_MAX {
                plan.report
                    .skipped_paths
                    .push(path(&search, *directory, &one.name).into());
            }
        }
    }
    order(&search, tree, &roots, &mut plan)?;
    match (plan.names.len(), plan.report.skipped) {
        (0, 1..) if request.subject.name.is_some() => {
            Err(Unplanned::Refused(UndoRefusal::NameInUse))
        }
        (0, _) => Err(Unplanned::Refused(UndoRefusal::NothingRemoved)),
        _ => Ok(plan),
    }
}

/// Keeps the candidates below `roots`. A name counts as removed no later than its directory, which may
/// have been moved away before it was emptied.
fn reachable(mut all: Tree, roots: &[InodeId]) -> Tree {
    let mut tree = Tree::new();
    let mut queue: Vec<_> = roots.iter().map(|root| (*root, None)).collect();
    while let Some((directory, removed)) = queue.pop() {
        let Some(mut names) = all.remove(&directory) else {
            continue;
        };
        for one in &mut names {
            one.time = removed.map_or(one.time, |removed| one.time.min(removed));
            if one.is_directory && !one.is_in_use {
                queue.push((one.row.inode, Some(one.time)));
            }
        }
        tree.insert(directory, names);
    }
    tree
}

/// The second at which the last run of removals began. Replaced names do not prolong a run, because
/// editors replace names all the time.
fn start_of_last_run(tree: &Tree) -> i64 {
    let removed = tree.values().flatten().filter(|one| !one.is_in_use);
    let mut times: Vec<i64> = removed.map(|one| one.time.seconds).collect();
    times.sort_unstable();
    let mut runs = times.chunk_by(|earlier, later| later - earlier <= PAUSE_SECONDS);
    runs.next_back().map_or(i64::MIN, |run| run[0])
}

/// The path of a name in a present directory, from the subject's directory.
fn path<R>(search: &Search<'_, R>, mut directory: InodeId, name: &Name) -> Vec<u8> {
    let mut names = vec![name.as_bytes()];
    while let Some((parent, name)) = search
        .present
        .get(&directory)
        .and_then(|one| one.place.as_ref())
    {
        names.push(name.as_bytes());
        directory = *parent;
    }
    names.reverse();
    names.join(&b'/')
}

/// Fills the plan, one directory after another.
fn order(
    search: &Search<'_, impl Rows>,
    mut tree: Tree,
    roots: &[InodeId],
    plan: &mut Plan,
) -> Result<(), Damage> {
    // A file with several names returns as the newest snapshot has it.
    let mut newest: BTreeMap<InodeId, u32> = BTreeMap::new();
    for one in tree.values().flatten().filter(|one| one.links.0 > 1) {
        newest.insert(one.row.inode, 0);
    }
    for one in tree.values().flatten() {
        newest
            .entry(one.row.inode)
            .and_modify(|newest| *newest = one.snapshot.number.max(*newest));
    }
    let mut made: BTreeMap<InodeId, Target> = BTreeMap::new();
    let mut queue: VecDeque<_> = roots
        .iter()
        .map(|root| (*root, Target::Present(*root)))
        .collect();
    while let Some((directory, parent)) = queue.pop_front() {
        let mut names = tree.remove(&directory).unwrap_or_default();
        names.sort_by_key(|one| one.row.cookie);
        let parent_mtime = mtime_before(search, (directory, parent), &names)?;
        for one in names {
            let (old, mut source) = (one.row.inode, None);
            let inode = match made.get(&old) {
                Some(inode) => *inode,
                None if one.links.1 > 0 => Target::Present(old),
                None => {
                    let snapshot = newest.get(&old).copied().unwrap_or(one.snapshot.number);
                    source = Some(Source {
                        inode: old,
                        snapshot,
                    });
                    plan.inodes += 1;
                    Target::New(plan.inodes - 1)
                }
            };
            if one.is_directory {
                queue.push_back((old, inode));
            } else if newest.contains_key(&old) {
                made.insert(old, inode);
            }
            let report = &mut plan.report;
            report.names += 1;
            report.snapshot = report.snapshot.max(one.snapshot.time);
            if !matches!(search.request.scope, UndoScope::At(_)) {
                let (first, last) = report.removed.unwrap_or((one.time, one.time));
                report.removed = Some((first.min(one.time), last.max(one.time)));
            }
            let name = one.name;
            plan.names.push(Planned {
                parent,
                parent_mtime,
                name,
                inode,
                source,
            });
        }
    }
    Ok(())
}

/// A directory's mtime before it lost these names. `None` if it has gained others since, or only
/// holds the subject.
fn mtime_before(
    search: &Search<'_, impl Rows>,
    (directory, target): (InodeId, Target),
    names: &[Candidate],
) -> Result<Option<Timestamp>, Damage> {
    let Some(oldest) = names.iter().map(|one| one.snapshot.number).min() else {
        return Ok(None);
    };
    let has_gained = search
        .present
        .get(&directory)
        .is_none_or(|one| one.since > oldest);
    if target == Target::Present(directory) && (has_gained || search.request.subject.name.is_some())
    {
        return Ok(None);
    }
    let row = search.at(oldest).row::<InodeRow>(directory)?;
    Ok(row.map(|row| row.mtime))
}
