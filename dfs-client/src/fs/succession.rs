//! The successor's side of a handover or crash: continues the session in a journal.

use super::{Dfs, reset};
use crate::outbox::{Base, Places, Unlocked, Unsent};
use crate::write::Dirty;
use crate::{
    cache_holder::CacheHolder,
    error::{Error, HandoverError},
    file::{File, core::Core},
    fs::handle::OpenFile,
    link::Session,
    outbox::Entry,
    record::{
        Author, Fact, FileId, Fingerprint, Guard, PageOrigins, Record, Renaming, SessionRecord,
        Written,
    },
    settings::Settings,
    tasks::{self, StaleCache},
};
use dfs_host::{clock::Clock, journal::Journal};
use dfs_proto::session::late::{OutboxChange, Stamp};
use dfs_proto::{
    attr::{Acls, Attr, FileKind},
    change::Change,
    error::FsError,
    id::{COUNTER_BITS, InodeId, SessionId},
    session::{BadReplica, LockWish},
    time::Timestamp,
    wire::Keyring,
};
use futures::future::join_all;
use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Interval between renewals until the client's own tasks run.
const RENEWAL: Duration = Duration::from_millis(200);

/// Attempts to read the journal while the predecessor writes it.
const READS_MAX: usize = 100;

/// No inode is above this one, so its page of holdings has only the minions.
const LAST_INODE: InodeId = InodeId(u64::MAX);

/// The open inodes at the master, each with the log position of its attributes.
type Held = BTreeMap<InodeId, (Attr, u64)>;

/// The content of a journal.
pub(super) struct Inheritance {
    session: SessionRecord,
    files: BTreeMap<FileId, Vec<Fact>>,
    losses: Vec<(Option<InodeId>, Option<Fingerprint>, bool)>,
    entries: BTreeMap<(SessionId, u64), Entry>,
    places: Places,
    folders: Vec<InodeId>,
    renames: Vec<Renaming>,
    guards: Vec<Guard>,
    bases: BTreeMap<InodeId, Base>,
    origins: BTreeMap<InodeId, PageOrigins>,
    written: BTreeMap<InodeId, Vec<Written<'static>>>,
}

fn session_in(journal: &Journal) -> io::Result<SessionRecord> {
    let newest = journal.read()?.into_iter().max();
    newest.ok_or_else(|| io::Error::other("the journal has no session"))
}

/// Stands in for the attributes of a file that is not open at the master.
fn unknown(inode: InodeId) -> Attr {
    let time = Timestamp::default();
    Attr {
        inode,
        kind: FileKind::File,
        mode: 0,
        uid: 0,
        gid: 0,
        links: 1,
        size: 0,
        stored: 0,
        rdev: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        xattrs: 0,
        acls: Acls::default(),
        data_version: 0,
        truncations: 0,
        policy: None,
    }
}

