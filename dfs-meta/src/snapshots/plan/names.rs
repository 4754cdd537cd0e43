//! Lists the names that an undo restores, each directory before its entries, and notes those left out.

use super::{
    aim::{ONLY_REPLACED, RSYNC, SEARCH_SECONDS, is_caused},
    databases::Databases,
    notes::{PATHS_MAX, note, shortened},
    walk::{Home, Names, Visit, Walk, has_newer_log, present},
};
use crate::{
    quota::defaults,
    snapshots::{
        pins,
        restore::{Restore, Source},
        sight::{self, Sight},
        trash,
        tree::{self, NOW, Removal},
    },
    tables::{
        damage::Damage,
        rows::{Aim, Cause, DirentRow, InodeRow, Job},
        snapshot::SnapshotView,
        txn::Rows,
        version::End,
    },
};
use bytes::Bytes;
use dfs_proto::{
    id::InodeId,
    name::{LOGS, Name},
    service::{UndoNotes, UndoReport, UndoScope},
    time::Timestamp,
};
use std::{collections::BTreeMap, ops::Range};

/// The steps for which a plan holds one view of the tables.
const STEPS_MAX: usize = 512;

/// The most bytes of the paths that a dry run lists.
const DRY_BYTES_MAX: usize = 256 << 10;
/// The most files whose further names are awaited. Later ones return as separate files.
const LINKS_MAX: usize = 1 << 20;

/// An entry of a snapshot that is to return.
struct Wanted<'a> {
    /// Its directory and name in the snapshot.
    entry: (InodeId, &'a Name),
    snapshot: u32,
    home: Home,
    name: &'a Name,
    removed: Option<Timestamp>,
}

/// The progress of a plan.
#[derive(Debug)]
pub struct Plan {
    job: Job,
    sight: Sight,
    /// A present directory has no value.
    walk: Walk<Option<Home>>,
    has_begun: bool,
    /// The command that is taken back, and the oldest snapshot from which its removals return.
    command: Option<(Cause, u32)>,
    /// The directories in which the trash has refused that command a file.
    incomplete: Vec<InodeId>,
    /// Whether copies of an earlier attempt are completed.
    completes: bool,
    /// The copy of each file with several names, and the number of names that may follow.
    links: BTreeMap<InodeId, (InodeId, Option<InodeId>, u32)>,
    /// The last name that another file has taken, with its directory.
    taken: Option<(InodeId, Name)>,
    databases: Databases,
    /// The newest removals of other commands.
    others: Vec<(Timestamp, Bytes)>,
    /// The bytes left for the paths of a dry run.
    room: usize,
    notes: UndoNotes,
    /// The names planned so far.
    pub report: UndoReport,
    /// The unused ids for new inodes. A step needs at most one.
    pub ids: Range<u64>,
}

impl Plan {
    /// Starts a plan, which `completes` an earlier attempt or not. Its ids serve only for counting.
    pub fn new(read: &impl Rows, job: &Job, completes: bool) -> Result<Plan, Damage> {
        let request = &job.request;
        let sight = Sight::new(read, &job.asker)?;
        Ok(Plan {
            job: job.clone(),
            sight: match request.scope {
                UndoScope::At(_) => sight,
                _ => sight.pinned_by(read, request.token)?,
            },
            walk: Walk::at(request.new_name.as_ref().or(request.subject.name.as_ref())),
            has_begun: false,
            command: match job.aim {
                Aim::Removals { cause, snapshot } => Some((cause, snapshot)),
                Aim::Name { .. } | Aim::Since | Aim::Nothing => None,
            },
            incomplete: match job.aim {
                Aim::Removals {
                    cause: Cause::Command(command),
                    ..
                } => trash::lacks_in(read, command)?,
                _ => Vec::new(),
            },
            completes: completes || matches!(request.scope, UndoScope::Since(_)),
            links: BTreeMap::new(),
            taken: None,
            databases: Databases::default(),
            others: Vec::new(),
            room: 0,
            notes: UndoNotes::default(),
            report: UndoReport::default(),
            ids: 1 << 63..u64::MAX,
        })
    }

    /// Makes the notes list the paths, for a dry run.
    pub fn list_paths(&mut self) {
        self.room = DRY_BYTES_MAX;
    }

