//! Chooses the removals that an undo takes back, and the snapshot from which they return.

use super::walk::{Names, Visit, Walk};
use crate::{
    snapshots::{
        pins, query,
        sight::{self, Sight},
        tree::{self, NOW, Removal},
    },
    tables::{
        damage::Damage,
        key::Key,
        rows::{Aim, Cause, DirentRow, InodeRow, Snapshot},
        snapshot::SnapshotView,
        txn::Rows,
        version::{End, unstamped},
    },
};
use dfs_proto::{
    change::{Remover, RemoverKind},
    error::FsError,
    id::InodeId,
    name::{LOGS, Name},
    service::{Asker, UndoRefusal, UndoRequest, UndoScope},
    time::{Timestamp, as_of},
};
use std::{
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
};

/// Removals without a known command count as one, unless more seconds than this separate them.
const PAUSE_SECONDS: i64 = 2;
/// The most seconds that such a run lasts. It bounds the memory.
const RUN_SECONDS_MAX: i64 = 86_400;
/// An undo looks this many seconds past the removals of programs for one that a person made.
pub(super) const SEARCH_SECONDS: i64 = 3600;

/// The cause of a command that has only replaced files. No removal belongs to it.
pub(super) const ONLY_REPLACED: Cause = Cause::During(1, 0);
/// The tool that both removes and replaces files.
pub(super) const RSYNC: &str = "rsync";

/// The aim, and the command whose removals it takes back.
type Aimed = Result<(Aim, Option<Remover>), UndoRefusal>;

type Places = [(InodeId, Range<u32>)];

struct Search<'a, F> {
    view: &'a F,
    sight: Sight,
}

/// Resolves a request. `view` gives the tables for one short step.
pub fn aim<V: Rows>(
    view: &impl Fn() -> V,
    asker: &Asker,
    request: &UndoRequest,
) -> Result<Aimed, FsError> {
    let directory = request.subject.directory;
    let is_clone = pins::row(&view())?.clone_of(request.token).is_some();
    let places = query::places(&view(), asker, directory)?;
    let sight = Sight::new(&view(), asker)?;
    // The plan checks the destination of a clone.
    if let Some(user) = asker.limited().filter(|_| !is_clone) {
        let read = &view();
        let row = crate::namespace::directory::directory(read, directory)?;
        if !sight::may_change(read, user, (directory, &row), Some(user.uid))? {
            let why = "an undo needs permission to write the directory";
            return Err(FsError::Denied(why.to_owned()));
        }
    }
    // The permissions of a copy depend on the latest states, so only its choice is limited.
    let pinned = Sight::new(&view(), asker)?.pinned_by(&view(), request.token)?;
    if let (Some(name), UndoScope::At(time)) = (&request.subject.name, request.scope) {
        return Ok(Search { view, sight }.at(&pinned.history.snapshots, (&places, name), time)?);
    }
    let search = Search {
        view,
        sight: pinned,
    };
    Ok(match (&request.subject.name, request.scope) {
        (Some(name), scope) => search.named(&places, name, scope)?,
        (None, UndoScope::Latest) => search.last_command(directory)?,
        (None, UndoScope::Removed(first, last)) => search.command_in(directory, first..=last)?,
        (None, UndoScope::Since(_)) => Ok((Aim::Since, None)),
        (None, UndoScope::At(time)) => Err(UndoRefusal::NotInSnapshot(time)),
    })
}

/// Whether a removal belongs to a cause.
pub(super) fn is_caused(removal: &Removal, cause: Cause) -> bool {
    match (&removal.end, cause) {
        (End::Removed(Some(remover)), Cause::Command(command)) => remover.belongs_to(command),
        (End::Removed(None) | End::Unknown, Cause::During(first, last)) => {
            (first..=last).contains(&removal.time.seconds)
        }
        _ => false,
    }
}

/// The order of removals in time.
fn rank(removal: &Removal) -> (u32, Timestamp, Option<Timestamp>) {
    let began = removal.remover().map(|remover| remover.began);
    (removal.until, removal.time, began)
}

