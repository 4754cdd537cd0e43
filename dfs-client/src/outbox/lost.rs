//! Records lost changes by inode, so that no fsync of a concerned file or directory succeeds.
//!
//! Each handle that is open at a loss reports it once. So does each later handle, until one of them
//! has reported it. A loss outlives the handles, because programs often reopen a file to sync it.

use super::entry::Entry;
use crate::program::Program;
use crate::{
    error::Error,
    record::{Fingerprint, Guard, Record, Renaming, Stops},
};
use dfs_host::journal::{Journal, Recorded};
use dfs_proto::{
    attr::Attr,
    id::{COUNTER_BITS, InodeId, SessionId},
};
use dfs_proto::{change::Change, name::Name};
use nix::{errno::Errno, sys::signal::kill, unistd::Pid};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

/// Maximum inodes with a loss of their own. Beyond it, one loss concerns all inodes.
const INODES_MAX: usize = 262_144;

/// Maximum guarded names in the journal.
const RECORDED_NAMES_MAX: usize = 16_384;

/// Handles that are opened this soon after the end of a session also report its losses. Several
/// programs resume at that moment, and each may be about to open and sync the same directory.
const RESUME_TIME: Duration = Duration::from_secs(5);

impl Fingerprint {
    fn of(attr: &Attr) -> Fingerprint {
        Fingerprint {
            version: attr.data_version,
            attributes: Some((attr.ctime, attr.links, attr.mode)),
        }
    }

    fn matches(&self, attr: &Attr) -> bool {
        let other = Fingerprint::of(attr);
        self.version == other.version
            && (self.attributes.is_none() || self.attributes == other.attributes)
    }
}

#[derive(Debug)]
struct Loss {
    number: u64,
    error: Error,
    /// Once the loss is reported, only handles that were opened until this time report it again.
    opened_until: Duration,
    is_reported: bool,
    /// No close has reported the loss, and no rename or link yet.
    refuses_name: bool,
    /// The change has survived if the inode is in this state.
    unless: Option<Fingerprint>,
    /// The loss in the journal, until it is reported.
    record: Recorded,
}

/// One handle's position among the losses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observer {
    opened: Duration,
    seen: u64,
}

impl Observer {
    pub(crate) fn opened_at(opened: Duration) -> Observer {
        Observer { opened, seen: 0 }
    }
}

impl Loss {
    fn concerns(&self, observer: &Observer) -> bool {
        self.number > observer.seen && (!self.is_reported || observer.opened <= self.opened_until)
    }
}

#[derive(Debug, Default)]
struct State {
    /// The applied changes that the master is not known to have synced, by log position.
    unsynced: VecDeque<(u64, InodeId, Fingerprint)>,
    /// The first log position of the current session's epoch.
    epoch_start: u64,
    /// The losses by inode; `None` stands for all inodes.
    losses: HashMap<Option<InodeId>, Loss>,
    last: u64,
    /// A loss has occurred since the last [`Losses::report_any`].
    is_any: bool,
    /// The cause of the last loss of bytes since [`Losses::report_dropped`].
    dropped: Option<Error>,
    /// The programs whose changes were set aside, until their next change of a name.
    programs: Vec<(u32, InodeId, Recorded)>,
    /// Those that have got their error only from a removal.
    cleaners: Vec<(u32, InodeId, Recorded)>,
    /// The names that those changes made, until the program makes or removes them again.
    names: HashMap<(u32, InodeId, Name), (InodeId, Recorded)>,
    /// The folders that have those changes.
    folders: Vec<(InodeId, Recorded)>,
    /// The renames that a crash has failed, until their program uses the source again.
    renames: Vec<(Renaming, Recorded)>,
    journal: Journal,
}

