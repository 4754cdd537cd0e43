//! [`File`] and its [`State`]: handles, attributes, and the base of uncommitted bytes.

use super::{
    buffer::WriteBuffer,
    committed::Committed,
    content::Content,
    durability::{Durability, Errors},
    mapping::{Buffered, Mapping},
    open_row::OpenRow,
    origins::Origins,
    pages::KernelPages,
    redo::RedoUse,
    write_lease::WriteLease,
};
use crate::{
    error::Error,
    file::{
        core::Core,
        draft::{DEFERRED_BYTES_MAX, PREDICTED_LEASE},
        locks::Locks,
    },
    link::{Session, Source, Wait},
    outbox::Base,
    record::{FileId, FileJournal},
    write::{Account, Buffers, Share},
};
use bytes::Bytes;
use dfs_host::journal::Recorded;
use dfs_proto::{
    attr::Attr, extent::INLINE_BYTES_MAX, id::InodeId, session::late::Stamp, view::View,
};
use parking_lot::Mutex;
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, AtomicU64},
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

/// The mutable state of a file. One mutex covers all parts, so a change to several is atomic.
#[derive(Debug)]
pub(in crate::file) struct State {
    pub(in crate::file) session: Arc<Session>,
    pub(in crate::file) handles: u32,
    pub(in crate::file) row: OpenRow,
    /// The grant that writes are charged to, once the scope is known.
    pub(in crate::file) account: Option<Account>,
    pub(in crate::file) committed: Committed,
    pub(in crate::file) buffer: WriteBuffer,
    pub(in crate::file) durability: Durability,
    pub(in crate::file) lease: WriteLease,
    pub(in crate::file) redo: RedoUse,
    pub(in crate::file) pages: KernelPages,
    pub(in crate::file) origins: Origins,
    pub(in crate::file) errors: Errors,
    /// Follows `committed` until the file is late. The journal has it while bytes may build on it.
    pub(in crate::file) base: Base,
    pub(in crate::file) base_record: Recorded,
    /// The backlog's last round that the file has completed.
    pub(in crate::file) round: u64,
    /// The backlog has changes of the file, so its content is unknown.
    pub(in crate::file) is_collected: bool,
    /// The file is unusable only because it had no handle after that delivery.
    pub(in crate::file) is_retired: bool,
    pub(in crate::file) mapping: Mapping,
    pub(in crate::file) buffered: Buffered,
    /// The buffer has bytes whose write has succeeded, if it is not empty.
    pub(in crate::file) has_accepted: bool,
    /// The log index of a commit of pages that other clients may not have invalidated yet.
    pub(in crate::file) unawaited: Option<u64>,
    /// A round has dropped the kernel's pages, and the kernel gets no new ones before the collection.
    pub(in crate::file) awaits_collection: bool,
    /// The journal gets the bytes of each write (J9).
    pub(in crate::file) records_writes: bool,
    /// The journal's mark of uncommitted data that a successor cannot send.
    pub(in crate::file) unsent: Option<Recorded>,
}

/// A file that is open.
pub(crate) struct File {
    pub(crate) inode: InodeId,
    /// The generation of the id at the open.
    generation: u64,
    pub(crate) journal: FileJournal,
    pub(in crate::file) core: Arc<Core>,
    pub(in crate::file) state: Mutex<State>,
    /// Serialises the changes other than commits.
    pub(in crate::file) changing: tokio::sync::Mutex<()>,
    /// Serialises commits, and the replies to other changes.
    pub(in crate::file) lane: tokio::sync::Mutex<()>,
    /// Serialises fsyncs.
    pub(in crate::file) sync_lane: tokio::sync::Mutex<()>,
    /// Serialises claims of the write lease.
    pub(in crate::file) claiming: tokio::sync::Mutex<()>,
    /// Signals that a batch advanced or a recall completed.
    pub(in crate::file) progress: Notify,
    /// The dedicated block for large flushes.
    pub(in crate::file) stream: Share,
    pub(crate) locks: Locks,
    /// The file was created without a name and has not been linked yet.
    pub(crate) unnamed: AtomicBool,
    /// An acquisition has opened the file, and no program has since.
    pub(crate) is_unused: AtomicBool,
    /// A lock or a recall of the content came after the last other recall.
    pub(crate) is_contended: AtomicBool,
    /// The handles through which the kernel executes the file.
    pub(crate) runners: AtomicU32,
    /// The file's position among the upcoming ones until its first read, and otherwise 0.
    pub(crate) upcoming_at: AtomicU64,
}