impl Inheritance {
    pub(super) fn read(journal: &Journal) -> Result<Inheritance, HandoverError> {
        let (files, losses, written) = Default::default();
        // A crash can leave a record beside its replacement.
        let (mut entries, mut bases) = (journal.read::<Entry>()?, journal.read::<Base>()?);
        entries.sort_by_key(|entry| entry.step.is_void);
        bases.sort_by_key(|base| {
            (
                base.stamp.version,
                base.stamp.attributes,
                base.stamp.committing,
                !base.stamp.commits_all,
            )
        });
        let origins = journal.read::<PageOrigins>()?.into_iter();
        let mut all = Inheritance {
            session: session_in(journal)?,
            entries: entries
                .into_iter()
                .map(|entry| ((entry.origin, entry.step.number), entry))
                .collect(),
            places: journal.read()?.pop().unwrap_or_default(),
            bases: bases
                .into_iter()
                .map(|base| (base.stamp.inode, base))
                .collect(),
            origins: origins.map(|one| (one.stamp.inode, one)).collect(),
            folders: Vec::new(),
            renames: journal.read()?,
            guards: journal.read()?,
            files,
            losses,
            written,
        };
        for Author { change, program } in journal.read()? {
            if let Some(entry) = all.entries.get_mut(&change) {
                entry.program = Some(program);
            }
        }
        for write in journal.read::<Written<'_>>()? {
            all.written.entry(write.inode).or_default().push(write);
        }
        for record in journal.read()? {
            match record {
                Record::File(file, Fact::Lock(session, _)) if session != all.session.id => {
                    all.files.entry(file).or_default().push(Fact::Lost);
                }
                Record::File(file, fact) => all.files.entry(file).or_default().push(fact),
                Record::Loss {
                    inode,
                    unless,
                    refuses_name,
                } => all.losses.push((inode, unless, refuses_name)),
                Record::RetiredChange | Record::RetiredBatch => {}
                Record::SetAside(folder) => all.folders.push(folder),
                Record::Unrecorded => return Err(HandoverError::Unsent),
            }
        }
        Ok(all)
    }

    /// The files whose written bytes are only in the memory of the journal's writer.
    fn unsent(&self) -> Vec<InodeId> {
        let marked = self
            .files
            .iter()
            .filter(|(_, facts)| facts.contains(&Fact::Unsent));
        marked.map(|(file, _)| file.inode).collect()
    }

    /// Takes the unsent changes. The recorded writes come last, and then the reports of lost ones.
    fn take_entries(&mut self, session: &Session) -> Vec<Entry> {
        let mut entries = Vec::from_iter(std::mem::take(&mut self.entries).into_values());
        let (lost, first) = (self.unsent(), entries.len());
        // The journal has only the time of each file's first write.
        let times = entries
            .iter()
            .map(|entry| entry.step.deferred.time)
            .chain(self.bases.values().map(|base| base.since));
        let time = times.max().unwrap_or_default();
        let base = |inode| {
            self.bases
                .get(&inode)
                .cloned()
                .unwrap_or(Base::of(Stamp::of_content(inode, None)))
        };
        for (inode, mut writes) in std::mem::take(&mut self.written) {
            writes.sort_unstable_by_key(|write| write.number);
            let kills = writes.iter().any(|write| write.kill_privileges);
            let mut dirty = Dirty::new(Arc::default());
            writes
                .iter()
                .for_each(|write| _ = dirty.write(write.offset, &write.bytes));
            entries.extend(base(inode).entries(dirty.take(), time, kills));
        }
        entries.extend(lost.into_iter().flat_map(|inode| {
            base(inode).entries(
                Vec::new(),
                Timestamp::from_nanos(time.as_nanos() + 1),
                false,
            )
        }));
        for entry in &mut entries[first..] {
            (entry.origin, entry.step.number) = (session.id, session.window.lock().queue.skip(0));
        }
        entries
    }

    /// Has a client report the losses. Returns the files that have lost bytes.
    fn pass_losses(&self, core: &Core) -> Vec<InodeId> {
        let (lost, files) = (&core.master.lost, self.unsent());
        lost.record_set_aside(&[], &self.folders);
        lost.inherit_guards(&self.renames, &self.guards);
        let unsent = files.iter().map(|inode| (Some(*inode), None, true));
        for (inode, unless, refuses_name) in self.losses.iter().copied().chain(unsent) {
            lost.inherit(inode, (unless, refuses_name), core.now());
        }
        files
    }

    /// The files that have handles, and neither writes nor locks.
    fn only_read(&self) -> impl Iterator<Item = InodeId> {
        let is_handle = |fact: &Fact| matches!(fact, Fact::Handle { .. });
        let plain = (self.files.iter()).filter(move |(_, facts)| facts.iter().all(is_handle));
        let inodes = plain.map(|(file, _)| file.inode);
        inodes.filter(|inode| !self.bases.contains_key(inode))
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.entries.is_empty() || !self.written.is_empty() || !self.unsent().is_empty()
    }

    pub(super) fn locks(&self) -> Vec<(InodeId, LockWish)> {
        let usable = self
            .files
            .iter()
            .filter(|(_, facts)| !facts.contains(&Fact::Lost));
        let facts = usable.flat_map(|(file, facts)| facts.iter().map(|fact| (file.inode, *fact)));
        facts
            .filter_map(|(inode, fact)| match fact {
                Fact::Lock(_, wish) => Some((inode, wish)),
                _ => None,
            })
            .collect()
    }
}

/// A client that will continue the session of another process.
#[derive(Debug)]
pub struct Successor {
    dfs: Dfs,
    bad: mpsc::Receiver<BadReplica>,
}

/// A client that continues a session. Record the handles again, then commit the journal.
#[derive(Debug)]
pub struct Resumed {
    /// The client.
    pub dfs: Dfs,
    /// The predecessor's handles, with their labels.
    pub handles: Vec<(Arc<OpenFile>, u32)>,
    /// The number of locked ranges.
    pub locks: usize,
    /// The files whose written bytes ended with the predecessor. Their handles fail.
    pub lost: Vec<InodeId>,
    /// Whether the predecessor had finished a handover.
    pub was_handed_over: bool,
    /// Whether the predecessor's session had ended, so that the client continues in a new one.
    pub has_new_session: bool,
    /// Drop this once the cache holder takes invalidations. Other clients wait until then.
    pub detached: DropGuard,
}

impl Successor {
    /// Prepares a client for the journal of [`Dfs::connect_with_journal`]. Changes nothing.
    pub fn new(
        settings: Settings,
        clock: Arc<dyn Clock>,
        cache_holder: Arc<dyn CacheHolder>,
        keyring: Keyring,
        journal: Journal,
    ) -> Result<Successor, Error> {
        let (core, bad) = Core::new(settings, clock, cache_holder, keyring, journal)?;
        Ok(Successor {
            dfs: Dfs::around(core),
            bad,
        })
    }