    /// Takes a bounded number of steps, until `names` has `limit` entries or the ids are used up.
    pub fn advance(
        &mut self,
        read: &impl Rows,
        names: &mut Vec<Restore>,
        limit: usize,
    ) -> Result<(), Damage> {
        if self.is_copy() {
            // A copy pins one snapshot. The others, which have the latest permissions, come and go.
            self.sight = Sight::new(read, &self.job.asker)?;
        }
        for _ in 0..STEPS_MAX {
            if names.len() >= limit || self.is_done() || self.ids.is_empty() {
                break;
            }
            names.extend(self.step(read)?);
        }
        Ok(())
    }

    /// Whether all names are planned.
    pub fn is_done(&self) -> bool {
        self.has_begun && self.walk.is_done()
    }

    /// The notes so far.
    pub fn notes(&self) -> UndoNotes {
        let mut notes = self.notes.clone();
        notes.program.clone_from(&self.job.program);
        notes.remover = self.job.remover;
        notes.others.paths = self.others.iter().map(|(_, path)| path.clone()).collect();
        notes
    }

    /// Does a bounded amount of work, which may find a name to restore.
    pub fn step(&mut self, read: &impl Rows) -> Result<Option<Restore>, Damage> {
        if !std::mem::replace(&mut self.has_begun, true) {
            return self.begin(read);
        }
        let Some(visit) = self.walk.step(read)? else {
            return Ok(None);
        };
        match (visit.names, visit.with, visit.inode) {
            (Names::Ended(last), ..) => self.ended(read, &visit, last),
            (Names::In(snapshot), Some(home), _) => {
                let (entry, name) = ((visit.directory, &visit.name), &visit.name);
                self.restore(
                    read,
                    Wanted {
                        entry,
                        snapshot,
                        home,
                        name,
                        removed: None,
                    },
                )
            }
            (Names::In(_), None, Some(inode)) => {
                self.enter_present(read, inode)?;
                Ok(None)
            }
            (Names::In(_), None, None) => Ok(None),
        }
    }

    /// Whether an eviction has taken names that the undo would restore, from this `old` state or within its time.
    fn lacks_names(
        &self,
        read: &impl Rows,
        directory: InodeId,
        old: Option<&InodeRow>,
    ) -> Result<bool, Damage> {
        match self.job.request.scope {
            _ if old.is_some_and(InodeRow::is_thinned) => Ok(true),
            UndoScope::Since(time) => tree::is_thinned_since(read, directory, time),
            _ => Ok(false),
        }
    }

    /// Enters a present directory, and reports it if the trash or an eviction has cost the command a file there.
    fn enter_present(&mut self, read: &impl Rows, inode: InodeId) -> Result<(), Damage> {
        let state = |(_, snapshot)| tree::linked(&SnapshotView { read, snapshot }, inode);
        let old = self.command.map(state).transpose()?.flatten();
        if self.incomplete.contains(&inode) || self.lacks_names(read, inode, old.as_ref())? {
            let path = self.walk.path(false);
            note(&mut self.notes.missing, || {
                if path.is_empty() { ".".into() } else { path }
            });
        }
        self.walk.enter_present(read, &self.sight, inode, None)
    }

    fn begin(&mut self, read: &impl Rows) -> Result<Option<Restore>, Damage> {
        let request = self.job.request.clone();
        let top = request.subject.directory;
        let (
            Aim::Name {
                directory,
                snapshot,
                removed,
            },
            Some(old),
        ) = (self.job.aim, &request.subject.name)
        else {
            self.enter_present(read, top)?;
            return Ok(None);
        };
        let history = &self.sight.history;
        let ends = tree::removals(read, (history, snapshot), directory, old)?;
        let remover = ends.first().and_then(Removal::remover);
        self.command = remover.map(|remover| (Cause::Command(remover.command), 0));
        let is_lacking = match (remover, removed) {
            _ if self.is_copy() => false,
            (Some(remover), _) => trash::lacks_at(read, remover, (directory, old))?,
            (None, Some(time)) => trash::lacks_since(read, time, (directory, old))?,
            (None, None) => false,
        };
        if is_lacking {
            note(&mut self.notes.missing, || self.walk.path(false));
        }
        let mut home = present(read, top, None)?;
        let clone = pins::row(read)?.clone_of(request.token);
        home.heir = clone.map(|clone| clone.from).or(home.heir);
        let name = request.new_name.as_ref().unwrap_or(old);
        self.restore(
            read,
            Wanted {
                entry: (directory, old),
                snapshot,
                home,
                name,
                removed,
            },
        )
    }