impl File {
    pub(crate) fn new(core: Arc<Core>, session: Arc<Session>, view: View, index: u64) -> File {
        let id = FileId {
            number: core.number(),
            inode: view.attr.inode,
        };
        let journal = FileJournal::new(&core.master.journal, id);
        let locks = Locks::new(journal.clone(), session.id);
        let stream = Share::of(core.minions.width);
        let limits = (core.buffers.clone(), stream.in_flight_max());
        let mut state = State::new(session, journal.clone(), (view, index), limits);
        state.round = core.master.backlog.collected();
        state.origins.confirmed_at = core.now();
        File {
            inode: state.committed.attr.inode,
            generation: core.attrs.reused.generation(state.committed.attr.inode),
            core,
            state: Mutex::new(state),
            changing: tokio::sync::Mutex::new(()),
            lane: tokio::sync::Mutex::new(()),
            unnamed: AtomicBool::new(false),
            is_unused: AtomicBool::new(false),
            is_contended: AtomicBool::new(false),
            runners: AtomicU32::new(0),
            upcoming_at: AtomicU64::new(0),
            sync_lane: tokio::sync::Mutex::new(()),
            claiming: tokio::sync::Mutex::new(()),
            progress: Notify::new(),
            stream,
            locks,
            journal,
        }
    }

    /// Adds a handle. Returns the number of earlier errors, which that handle does not report.
    pub(crate) fn hold(&self) -> u64 {
        let mut state = self.state.lock();
        state.handles += 1;
        state.errors.count()
    }

    /// Returns the number of errors so far. With it, [`File::check`] reports only later ones.
    pub(crate) fn error_count(&self) -> u64 {
        self.state.lock().errors.count()
    }

    /// Removes a handle; returns whether it was the last.
    pub(crate) fn let_go(&self) -> bool {
        let mut state = self.state.lock();
        state.handles -= 1;
        state.handles == 0
    }

    /// Whether exactly one handle is open.
    pub(crate) fn is_alone(&self) -> bool {
        self.state.lock().handles == 1
    }