    /// Repeats the predecessor's [`Dfs::set_top`].
    pub fn set_top(&self, inode: InodeId, path: &str) {
        *self.dfs.core.master.top.lock() = (inode, path.to_owned());
    }

    /// Checks, beside the running predecessor, that the master lets this client use the session.
    pub async fn check(&self) -> Result<(), HandoverError> {
        let master = &self.dfs.core.master;
        let read = || {
            master
                .journal
                .read::<Record>()
                .and_then(|_| session_in(&master.journal))
        };
        let session = (1..READS_MAX)
            .find_map(|_| read().ok())
            .map_or_else(read, Ok)?;
        master.filesystem().get_or_init(|| session.filesystem);
        master.holdings(session.id, LAST_INODE).await?;
        Ok(())
    }

    /// Continues after the predecessor has stopped (J1). Waits for the master up to the operation
    /// timeout. If the session is over, the files move to a new one as after any other end (J8).
    /// After an error, the unsent changes are in `unsent`, as after [`Dfs::save_unsent_in`].
    pub async fn resume(self, unsent: Option<PathBuf>) -> Result<Resumed, HandoverError> {
        self.resume_unless(unsent, std::future::pending()).await
    }

    /// Like [`Successor::resume`], but fails and saves the unsent changes once `stopped` completes.
    pub async fn resume_unless(
        self,
        unsent: Option<PathBuf>,
        stopped: impl Future<Output = ()>,
    ) -> Result<Resumed, HandoverError> {
        let (core, master) = (&self.dfs.core, &self.dfs.core.master);
        let mut inheritance = Inheritance::read(&master.journal)?;
        master.journal.begin();
        core.numbers
            .store(master.journal.first_number(), Ordering::Relaxed);
        let record = inheritance.session;
        let session = master.inherit(&record);
        let entries = inheritance.take_entries(&session);
        if !entries.is_empty() {
            master.backlog.interrupt(session.id, entries);
            master.backlog.adopt(Unsent {
                entries: Vec::new(),
                places: std::mem::take(&mut inheritance.places),
            });
        }
        let reset = tokio::select! {
            reset = self.renewing(&session, self.reset(&session, &inheritance)) => reset,
            () = stopped => Err(Error::ShutDown),
        };
        let held = match reset {
            Ok(held) => held,
            Err(error @ (Error::TimedOut { .. } | Error::ShutDown)) => {
                self.save(unsent, &inheritance).await;
                return Err(error.into());
            }
            Err(error) => {
                tracing::warn!("the session of the previous process cannot be continued: {error}");
                // A session that does not end becomes dormant.
                let _ = master.change(&session, Change::EndSession).await;
                master.end(&session);
                inheritance
                    .losses
                    .extend((!record.is_handed_over).then_some((None, None, false)));
                Held::new()
            }
        };

        let (lost, has_new_session) = (inheritance.pass_losses(core), session.ended.is_cancelled());
        let handles = self.reopen(&session, &inheritance, &held);
        self.close_unused(&session, &held);
        let (attached, until) = (
            master.attached.get_or_init(CancellationToken::new).clone(),
            record.cached_until,
        );
        let detached = attached.clone().drop_guard();
        *core.stale_until.lock() = until;
        let locks = if held.is_empty() {
            0
        } else {
            inheritance.locks().len()
        };
        tasks::start(
            core,
            &self.dfs.table,
            (session, Some(StaleCache { attached, until })),
            self.bad,
        );

        Ok(Resumed {
            dfs: self.dfs,
            handles,
            locks,
            lost,
            was_handed_over: record.is_handed_over,
            has_new_session,
            detached,
        })
    }

    /// Runs `work` with a deadline, and renews the session meanwhile without acknowledging an event.
    async fn renewing<T>(
        &self,
        session: &Session,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let after = self.dfs.core.settings.operation_timeout;
        let renew = async {
            loop {
                // `work` meets the same errors.
                let _ = self.dfs.core.master.events(session, 0).await;
                sleep(RENEWAL).await;
            }
        };
        tokio::select! {
            biased;
            done = work => done,
            _ = timeout(after, renew) => Err(Error::TimedOut { waited_for: "the cluster".to_owned(), after }),
        }
    }