    /// Restores an ended name if the aim covers it, and otherwise lists it.
    fn ended(
        &mut self,
        read: &impl Rows,
        visit: &Visit<Option<Home>>,
        last: u32,
    ) -> Result<Option<Restore>, Damage> {
        let entry @ (directory, name) = (visit.directory, &visit.name);
        let Some(one) = tree::last_loss(read, (&self.sight.history, last), directory, name)? else {
            return Ok(None);
        };
        let newest = one.snapshot.number;
        if visit.with.is_none() && self.has_replaced(read, entry, &one)? {
            note(&mut self.notes.in_use, || self.walk.path(false));
            self.note_snapshot(newest);
            return Ok(None);
        }
        // A restored directory has the entries of snapshot `last` already.
        let is_absent = newest < last
            && (visit.with.is_none()
                || SnapshotView {
                    read,
                    snapshot: last,
                }
                .row::<DirentRow>(entry)?
                .is_none());
        let snapshot = match (self.job.request.scope, self.command) {
            (UndoScope::Since(time), ..) if one.time.seconds >= time.seconds => newest,
            (UndoScope::Since(_), ..) => return Ok(None),
            (_, Some((cause, oldest))) if is_absent && is_caused(&one, cause) => {
                let history = &self.sight.history;
                let snapshot = one.source(read, history, oldest)?;
                let has_name = history.newest_in(snapshot..snapshot + 1).is_some()
                    && SnapshotView { read, snapshot }
                        .row::<DirentRow>(entry)?
                        .is_some();
                if has_name { snapshot } else { newest }
            }
            _ => return self.other(read, visit, &one, last).map(|()| None),
        };
        // Saving a file replaces its name, so the wide scope does not expect it back.
        let is_saved = one.was_renamed || matches!(one.end, End::Replaced | End::Unknown);
        if is_saved && visit.with.is_none() && read.has::<DirentRow>(entry)? {
            return Ok(None);
        }
        let home = match visit.with {
            Some(home) => home,
            None => present(read, directory, Some(snapshot))?,
        };
        self.restore(
            read,
            Wanted {
                entry,
                snapshot,
                home,
                name,
                removed: Some(one.time),
            },
        )
    }

    /// Whether the command has probably replaced a file. A rename records no command, so the evidence is
    /// its time, and either an older file in its place or a command that replaces files.
    fn has_replaced(
        &self,
        read: &impl Rows,
        entry: (InodeId, &Name),
        one: &Removal,
    ) -> Result<bool, Damage> {
        let Some(order) = one.replacement(read, entry)? else {
            return Ok(false);
        };
        let is_meant = match (self.job.request.scope, self.command) {
            (UndoScope::Since(time), _) => order.is_lt() && one.time.seconds >= time.seconds,
            (_, Some((cause, oldest))) => {
                let replaces = cause == ONLY_REPLACED || self.job.program.as_deref() == Some(RSYNC);
                // rsync may have replaced files before its first removal claimed a snapshot.
                let mut all = self.sight.history.snapshots.iter();
                let start = all.rfind(|one| one.number <= oldest && !(replaces && one.is_base));
                let is_near = start
                    .is_some_and(|start| one.time.seconds + SEARCH_SECONDS >= start.time.seconds);
                match start.is_none_or(|start| one.snapshot.number >= start.number) {
                    true => replaces || order.is_lt(),
                    false => replaces && order.is_lt() && is_near,
                }
            }
            (_, None) => false,
        };
        Ok(is_meant && self.sight.lists(read, one.snapshot.number, entry.0)?)
    }

    /// Reports the oldest snapshot in use, because any later change may be missing.
    fn note_snapshot(&mut self, number: u32) {
        if let Some(one) = self.sight.history.newest_in(0..number + 1)
            && (self.report.snapshot == Timestamp::EPOCH || one.time < self.report.snapshot)
        {
            self.report.snapshot = one.time;
        }
    }