    /// Whether the file has no handles and nothing left to send.
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.handles == 0
            && !state.row.is_requested()
            && (state.errors.is_lost() || state.buffer.is_empty() && !self.locks.leaving())
    }

    /// Releases the file's dedicated block.
    pub(crate) fn give_back_stream(&self) {
        self.core.blocks.give_back(&self.stream);
    }

    /// Returns the number of writes so far.
    pub(crate) fn writes(&self) -> u64 {
        self.state.lock().buffer.writes()
    }

    /// Whether there are bytes that are not committed.
    pub(crate) fn is_unsent(&self) -> bool {
        self.unsent() > 0
    }

    /// Bytes that are not committed.
    pub(crate) fn unsent(&self) -> u64 {
        self.state.lock().buffer.bytes()
    }

    /// Applies uncommitted writes to `attr`.
    pub(crate) fn overlay(&self, attr: &mut Attr) {
        let mut state = self.state.lock();
        if state.errors.is_lost() {
            return;
        }
        if state.is_collected {
            // A file from an earlier process lacks the backlog's bytes, and `attr` may predate their delivery.
            *attr = merged(&state.committed.attr, attr);
        } else if state.committed.attr.data_version > attr.data_version {
            // A commit completed after these attributes were looked up.
            attr.clone_from(&state.committed.attr);
        }
        self.core.attrs.accesses.overlay(attr);
        state.buffer.overlay(attr);
        state.buffer.note_shown(attr.ctime);
    }

    /// Whether another buffered write would repeat times that a caller has seen (N7).
    /// A ctime that is ahead of the clock advances only once per commit.
    pub(crate) fn would_repeat_times(&self) -> bool {
        let state = self.state.lock();
        let seen = state
            .buffer
            .has_shown_later()
            .then_some(state.committed.attr.ctime);
        drop(state);
        seen.is_some_and(|ctime| {
            let now = self.core.master.now();
            ctime.changed(now, now) != now
        })
    }

    /// Returns the cached attributes with uncommitted writes applied.
    pub(crate) fn attr(&self) -> Attr {
        let state = self.state.lock();
        let mut attr = state.committed.attr.clone();
        self.core.attrs.accesses.overlay(&mut attr);
        state.buffer.overlay(&mut attr);
        attr
    }

    /// Makes the file unusable if its id has passed to another file. Returns whether it has.
    pub(crate) fn lose_if_superseded(&self) -> bool {
        let is_superseded = self.core.attrs.reused.generation(self.inode) != self.generation;
        if is_superseded && self.check_lost().is_ok() {
            self.lose();
        }
        is_superseded
    }

    /// Applies attributes from the reply to an unrelated request.
    pub(crate) fn heard(&self, attr: &Attr, source: Source) {
        if self.lose_if_superseded() {
            return;
        }
        let mut state = self.state.lock();
        let committing = !state.buffer.batches().is_empty();
        match source.deferred {
            0 if state.is_collected => state.committed.attr = merged(&state.committed.attr, attr),
            0 => state.committed.observe(attr, source.index, committing),
            number => state.committed.predict(attr, number),
        }
        self.note_base(&mut state);
    }

    /// Returns the data version of the cached content, unless it is known to be stale.
    pub(in crate::file) fn known_version(&self) -> Option<u64> {
        let state = self.state.lock();
        (!state.committed.stale).then_some(state.committed.attr.data_version)
    }

    /// Applies the master's view of the file.
    pub(crate) fn learn(&self, view: View, index: u64) {
        if self.lose_if_superseded() {
            return;
        }
        let mut state = self.state.lock();
        if !state.is_collected && state.learn(view, index, self.core.times()) {
            let in_log = state.committed.content.is_in_log();
            state.durability.note_fetched(index, in_log);
            state.pages.note_fetched();
        }
        self.note_base(&mut state);
    }

    /// Makes the next use fetch the content.
    pub(crate) fn doubt_content(&self) {
        self.state.lock().committed.doubt();
    }

    /// Queues the file for background write-back, in case no caller waits to commit it.
    pub(in crate::file) fn ages(&self) {
        if self.state.lock().buffer.start_aging() {
            self.core.note_dirty(self.inode);
        }
    }

    /// Reports a new error, once, to a handle that has seen `seen` errors.
    pub(crate) fn check(&self, seen: &mut u64) -> Result<(), Error> {
        self.state.lock().errors.check(self.inode, seen)
    }

    /// Whether the file's changes must take the backlog, or are there.
    pub(in crate::file) fn is_late(&self, state: &State) -> bool {
        !state.errors.is_lost()
            && (state.round < self.core.master.backlog.round()
                || state.session.ended.is_cancelled())
    }

    /// Updates the base after a change of the committed state, unless the file is late.
    pub(in crate::file) fn note_base(&self, state: &mut State) {
        match self.is_late(state) {
            true => self.record_base(state),
            false => self.set_base(state),
        }
    }

    pub(in crate::file) fn set_base(&self, state: &mut State) {
        state.follow_committed();
        self.record_base(state);
    }

    pub(in crate::file) fn record_base(&self, state: &mut State) {
        let is_needed =
            !state.errors.is_lost() && (state.records_writes || !state.buffer.is_empty());
        state.base_record = match is_needed {
            true => self.core.master.journal.write(&state.recorded_base()),
            false => Recorded::default(),
        };
        self.follow_origins(state);
        if (state.origins.has_outdated() || state.lacks_layout()) && state.buffer.start_aging() {
            self.core.note_dirty(self.inode);
        }
    }

    /// Records a possible loss if committed bytes of an ended session are not known to be synced.
    pub(crate) fn doubt_unsynced(&self) {
        let state = self.state.lock();
        if self.core.blocks.lack_sync(state.durability.unsynced()) {
            self.core
                .master
                .lost
                .doubt(&state.committed.attr, self.core.now());
        }
    }

    /// Records an error after which written bytes are dropped. The next fsync reports it even if all
    /// handles are closed first.
    pub(in crate::file) fn record_dropped(&self, errors: &mut Errors, error: &Error) {
        errors.record(error.clone());
        let lost = &self.core.master.lost;
        lost.record_dropped(self.inode, error.clone(), self.core.now());
    }

    /// Whether the session has ended and the file is neither moved nor lost yet.
    pub(crate) fn is_between_sessions(&self) -> bool {
        let state = self.state.lock();
        !state.errors.is_lost() && state.session.ended.is_cancelled()
    }

    /// Waits until the file is no longer late, or is lost.
    pub(crate) async fn settled(&self) -> Result<(), Error> {
        if !self.is_late(&self.state.lock()) {
            return Ok(());
        }
        let until = Instant::now() + self.core.settings.operation_timeout;
        self.wait_until(
            |f| !f.is_late(&f.state.lock()),
            until,
            "the delivery of earlier changes",
        )
        .await
    }

    /// Waits until the backlog has no changes of the file. Fails if they were set aside.
    pub(crate) async fn delivered(&self) -> Result<(), Error> {
        if self.state.lock().is_collected {
            let until = Instant::now() + self.core.settings.operation_timeout;
            self.wait_until(
                |f| !f.state.lock().is_collected,
                until,
                "the delivery of earlier changes",
            )
            .await?;
        }
        let checked = self.check_lost();
        checked.or_else(|error| self.state.lock().is_retired.then_some(()).ok_or(error))
    }

    /// Waits until `done` holds, checking it at each progress notification. Fails if the master refuses
    /// the file's late changes.
    pub(in crate::file) async fn wait_until(
        &self,
        done: impl Fn(&File) -> bool,
        until: Instant,
        what: &'static str,
    ) -> Result<(), Error> {
        let inode = self.inode;
        let mut row = None;
        loop {
            let progress = self.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            if done(self) {
                return Ok(());
            }
            row.get_or_insert_with(|| self.core.waits.write(Wait::File { inode, what }));
            let backlog = &self.core.master.backlog;
            tokio::select! {
                biased;
                waited = timeout_at(until, progress) => waited.map_err(|_| self.gave_up(what))?,
                error = backlog.until_refused(|backlog| backlog.affects(inode)) => return Err(error),
            }
        }
    }

    pub(in crate::file) fn gave_up(&self, what: &str) -> Error {
        Error::TimedOut {
            waited_for: format!("inode {}: {what}", self.inode),
            after: self.core.settings.operation_timeout,
        }
    }

    /// Fails if the file was lost with its session.
    pub(crate) fn check_lost(&self) -> Result<(), Error> {
        match self.state.lock().errors.is_lost() {
            true => Err(Error::HandleLost(self.inode)),
            false => Ok(()),
        }
    }

    /// Returns the session that holds the file open.
    pub(crate) fn session(&self) -> Arc<Session> {
        self.state.lock().session.clone()
    }
}