impl<V: Rows, F: Fn() -> V> Search<'_, F> {
    fn at(
        &self,
        snapshots: &[Snapshot],
        (places, name): (&Places, &Name),
        time: Timestamp,
    ) -> Result<Aimed, Damage> {
        let Some(found) = as_of(snapshots, &time, |one| one.time) else {
            let oldest = snapshots.first().map_or(time, |one| one.time);
            return Ok(Err(UndoRefusal::NoSnapshot(oldest)));
        };
        let (read, snapshot) = (&(self.view)(), found.number);
        let entry = query::entry_in(&SnapshotView { read, snapshot }, &self.sight, places, name)?;
        let aim = entry.map(|(directory, _)| {
            (
                Aim::Name {
                    directory,
                    snapshot,
                    removed: None,
                },
                None,
            )
        });
        Ok(aim.ok_or(UndoRefusal::NotInSnapshot(found.time)))
    }

    /// The last loss of a name in these times. A directory that was always empty does not hide an earlier one.
    fn last_loss(
        &self,
        places: &Places,
        name: &Name,
        times: &RangeInclusive<Timestamp>,
    ) -> Result<Option<(InodeId, Removal)>, Damage> {
        let (history, mut found) = (&self.sight.history, Vec::new());
        for (directory, during) in places {
            let (read, last) = (&(self.view)(), during.end.saturating_sub(1));
            for one in tree::removals(read, (history, last), *directory, name)? {
                let is_gone = read
                    .row::<InodeRow>(one.inode)?
                    .is_none_or(|row| row.links == 0);
                if during.contains(&one.snapshot.number)
                    && times.contains(&one.instant())
                    && (is_gone || one.is_loss(read, history)?)
                    && self.sight.lists(read, one.snapshot.number, *directory)?
                {
                    let is_empty = one.row(read)?.is_some_and(|row| row.is_directory())
                        && !read.any(tree::entry_versions(one.inode, None))?;
                    found.push((!is_empty, *directory, one));
                }
            }
        }
        let last = found
            .into_iter()
            .max_by_key(|(has_content, _, one)| (*has_content, rank(one)));
        Ok(last.map(|(_, directory, one)| (directory, one)))
    }

    fn named(&self, places: &Places, name: &Name, scope: UndoScope) -> Result<Aimed, Damage> {
        let from = |seconds| {
            Timestamp { seconds, nanos: 0 }..=Timestamp {
                seconds: i64::MAX,
                nanos: 0,
            }
        };
        let times = match scope {
            UndoScope::Since(time) => from(time.seconds),
            UndoScope::Removed(first, last) => first..=last,
            UndoScope::Latest | UndoScope::At(_) => from(i64::MIN),
        };
        let Some((directory, one)) = self.last_loss(places, name, &times)? else {
            return Ok(Err(UndoRefusal::NothingRemoved));
        };
        let mut snapshot = one.snapshot.number;
        let is_tree = one
            .row(&(self.view)())?
            .is_some_and(|row| row.is_directory());
        if is_tree && scope.logged() == UndoScope::Latest {
            let mut start = Start::of(&one);
            start.meet(&(self.view)(), &self.sight, one.inode, snapshot)?;
            let mut walk = Walk::at(None);
            walk.enter(one.inode, Names::Ended(snapshot), ());
            let oldest = self.start(walk, start)?.1;
            let (read, at) = (&(self.view)(), |read, snapshot| SnapshotView {
                read,
                snapshot,
            });
            let before = one.source(read, &self.sight.history, oldest)?;
            let entry = at(read, before).row::<DirentRow>((directory, name))?;
            if entry.is_some_and(|entry| entry.inode == one.inode) {
                snapshot = before;
            }
        }
        let removed = Some(one.time);
        Ok(Ok((
            Aim::Name {
                directory,
                snapshot,
                removed,
            },
            one.remover().cloned(),
        )))
    }

    /// Finds the last losses below a present directory.
    fn latest(&self, top: InodeId) -> Result<Latest, Damage> {
        let (mut latest, mut walk) = (Latest::default(), Walk::at(None));
        // The value says whether the directory is hidden, like `.git`.
        walk.enter_present(&(self.view)(), &self.sight, top, false)?;
        while !walk.is_done() {
            let read = &(self.view)();
            let Some(visit) = walk.step(read)? else {
                continue;
            };
            if let Some(inode) = visit.inode {
                let is_hidden = visit.with || visit.name.as_bytes().starts_with(b".");
                walk.enter_present(read, &self.sight, inode, is_hidden)?;
            } else if let Some(one) = self.candidate(read, visit.directory, &visit.name)? {
                latest.note(read, &visit, &one)?;
            }
        }
        Ok(latest)
    }

    /// Chooses the last command below a present directory.
    ///
    /// Programs remove journals and loose refs on purpose, and their return would damage the newer files
    /// beside them. So the removals of a program that writes files return only if nothing has changed.
    fn last_command(&self, top: InodeId) -> Result<Aimed, Damage> {
        let Latest {
            last,
            last_plain,
            is_clean_up,
            replaced,
            reverted,
        } = self.latest(top)?;
        let only_replaced = |one: Removal| Aim::Removals {
            cause: ONLY_REPLACED,
            snapshot: one.snapshot.number,
        };
        let Some(last) = last else {
            return Ok(Ok((replaced.map_or(Aim::Nothing, only_replaced), None)));
        };
        let reach = match last.remover().map(|remover| &*remover.program) {
            Some(RSYNC) => SEARCH_SECONDS,
            _ => PAUSE_SECONDS,
        };
        if let Some(one) = reverted
            .clone()
            .filter(|one| one.time.seconds > last.time.seconds + reach)
        {
            return Ok(Ok((only_replaced(one), None)));
        }
        let (cause, snapshot) = self.start_below(top, &last)?;
        let is_plain = last_plain.as_ref().is_some_and(|one| is_caused(one, cause));
        let recent =
            last_plain.filter(|one| one.time.seconds + SEARCH_SECONDS >= last.time.seconds);
        let gives_way = is_clean_up && recent.is_some();
        if is_plain || !gives_way && self.is_unchanged(top, snapshot)? {
            return Ok(Ok((
                Aim::Removals { cause, snapshot },
                last.remover().cloned(),
            )));
        }
        match recent {
            Some(one) => {
                let (cause, snapshot) = self.start_below(top, &one)?;
                Ok(Ok((
                    Aim::Removals { cause, snapshot },
                    one.remover().cloned(),
                )))
            }
            None => Ok(Ok((reverted.map_or(Aim::Nothing, only_replaced), None))),
        }
    }

    /// Chooses the command that has made the last removal of a directory's own names in these times.
    fn command_in(&self, top: InodeId, times: RangeInclusive<Timestamp>) -> Result<Aimed, Damage> {
        let (mut last, mut after) = (None::<Removal>, None);
        while let Some(name) = tree::next_ended(&(self.view)(), top, after.as_ref())? {
            let one = self.candidate(&(self.view)(), top, &name)?;
            let one = one.filter(|one| times.contains(&one.instant()) && one.end != End::Replaced);
            last = last.into_iter().chain(one).max_by_key(rank);
            after = Some(name);
        }
        let Some(last) = last else {
            return Ok(Err(UndoRefusal::NothingRemoved));
        };
        let (cause, snapshot) = self.start_below(top, &last)?;
        Ok(Ok((
            Aim::Removals { cause, snapshot },
            last.remover().cloned(),
        )))
    }

    /// [`Search::start`] within a present directory.
    fn start_below(&self, top: InodeId, removal: &Removal) -> Result<(Cause, u32), Damage> {
        let mut walk = Walk::at(None);
        walk.enter_present(&(self.view)(), &self.sight, top, ())?;
        self.start(walk, Start::of(removal))
    }

    /// The removal of a name, if the user may mean it. A name that is in use again still counts, so that
    /// an undo does not move on to an older command.
    fn candidate(
        &self,
        read: &V,
        directory: InodeId,
        name: &Name,
    ) -> Result<Option<Removal>, Damage> {
        let Some(one) = tree::last_loss(read, (&self.sight.history, NOW), directory, name)? else {
            return Ok(None);
        };
        let owners = [
            one.row(read)?.map(|old| old.uid),
            read.row::<InodeRow>(directory)?.map(|row| row.uid),
            one.remover().map(|remover| remover.uid),
        ];
        let is_meant = one.end != End::Renamed
            && self
                .sight
                .user()
                .is_none_or(|user| owners.contains(&Some(user.uid)))
            && self.sight.lists(read, one.snapshot.number, directory)?;
        Ok(is_meant.then_some(one))
    }

    /// Finds the cause of a removal, and the last snapshot before it began within a walk.
    fn start(&self, mut walk: Walk<()>, mut start: Start) -> Result<(Cause, u32), Damage> {
        let history = &self.sight.history;
        while !walk.is_done() {
            let read = &(self.view)();
            let Some(visit) = walk.step(read)? else {
                continue;
            };
            let (Names::Ended(last), directory) = (visit.names, visit.directory) else {
                walk.enter_present(read, &self.sight, visit.inode.unwrap_or(InodeId(0)), ())?;
                continue;
            };
            let removals = tree::removals(read, (history, last), directory, &visit.name)?;
            let Some(one) = removals.iter().find(|one| is_caused(one, start.cause)) else {
                continue;
            };
            let snapshot = one.snapshot.number;
            start.note(one);
            start.meet(read, &self.sight, directory, snapshot)?;
            if one.row(read)?.is_some_and(|row| row.is_directory()) {
                start.meet(read, &self.sight, one.inode, snapshot)?;
                walk.enter(one.inode, Names::Ended(snapshot), ());
            }
        }
        Ok(start.conclude(&self.sight))
    }

    /// Whether no name below a directory was added, and no file changed, after a snapshot.
    fn is_unchanged(&self, top: InodeId, snapshot: u32) -> Result<bool, Damage> {
        let mut walk = Walk::at(None);
        walk.enter(top, Names::In(NOW), ());
        while !walk.is_done() {
            let read = &(self.view)();
            let Some(visit) = walk.step(read)? else {
                continue;
            };
            let is_new = |key: Key<'_>| {
                let value = read.value(&key.bytes())?;
                Ok::<_, Damage>(value.is_some_and(|value| unstamped(value).0 > snapshot))
            };
            let (parent, name) = (visit.directory, visit.name.as_bytes());
            let Some((inode, row)) = tree::present(read, parent, &visit.name)? else {
                continue;
            };
            if is_new(Key::Dirent { parent, name })? {
                return Ok(false);
            }
            // A removed hard link changes the inode, but not its content.
            if row.is_directory() {
                walk.enter(inode, Names::In(NOW), ());
            } else if is_new(Key::Inode(inode))? {
                let old = tree::linked(&SnapshotView { read, snapshot }, inode)?;
                if old.is_none_or(|old| old.data_version != row.data_version) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// The last loss of each kind below a directory.
#[derive(Default)]
struct Latest {
    /// A removal.
    last: Option<Removal>,
    /// Whether that removal is of a journal, or in a hidden directory.
    is_clean_up: bool,
    /// A removal that a person has probably asked for.
    last_plain: Option<Removal>,
    /// A replacement outside hidden directories.
    replaced: Option<Removal>,
    /// Such a replacement by an older file.
    reverted: Option<Removal>,
}

impl Latest {
    fn note(&mut self, read: &impl Rows, visit: &Visit<bool>, one: &Removal) -> Result<(), Damage> {
        let offer = |best: &mut Option<Removal>, counts: bool| {
            let is_later = counts && best.as_ref().map(rank) < Some(rank(one));
            if is_later {
                *best = Some(one.clone());
            }
            is_later
        };
        let is_hidden = visit.with;
        if let Some(order) = one.replacement(read, (visit.directory, &visit.name))? {
            offer(&mut self.replaced, !is_hidden);
            offer(&mut self.reverted, !is_hidden && order.is_lt());
        }
        let kind = one.remover().map(|remover| remover.kind);
        let is_plain =
            kind == Some(RemoverKind::Tool) || kind == Some(RemoverKind::Other) && !is_hidden;
        offer(&mut self.last_plain, is_plain);
        if offer(&mut self.last, one.end != End::Replaced) {
            let name = visit.name.as_bytes();
            self.is_clean_up = is_hidden || LOGS.iter().any(|end| name.ends_with(end));
        }
        Ok(())
    }
}

/// The search for the beginning of a command.
struct Start {
    /// Without a known command, all removals that may belong to the run.
    cause: Cause,
    began: Option<Timestamp>,
    /// For each second with removals, the oldest snapshot that one of them followed.
    snapshots: BTreeMap<i64, u32>,
    /// The first snapshot in which a directory has changed since the command began.
    touched: u32,
    /// The last directory examined for that.
    met: InodeId,
}

impl Start {
    fn of(last: &Removal) -> Start {
        let (remover, second) = (last.remover(), last.time.seconds);
        let during = Cause::During(second - RUN_SECONDS_MAX, second);
        let mut start = Start {
            cause: remover.map_or(during, |remover| Cause::Command(remover.command)),
            began: remover.map(|remover| remover.began),
            snapshots: BTreeMap::new(),
            touched: NOW,
            met: InodeId(0),
        };
        start.note(last);
        start
    }

    fn note(&mut self, removal: &Removal) {
        let second = self.began.map_or(removal.time.seconds, |_| 0);
        let oldest = self.snapshots.entry(second).or_insert(NOW);
        *oldest = removal.snapshot.number.min(*oldest);
    }

    /// Examines a directory up to snapshot `last`. Names that no snapshot had leave no version when they
    /// are removed, but they change their directory.
    fn meet(
        &mut self,
        read: &impl Rows,
        sight: &Sight,
        directory: InodeId,
        last: u32,
    ) -> Result<(), Damage> {
        let Some(began) = self.began.filter(|_| self.met != directory) else {
            return Ok(());
        };
        self.met = directory;
        let numbers = sight.history.snapshots.iter().rev().map(|one| one.number);
        for snapshot in numbers.filter(|number| *number <= last) {
            match tree::linked(&SnapshotView { read, snapshot }, directory)? {
                Some(row) if row.ctime >= began => self.touched = self.touched.min(snapshot),
                _ => break,
            }
        }
        Ok(())
    }

    fn conclude(self, sight: &Sight) -> (Cause, u32) {
        let (mut cause, mut oldest, mut later) = (self.cause, NOW, None);
        for (second, snapshot) in self.snapshots.into_iter().rev() {
            if later.is_some_and(|later| later - second > PAUSE_SECONDS) {
                break;
            }
            (later, oldest) = (Some(second), oldest.min(snapshot));
            if let Cause::During(first, _) = &mut cause {
                *first = second;
            }
        }
        let earlier = sight
            .history
            .newest_in(0..oldest)
            .filter(|_| self.touched <= oldest);
        (cause, earlier.map_or(oldest, |one| one.number))
    }
}