impl State {
    /// Stops a later change of a program, also after a crash or a reload.
    fn guard(&mut self, guard: Guard) {
        let (id, subject) = (guard.program, guard.subject);
        let record = match guard.stops {
            Stops::Any if self.programs.last().is_some_and(|last| last.0 == id) => return,
            Stops::Name(..) if self.names.len() >= RECORDED_NAMES_MAX => Recorded::default(),
            _ => self.journal.write(&guard),
        };
        match guard.stops {
            Stops::Any => self.programs.push((id, subject, record)),
            Stops::Rename => self.cleaners.push((id, subject, record)),
            Stops::Name(parent, name) => {
                self.names.insert((id, parent, name), (subject, record));
            }
        }
    }

    fn record(
        &mut self,
        inode: InodeId,
        error: Error,
        until: Duration,
        unless: Option<Fingerprint>,
    ) {
        let (mut key, mut unless) = (Some(inode), unless);
        if self.losses.len() >= INODES_MAX {
            self.losses.clear();
            (key, unless) = (None, None);
        }
        // The refutation of this doubt must not hide the loss of an earlier session.
        let is_certain = |loss: &Loss| {
            !loss.is_reported && (loss.unless.is_none() || loss.opened_until != until)
        };
        let unless = unless.filter(|_| !self.losses.get(&key).is_some_and(is_certain));
        let refuses_name = !matches!(error, Error::Refused(_));
        self.insert(key, error, until, (unless, refuses_name));
    }

    fn insert(
        &mut self,
        key: Option<InodeId>,
        error: Error,
        until: Duration,
        (unless, refuses_name): (Option<Fingerprint>, bool),
    ) {
        self.last += 1;
        let loss = Loss {
            record: self.journal.write(&Record::Loss {
                inode: key,
                unless,
                refuses_name,
            }),
            number: self.last,
            refuses_name,
            error,
            opened_until: until,
            is_reported: false,
            unless,
        };
        self.losses.insert(key, loss);
    }

    fn doubt(&mut self, inode: InodeId, state: Fingerprint, now: Duration) {
        self.record(
            inode,
            Error::PerhapsUnsynced(inode),
            now + RESUME_TIME,
            Some(state),
        );
    }

    fn refute(&mut self, attr: &Attr) {
        let loss = self.losses.get(&Some(attr.inode));
        if loss
            .and_then(|loss| loss.unless)
            .is_some_and(|unless| unless.matches(attr))
        {
            self.losses.remove(&Some(attr.inode));
        }
    }
}

/// The losses of a client.
#[derive(Debug, Default)]
pub(crate) struct Losses(Mutex<State>);

impl Losses {
    pub(crate) fn new(journal: Journal) -> Losses {
        Losses(Mutex::new(State {
            journal,
            ..State::default()
        }))
    }

    /// Records a loss that an earlier process has not reported; see [`Record::Loss`].
    pub(crate) fn inherit(
        &self,
        inode: Option<InodeId>,
        terms: (Option<Fingerprint>, bool),
        now: Duration,
    ) {
        let error = inode.map_or(Error::SessionLost, Error::HandleLost);
        self.0.lock().insert(inode, error, now, terms);
    }

    /// Continues the guards of an earlier process, except those of ended threads.
    pub(crate) fn inherit_guards(&self, renames: &[Renaming], guards: &[Guard]) {
        let runs = |id: u32| kill(Pid::from_raw(id.cast_signed()), None) != Err(Errno::ESRCH);
        let state = &mut *self.0.lock();
        for rename in renames.iter().filter(|one| runs(one.program)) {
            let record = state.journal.write(rename);
            state.renames.push((rename.clone(), record));
        }
        for guard in guards.iter().filter(|one| runs(one.program)) {
            state.guard(guard.clone());
        }
    }

    /// Takes the calling program's failed rename of this name.
    pub(crate) fn take_rename(&self, parent: InodeId, name: &Name) -> Option<Renaming> {
        let source = (Program::current()?.id, parent, name);
        let renames = &mut self.0.lock().renames;
        renames
            .extract_if(.., |(one, _)| {
                (one.program, one.parent, &one.name) == source
            })
            .next()
            .map(|(rename, _)| rename)
    }