/// The later of two reports about a file with late changes. Those never shorten it.
fn merged(known: &Attr, reported: &Attr) -> Attr {
    let later = if reported.ctime > known.ctime {
        reported
    } else {
        known
    };
    Attr {
        size: known.size.max(reported.size),
        stored: known.stored.max(reported.stored),
        links: reported.links,
        ..later.clone()
    }
}

impl State {
    pub(super) fn new(
        session: Arc<Session>,
        journal: FileJournal,
        (view, index): (View, u64),
        (buffers, in_flight_max): (Arc<Buffers>, u64),
    ) -> State {
        let committed = Committed::new(view, index);
        let mut durability = Durability::default();
        durability.note_fetched(index, committed.content.is_in_log());
        let mut state = State {
            base: Base::of(Stamp::of(&committed.attr)),
            base_record: Recorded::default(),
            round: 0,
            session,
            handles: 0,
            row: OpenRow::default(),
            account: None,
            buffer: WriteBuffer::new(buffers, committed.attr.mtime, in_flight_max),
            committed,
            durability,
            lease: WriteLease::default(),
            redo: RedoUse::default(),
            pages: KernelPages::default(),
            origins: Origins::default(),
            errors: Errors::new(journal),
            is_collected: false,
            is_retired: false,
            mapping: Mapping::Impossible,
            buffered: Buffered::Released,
            has_accepted: false,
            unawaited: None,
            awaits_collection: false,
            records_writes: false,
            unsent: None,
        };
        state.follow_committed();
        state
    }