    fn other(
        &mut self,
        read: &impl Rows,
        visit: &Visit<Option<Home>>,
        one: &Removal,
        snapshot: u32,
    ) -> Result<(), Damage> {
        let entry = (visit.directory, &visit.name);
        if (SnapshotView { read, snapshot })
            .row::<DirentRow>(entry)?
            .is_none()
            && self
                .sight
                .lists(read, one.snapshot.number, visit.directory)?
            && let Some(old) = one.row(read)?
        {
            self.notes.others.count += 1;
            let at = self.others.partition_point(|(time, _)| *time >= one.time);
            self.others.insert(
                at,
                (one.time, shortened(self.walk.path(old.is_directory()))),
            );
            self.others.truncate(PATHS_MAX);
        }
        Ok(())
    }

    /// Checks a name against the permissions and the present, and plans its return.
    fn restore(&mut self, read: &impl Rows, wanted: Wanted<'_>) -> Result<Option<Restore>, Damage> {
        let Wanted {
            entry,
            snapshot,
            home,
            name,
            ..
        } = wanted;
        let past = SnapshotView { read, snapshot };
        let found = past.row::<DirentRow>(entry)?;
        let (Some(DirentRow { inode, .. }), true) =
            (found, self.sight.lists(read, snapshot, entry.0)?)
        else {
            return Ok(None);
        };
        let there = match home.is_new {
            true => None,
            false => tree::present(read, home.directory, name)?,
        };
        let Some(old) = tree::linked(&past, inode)? else {
            if there.is_none() {
                note(&mut self.notes.missing, || self.walk.path(false));
            }
            return Ok(None);
        };
        let heir = home
            .heir
            .map(|heir| tree::present(read, heir, entry.1))
            .transpose()?
            .flatten();
        let path = |walk: &Walk<_>| walk.path(old.is_directory());
        if !self
            .sight
            .reads(read, snapshot, entry, (inode, &old), heir.as_ref())?
            || !self.may_add(read, home, &old)?
        {
            note(&mut self.notes.withheld, || path(&self.walk));
            return Ok(None);
        }
        let mut below = Home {
            directory: InodeId(self.ids.start),
            is_new: true,
            quota: home.quota,
            gets_default: false,
            mtime: Some(old.mtime),
            heir: heir
                .filter(|(_, row)| row.is_directory())
                .map(|(heir, _)| heir),
        };
        let is_named = self.job.request.subject.name.is_some();
        let (seen, aim) = ((&past, &self.sight), (&self.job.request, self.command));
        match there {
            Some((copy, row)) if tree::is_back(&row, &old) && (self.completes || !is_named) => {
                (below.directory, below.is_new, below.quota) = (copy, false, row.quota);
                if self.completes && copy != inode {
                    self.planned(inode, &old, snapshot, below);
                }
                return Ok(None);
            }
            // A database and its log must come from one moment.
            None if !self.follows_taken(home.directory, name)
                && !self.databases.have_outlived(seen, aim, (entry, inode))?
                && !has_newer_log(&past, home, entry.0, name)? => {}
            there => {
                self.taken = there
                    .map(|_| (home.directory, name.clone()))
                    .or(self.taken.take());
                note(&mut self.notes.in_use, || path(&self.walk));
                return Ok(None);
            }
        }
        self.add(read, &wanted, (inode, &old), below).map(Some)
    }

    /// Plans a name as a link, or as the new inode `copy`.
    fn add(
        &mut self,
        read: &impl Rows,
        wanted: &Wanted<'_>,
        (inode, old): (InodeId, &InodeRow),
        mut copy: Home,
    ) -> Result<Restore, Damage> {
        let (home, snapshot) = (wanted.home, wanted.snapshot);
        if old.is_directory() {
            let (rule, limits) = defaults::returning(read, &self.job.request, inode)?;
            copy.gets_default = rule.each.is_some();
            if home.gets_default || limits.or(defaults::of(read, home.directory)?).is_some() {
                copy.quota = Some(copy.directory);
            }
        }
        let link = self.link(read, (inode, old), home)?;
        self.tally(wanted, old, link.is_some());
        if old.is_directory() && self.lacks_names(read, inode, Some(old))? {
            note(&mut self.notes.missing, || self.walk.path(true));
        }
        if link.is_none() {
            self.ids.start += 1;
            self.planned(inode, old, snapshot, copy);
        }
        Ok(Restore {
            parent: home.directory,
            parent_mtime: home.mtime,
            name: wanted.name.clone(),
            inode: link.unwrap_or(copy.directory),
            source: link.is_none().then_some(Source { inode, snapshot }),
        })
    }