    /// Resets the session, logs the predecessor's unlogged opens (L4), and returns the open inodes.
    async fn reset(
        &self,
        session: &Arc<Session>,
        inheritance: &Inheritance,
    ) -> Result<Held, Error> {
        self.dfs.core.master.learn_squash(session).await?;
        let (core, master, record) = (&self.dfs.core, &self.dfs.core.master, inheritance.session);
        let first = master.holdings(session.id, LAST_INODE).await?;
        core.minions.learn(first.answer.roster);
        // The first renewal gives the lease and the master's time.
        while let Err(Error::TimedOut { .. } | Error::Refused(FsError::Unavailable(_))) =
            master.events(session, 0).await
        {
            sleep(RENEWAL).await;
        }
        // A lone master's restart may have lost changes, and the journal lacks the last positions.
        let is_synced = record.is_handed_over || record.has_short_leases;
        if record.has_ended || !is_synced && first.source.index >> COUNTER_BITS != record.epoch {
            return Err(Error::SessionLost);
        }
        master.open_outbox(session).await;
        if master.backlog.is_pending() && session.has_outbox.load(Ordering::Relaxed) {
            // The reset then leaves the write leases, which protect the unsent changes.
            master
                .change(session, Change::Outbox(OutboxChange::Pin))
                .await?;
        }
        reset::send(master, session, inheritance.locks()).await?;
        let held = self.holdings(session).await?;
        let unlogged = inheritance
            .only_read()
            .filter(|inode| !held.contains_key(inode));
        let opens = Vec::from_iter(unlogged.map(async |inode| {
            // A refused file takes the way of an ended session.
            master
                .change_for_recall(session, &File::plain_open(inode))
                .await
                .is_ok()
        }));
        match join_all(opens).await.contains(&true) {
            true => self.holdings(session).await,
            false => Ok(held),
        }
    }

    async fn holdings(&self, session: &Session) -> Result<Held, Error> {
        let (mut held, mut next) = (Held::new(), Some(InodeId(0)));
        while let Some(after) = next {
            let page = self.dfs.core.master.holdings(session.id, after).await?;
            held.extend(
                page.answer
                    .open
                    .into_iter()
                    .map(|attr| (attr.inode, (attr, page.source.index))),
            );
            next = page.answer.next;
        }
        Ok(held)
    }

    /// Leaves the unsent changes to the next mount, which will not have the locks.
    async fn save(&self, folder: Option<PathBuf>, inheritance: &Inheritance) {
        let Dfs { core, saver, .. } = &self.dfs;
        let backlog = &core.master.backlog;
        if !inheritance.locks().is_empty() {
            // The names of the locked files are unknown here, so any file may be their journal.
            let (inodes, names) = (backlog.unsent().inodes(), Vec::new());
            backlog.note_unlocked(backlog.round(), Unlocked { inodes, names });
        }
        backlog.collect(backlog.round(), Vec::new(), &Default::default());
        let has_folder = folder.is_some_and(|folder| saver.open(folder, None));
        if let Some(left) = saver.close().await {
            tracing::error!("{left}");
            if has_folder {
                core.master.journal.invalidate();
            }
        }
    }

    /// Rebuilds the files that have handles. Those that are not `held` begin in an ended session.
    fn reopen(
        &self,
        session: &Arc<Session>,
        inheritance: &Inheritance,
        held: &Held,
    ) -> Vec<(Arc<OpenFile>, u32)> {
        let Dfs { core, table, .. } = &self.dfs;
        let ended = core.master.session_of(&SessionRecord {
            id: SessionId(0),
            ..inheritance.session
        });
        ended.ended.cancel();
        let mut handles = Vec::new();
        for (FileId { inode, .. }, facts) in &inheritance.files {
            let file = Arc::new(match held.get(inode) {
                Some(attr) => File::inherit(core, session, attr.clone(), facts),
                None => File::inherit(core, &ended, (unknown(*inode), 0), facts),
            });
            inheritance
                .bases
                .get(inode)
                .inspect(|base| file.inherit_base(base, inheritance.origins.get(inode)));
            for fact in facts {
                let Fact::Handle { number, label, .. } = *fact else {
                    continue;
                };
                file.hold();
                table.inherit(file.clone());
                let handle = OpenFile::new(core.clone(), table.clone(), (file.clone(), 0), number);
                if file.locks.ever() {
                    handle.locks_as.get_or_init(|| number);
                }
                handles.push((handle, label));
            }
        }
        handles
    }

    /// Has the inodes without a handle closed in the background, after the late changes.
    fn close_unused(&self, session: &Arc<Session>, held: &Held) {
        let Dfs { core, table, .. } = &self.dfs;
        for (attr, index) in held
            .values()
            .filter(|(attr, _)| table.get(attr.inode).is_none())
        {
            match attr.kind {
                FileKind::File => {
                    table.inherit(Arc::new(File::inherit(
                        core,
                        session,
                        (attr.clone(), *index),
                        &[],
                    )));
                    table.release(attr.inode);
                }
                _ => session
                    .window
                    .update_leases(|leases| leases.close_later([attr.inode])),
            }
        }
    }
}