    fn follow_committed(&mut self) {
        let (
            base,
            Committed {
                attr,
                content,
                stale,
                ..
            },
        ) = (&mut self.base, &self.committed);
        let stamp = Stamp::of(attr);
        base.stamp = Stamp {
            attributes: stamp.attributes.filter(|_| !stale),
            committing: base.stamp.committing,
            commits_all: base.stamp.commits_all,
            ..stamp
        };
        base.head = match content {
            Content::Inline(bytes) if bytes.len() <= INLINE_BYTES_MAX as usize => bytes.clone(),
            _ => Bytes::new(),
        };
        base.is_small = content.is_in_log()
            && attr.size <= u64::from(INLINE_BYTES_MAX)
            && (base.is_small || base.stamp.committing.is_none());
        base.policy = attr.policy;
    }

    /// Returns the base for a successor, which lacks the origins and so can merge nothing.
    fn recorded_base(&self) -> Base {
        let mut base = self.base.clone();
        let is_merged = self.buffer.batches().iter().any(|batch| batch.is_merged);
        base.stamp
            .version
            .take_if(|_| is_merged || self.buffer.is_outdated());
        base.stamp.mtime.take_if(|_| self.origins.has_outdated());
        base
    }

    /// Removes the journal's mark if no uncommitted data is left.
    pub(in crate::file) fn note_sent(&mut self) {
        self.unsent.take_if(|_| self.buffer.is_empty());
    }

    /// Moves all dirty data into batches and returns their numbers.
    pub(in crate::file) fn take(&mut self) -> Vec<u64> {
        self.buffer.take(&self.committed)
    }

    /// Returns the size, including uncommitted writes.
    pub(in crate::file) fn size(&self) -> u64 {
        self.committed.attr.size.max(self.buffer.end())
    }

    /// Whether this is the first content of a file from a deferred creation, and would fit into a batch.
    pub(in crate::file) fn fits_a_batch(&self) -> bool {
        self.lease.granted() == PREDICTED_LEASE
            && self.committed.attr.size == 0
            && self.buffer.end() <= DEFERRED_BYTES_MAX
    }

    /// Whether the uncommitted data must end at the file's size. A mapping never extends a file.
    pub(in crate::file) fn must_clip(&self) -> bool {
        self.mapping == Mapping::Passed && self.buffered == Buffered::Pages
    }

    /// Whether such data exceeds the known size.
    pub(in crate::file) fn overhangs(&self) -> bool {
        self.must_clip() && self.buffer.end() > self.committed.attr.size
    }

    pub(in crate::file) fn may_write(&self) -> bool {
        self.has_write_lease() && self.lease.takes_writes()
    }

    pub(in crate::file) fn has_write_lease(&self) -> bool {
        // The write lease ends with its session; other clients may have written since.
        self.lease.is_usable() && !self.session.ended.is_cancelled()
    }
}