    fn follows_taken(&self, directory: InodeId, name: &Name) -> bool {
        let taken = self.taken.as_ref().filter(|(of, _)| *of == directory);
        let rest = taken.and_then(|(_, taken)| name.as_bytes().strip_prefix(taken.as_bytes()));
        rest.is_some_and(|rest| LOGS.contains(&rest))
    }

    fn is_copy(&self) -> bool {
        matches!(self.job.request.scope, UndoScope::At(_))
    }

    /// Whether the user may add a name to a directory. A removed file returns only where the user could
    /// have removed it.
    fn may_add(&self, read: &impl Rows, home: Home, old: &InodeRow) -> Result<bool, Damage> {
        let Some(user) = self.sight.user().filter(|_| !home.is_new) else {
            return Ok(true);
        };
        let owner = if self.is_copy() { user.uid } else { old.uid };
        match read.row::<InodeRow>(home.directory)? {
            Some(row) => sight::may_change(read, user, (home.directory, &row), Some(owner)),
            None => Ok(false),
        }
    }

    /// The inode that a file's name links to: an earlier copy, or the caller's own present file.
    fn link(
        &mut self,
        read: &impl Rows,
        (inode, old): (InodeId, &InodeRow),
        home: Home,
    ) -> Result<Option<InodeId>, Damage> {
        if old.is_directory() || old.links < 2 {
            return Ok(None);
        }
        if let Some((copy, quota, left)) = self.links.remove(&inode) {
            self.links
                .extend((left > 1).then_some((inode, (copy, quota, left - 1))));
            // A hard link cannot cross a quota's border.
            let is_apart = read.row::<InodeRow>(copy)?.map_or(quota, |row| row.quota) != home.quota;
            return Ok((!is_apart).then_some(copy));
        }
        match tree::linked(
            &SnapshotView {
                read,
                snapshot: NOW,
            },
            inode,
        )? {
            Some(row)
                if !self.is_copy() && row.quota == home.quota && self.sight.owns(read, &row)? =>
            {
                Ok(Some(inode))
            }
            _ => Ok(None),
        }
    }

    /// Follows up on the copy of an inode: its further names, or its entries.
    fn planned(&mut self, inode: InodeId, old: &InodeRow, snapshot: u32, copy: Home) {
        if !old.is_directory() {
            if old.links > 1 && self.links.len() < LINKS_MAX {
                self.links
                    .insert(inode, (copy.directory, copy.quota, old.links - 1));
            }
            return;
        }
        if !self.is_copy() {
            self.walk.enter(inode, Names::Ended(snapshot), Some(copy));
        }
        if !matches!(self.job.request.scope, UndoScope::Since(_)) {
            self.walk.enter(inode, Names::In(snapshot), Some(copy));
        }
    }

    fn tally(&mut self, wanted: &Wanted<'_>, old: &InodeRow, is_link: bool) {
        self.note_snapshot(wanted.snapshot);
        let report = &mut self.report;
        report.names += 1;
        report.directories += u64::from(old.is_directory());
        report.files += u64::from(!old.is_directory());
        report.bytes = report
            .bytes
            .saturating_add(if is_link { 0 } else { old.stored });
        if let Some(time) = wanted.removed {
            let (first, last) = report.removed.unwrap_or((time, time));
            report.removed = Some((first.min(time), last.max(time)));
        }
        self.notes.returning.count += 1;
        if self.room > 0 {
            let path = shortened(self.walk.path(old.is_directory()));
            self.room = self.room.saturating_sub(path.len() + 1);
            self.notes.returning.paths.push(path);
        }
    }
}