    /// Notes a change at log position `index` that left these attributes.
    pub(crate) fn note_applied<'a>(
        &self,
        index: u64,
        attrs: impl IntoIterator<Item = &'a Attr>,
        now: Duration,
    ) {
        let mut state = self.0.lock();
        for attr in attrs {
            state
                .unsynced
                .push_back((index, attr.inode, Fingerprint::of(attr)));
        }
        // The reply may arrive after the end of its session.
        if index < state.epoch_start {
            let start = state.epoch_start;
            Losses::doubt_before(&mut state, start, now);
        }
    }

    /// Notes that the master's log is synced up to this position.
    pub(crate) fn note_synced(&self, index: u64) {
        let mut state = self.0.lock();
        state.unsynced.retain(|(at, ..)| *at > index);
    }

    /// Whether no applied change awaits a sync of the log.
    pub(crate) fn are_all_synced(&self) -> bool {
        self.0.lock().unsynced.is_empty()
    }

    /// Begins a new session. The master may have lost the unsynced changes of earlier epochs. Returns
    /// the last position of the others, which the new session must have the master confirm.
    pub(crate) fn begin(&self, session: SessionId, now: Duration) -> u64 {
        let mut state = self.0.lock();
        Losses::doubt_before(&mut state, session.0 >> COUNTER_BITS << COUNTER_BITS, now);
        state.unsynced.iter().map(|(at, ..)| *at).max().unwrap_or(0)
    }

    fn doubt_before(state: &mut State, start: u64, now: Duration) {
        state.epoch_start = start;
        for (at, inode, after) in std::mem::take(&mut state.unsynced) {
            match at < start {
                true => {
                    state.is_any = true;
                    state.doubt(inode, after, now);
                }
                false => state.unsynced.push_back((at, inode, after)),
            }
        }
    }

    /// Records that a file's bytes are lost unless it still has this data version.
    pub(crate) fn doubt(&self, attr: &Attr, now: Duration) {
        let mut state = self.0.lock();
        state.dropped = Some(Error::PerhapsUnsynced(attr.inode));
        let bytes = Fingerprint {
            version: attr.data_version,
            attributes: None,
        };
        if state
            .losses
            .get(&Some(attr.inode))
            .is_none_or(|loss| loss.is_reported)
        {
            state.doubt(attr.inode, bytes, now);
        }
    }

    /// Drops the doubt about an inode if its attributes at log position `index` show the change.
    pub(crate) fn refute(&self, attr: &Attr, index: u64) {
        let mut state = self.0.lock();
        if !state.losses.is_empty() && index >= state.epoch_start {
            state.refute(attr);
        }
    }

    /// Records that late changes of these inodes have not reached their place.
    pub(crate) fn record_unapplied(
        &self,
        inodes: impl IntoIterator<Item = InodeId>,
        now: Duration,
    ) {
        let mut state = self.0.lock();
        state.is_any = true;
        for inode in inodes {
            state.record(inode, Error::HandleLost(inode), now + RESUME_TIME, None);
        }
    }

    /// Records the programs of the last such changes, and the folders that have them.
    pub(crate) fn record_set_aside(&self, entries: &[Entry], folders: &[InodeId]) {
        let mut state = self.0.lock();
        for (id, entry) in entries
            .iter()
            .filter_map(|entry| Some((entry.program?, entry)))
        {
            let name = entry.name().map(|(at, name)| Stops::Name(at, name.clone()));
            for stops in [Stops::Any].into_iter().chain(name) {
                state.guard(Guard {
                    program: id,
                    subject: entry.step.subject,
                    stops,
                });
            }
        }
        for &folder in folders {
            let record = state.journal.write(&Record::SetAside(folder));
            state.folders.push((folder, record));
        }
    }

    pub(crate) fn folders(&self) -> Vec<InodeId> {
        self.0
            .lock()
            .folders
            .iter()
            .map(|(folder, _)| *folder)
            .collect()
    }

    /// Fails once for a program whose changes were set aside, because its next change would build on them.
    /// Also stops its clean-up of their names, which may have another client's lock file by now.
    ///
    /// Programs ignore a failed removal, as git does for a temporary object. Their next rename, which would
    /// publish a reference to the missing file, then fails too.
    pub(crate) fn check_program(&self, change: &Change) -> Result<(), Error> {
        let Some(Program { id, .. }) = Program::current() else {
            return Ok(());
        };
        let state = &mut *self.0.lock();
        let take = |all: &mut Vec<(u32, InodeId, Recorded)>| {
            let last = all.extract_if(.., |one| one.0 == id).last();
            last.map(|one| one.1)
        };
        let first = take(&mut state.programs);
        let first = match change {
            Change::Unlink { .. } | Change::Rmdir { .. } | Change::Remove { .. } => {
                first.inspect(|&subject| {
                    state.guard(Guard {
                        program: id,
                        subject,
                        stops: Stops::Rename,
                    });
                })
            }
            Change::Rename { .. } => first.or(take(&mut state.cleaners)),
            _ => first,
        };
        let names = &mut state.names;
        let named = match change {
            _ if names.is_empty() => None,
            Change::Rename { parent, name, .. } => {
                names.get(&(id, *parent, name.clone())).map(|one| one.0)
            }
            Change::Unlink { parent, name }
            | Change::Rmdir { parent, name }
            | Change::Remove { parent, name, .. } => {
                names.remove(&(id, *parent, name.clone())).map(|one| one.0)
            }
            Change::Make { parent, name, .. } | Change::Link { parent, name, .. } => {
                names.remove(&(id, *parent, name.clone()));
                None
            }
            _ => None,
        };
        first
            .or(named)
            .map_or(Ok(()), |inode| Err(Error::HandleLost(inode)))
    }

    /// Records that written bytes of a file were refused and dropped.
    pub(crate) fn record_dropped(&self, inode: InodeId, error: Error, now: Duration) {
        let mut state = self.0.lock();
        state.dropped = Some(error.clone());
        state.record(inode, error, now, None);
    }

    /// Fails once after any file has or may have lost bytes.
    pub(crate) fn report_dropped(&self) -> Result<(), Error> {
        self.0.lock().dropped.take().map_or(Ok(()), Err)
    }

    /// The error that [`Losses::report_any`] or [`Losses::report_dropped`] has yet to return.
    pub(crate) fn unreported(&self) -> Result<(), Error> {
        let state = self.0.lock();
        let any = state.is_any.then_some(Error::SessionLost);
        any.or_else(|| state.dropped.clone()).map_or(Ok(()), Err)
    }

    /// Drops the loss of a file whose content is replaced as a whole.
    pub(crate) fn forget(&self, inode: InodeId) {
        self.0.lock().losses.remove(&Some(inode));
    }

    pub(crate) fn inodes(&self) -> Vec<InodeId> {
        self.0.lock().losses.keys().flatten().copied().collect()
    }

    /// Reports a loss only to the handles that are open by `now`.
    pub(crate) fn close(&self, inode: InodeId, now: Duration) {
        if let Some(loss) = self.0.lock().losses.get_mut(&Some(inode)) {
            (loss.is_reported, loss.opened_until) = (true, now);
            loss.record = Recorded::default();
        }
    }

    /// Whether [`Losses::refute`] needs the inode's current attributes.
    pub(crate) fn is_in_doubt(&self, inode: InodeId) -> bool {
        let state = self.0.lock();
        let loss = state.losses.get(&Some(inode));
        loss.is_some_and(|loss| loss.unless.is_some())
    }

    /// Whether the first rename or link of a file after the end of a session must fail, given its
    /// current attributes.
    pub(crate) fn refuses_name(&self, attr: &Attr) -> bool {
        let mut state = self.0.lock();
        state.refute(attr);
        let loss = state.losses.get_mut(&Some(attr.inode));
        loss.is_some_and(|loss| std::mem::take(&mut loss.refuses_name) && !loss.is_reported)
    }

    /// Whether changes of this inode are or may be lost.
    pub(crate) fn has(&self, inode: InodeId) -> bool {
        self.0.lock().losses.contains_key(&Some(inode))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().losses.is_empty()
    }

    /// Reports a loss of `inode` to a handle.
    pub(crate) fn report(
        &self,
        inode: InodeId,
        observer: &mut Observer,
        now: Duration,
    ) -> Result<(), Error> {
        let mut state = self.0.lock();
        let mut outcome = Ok(());
        for key in [None, Some(inode)] {
            if let Some(loss) = state.losses.get_mut(&key).filter(|l| l.concerns(observer)) {
                if !std::mem::replace(&mut loss.is_reported, true) {
                    loss.record = Recorded::default();
                    loss.opened_until = loss.opened_until.max(now);
                }
                outcome = Err(loss.error.clone());
            }
        }
        observer.seen = state.last;
        outcome
    }

    /// Fails once after the end of a session has caused any loss.
    pub(crate) fn report_any(&self) -> Result<(), Error> {
        match std::mem::take(&mut self.0.lock().is_any) {
            true => Err(Error::SessionLost),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: fn(u64) -> Duration = Duration::from_secs;

    #[test]
    fn the_guards_of_a_running_program_outlast_many_processes() {
        let (id, parent, subject) = (std::process::id(), InodeId(7), InodeId(8));
        let name = Name::new(b"index.lock").unwrap();
        let mut guards = [id, 1 << 30]
            .map(|program| Guard {
                program,
                subject,
                stops: Stops::Name(parent, name.clone()),
            })
            .to_vec();
        let mut losses = Losses::default();
        for _ in 0..3 {
            let journal = Journal::create().unwrap();
            losses = Losses::new(journal.clone());
            losses.inherit_guards(&[], &guards);
            guards = journal.read().unwrap();
            assert_eq!(guards.len(), 1);
        }
        Program::enter(Some(Program { id, uid: 0, gid: 0 }));
        let unlink = Change::Unlink { parent, name };
        assert_eq!(
            losses.check_program(&unlink),
            Err(Error::HandleLost(subject))
        );
        assert!(losses.0.lock().journal.read::<Guard>().unwrap().is_empty());
    }

    #[test]
    fn each_handle_of_the_inode_reports_a_loss_once() {
        let (losses, lost, other) = (Losses::default(), InodeId(7), InodeId(8));
        losses.record_unapplied([lost], AT(100));
        let fails =
            |inode, observer: &mut Observer, now| losses.report(inode, observer, AT(now)).is_err();
        let mut handles = [50, 150, 190].map(|opened| Observer::opened_at(AT(opened)));
        assert!(!fails(other, &mut Observer::opened_at(AT(50)), 101));
        for handle in &mut handles {
            assert!(fails(lost, handle, 200) && !fails(lost, handle, 200));
        }
        assert!(!fails(lost, &mut Observer::opened_at(AT(201)), 202));
    }

    #[test]
    fn too_many_losses_concern_every_inode() {
        let losses = Losses::default();
        losses.record_unapplied((0..=INODES_MAX as u64).map(InodeId), AT(1));
        let mut observer = Observer::opened_at(AT(99));
        assert!(losses.report(InodeId(5), &mut observer, AT(99)).is_err());
    }

    #[test]
    fn a_program_that_ignores_a_failed_removal_cannot_publish_its_result() {
        let (losses, parent, name) = (Losses::default(), InodeId::ROOT, Name::new(b"a").unwrap());
        losses.0.lock().guard(Guard {
            program: 7,
            subject: InodeId(9),
            stops: Stops::Any,
        });
        Program::enter(Some(Program {
            id: 7,
            uid: 0,
            gid: 0,
        }));
        let removal = Change::removal(parent, name.clone(), false, None);
        let rename = Change::Rename {
            parent,
            name: name.clone(),
            new_parent: parent,
            new_name: name,
            mode: dfs_proto::change::RenameMode::Replace,
        };
        let passes =
            [&removal, &removal, &rename, &rename].map(|one| losses.check_program(one).is_ok());
        assert_eq!(passes, [false, true, false, true]);
    }
}
