//! [`File`] and its [`State`]: handles, attributes, and the move from one session to the next.

use super::{
    buffer::WriteBuffer, committed::Committed, durability::Durability, errors::Errors,
    pages::KernelPages, write_lease::WriteLease,
};
use crate::{
    behind::draft::{DEFERRED_BYTES_MAX, PREDICTED_LEASE},
    core::Core,
    error::Error,
    file::locks::Locks,
    link::{Action, Seen, Session, Source, Step, Steps, Wait},
    record::{FileId, FileJournal},
    write::{Account, Share},
};
use dfs_host::journal::Recorded;
use dfs_proto::{attr::Attr, id::InodeId, view::View};
use parking_lot::Mutex;
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64},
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
    /// The grant that writes are charged to, once the scope is known.
    pub(in crate::file) account: Option<Account>,
    pub(in crate::file) committed: Committed,
    pub(in crate::file) buffer: WriteBuffer,
    pub(in crate::file) durability: Durability,
    pub(in crate::file) lease: WriteLease,
    pub(in crate::file) pages: KernelPages,
    pub(in crate::file) errors: Errors,
    /// The file on which the uncommitted data builds, if a recall could not wait for that data.
    /// Other clients may have changed or removed the file since.
    pub(in crate::file) overtaken: Option<Seen>,
    /// Pages of a mapping were written, which no write lease protects from a truncation.
    pub(in crate::file) is_mapped: bool,
    /// The journal gets the bytes of each write (J9).
    pub(in crate::file) records_writes: bool,
    /// The journal's mark of uncommitted data that a successor cannot send.
    pub(in crate::file) unsent: Option<Recorded>,
}

/// A file that is open.
pub(crate) struct File {
    pub(crate) inode: InodeId,
    pub(crate) journal: FileJournal,
    pub(in crate::file) core: Arc<Core>,
    pub(in crate::file) state: Mutex<State>,
    /// Serialises changes to the inode at the master.
    pub(in crate::file) lane: tokio::sync::Mutex<()>,
    /// Serialises fsyncs.
    pub(in crate::file) sync_lane: tokio::sync::Mutex<()>,
    /// Serialises claims of the write lease.
    pub(in crate::file) claiming: tokio::sync::Mutex<()>,
    /// Signals that a batch advanced or a recall completed.
    pub(in crate::file) progress: Notify,
    /// The dedicated block for large flushes.
    pub(in crate::file) stream: Share,
    /// The lock owners.
    pub(crate) locks: Locks,
    /// The file was created without a name and has not been linked yet.
    pub(crate) unnamed: AtomicBool,
    /// An acquisition has opened the file, and no program has since.
    pub(crate) is_unused: AtomicBool,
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
        let committed = Committed::new(view, index);
        let mut durability = Durability::default();
        durability.note_fetched(index, committed.content.is_in_log());
        let state = State {
            session,
            handles: 0,
            account: None,
            buffer: WriteBuffer::new(core.buffers.clone(), committed.attr.mtime),
            committed,
            durability,
            lease: WriteLease::default(),
            pages: KernelPages::default(),
            errors: Errors::new(journal.clone()),
            overtaken: None,
            is_mapped: false,
            records_writes: false,
            unsent: None,
        };
        File {
            inode: state.committed.attr.inode,
            core,
            state: Mutex::new(state),
            lane: tokio::sync::Mutex::new(()),
            unnamed: AtomicBool::new(false),
            is_unused: AtomicBool::new(false),
            upcoming_at: AtomicU64::new(0),
            sync_lane: tokio::sync::Mutex::new(()),
            claiming: tokio::sync::Mutex::new(()),
            progress: Notify::new(),
            stream: Share::default(),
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

    /// Whether locks of handles that are closed are still being unlocked.
    pub(crate) fn is_unlocking(&self) -> bool {
        self.locks.leaving()
    }

    /// Applies uncommitted writes to `attr`.
    pub(crate) fn overlay(&self, attr: &mut Attr) {
        let state = self.state.lock();
        if state.committed.attr.data_version > attr.data_version {
            // A commit completed after these attributes were looked up.
            attr.clone_from(&state.committed.attr);
        }
        self.core.attrs.accesses.overlay(attr);
        state.buffer.overlay(attr);
    }

    /// Returns the cached attributes with uncommitted writes applied.
    pub(crate) fn attr(&self) -> Attr {
        let state = self.state.lock();
        let mut attr = state.committed.attr.clone();
        self.core.attrs.accesses.overlay(&mut attr);
        state.buffer.overlay(&mut attr);
        attr
    }

    /// Applies attributes from the reply to an unrelated request.
    pub(crate) fn heard(&self, attr: &Attr, source: Source) {
        let mut state = self.state.lock();
        let committing = !state.buffer.batches().is_empty();
        match source.deferred {
            0 => state.committed.observe(attr, source.index, committing),
            number => state.committed.predict(attr, number),
        }
    }

    /// Returns the data version of the cached content, unless it is known to be stale.
    pub(in crate::file) fn known_version(&self) -> Option<u64> {
        let state = self.state.lock();
        (!state.committed.stale).then_some(state.committed.attr.data_version)
    }

    /// Applies the master's view of the file.
    pub(crate) fn learn(&self, view: View, index: u64) {
        let mut state = self.state.lock();
        if state.committed.learn(view, index) {
            let in_log = state.committed.content.is_in_log();
            state.durability.note_fetched(index, in_log);
            state.pages.note_fetched();
        }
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

    /// Whether the file cannot continue: its session ended with more than an open handle, or its
    /// deferred changes were set aside.
    pub(crate) fn is_stranded(&self) -> bool {
        let (deferred, is_done) = {
            let state = self.state.lock();
            let is_done = state.errors.is_lost() && state.buffer.is_empty();
            (state.committed.deferred, is_done)
        };
        let is_void = (1..=self.core.master.lease.abandoned()).contains(&deferred);
        !is_done && (is_void || self.session().ended.is_cancelled() && !self.can_move())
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

    /// Records that this client has removed the file's last name, which also discards its data.
    pub(crate) fn note_removed(&self) {
        self.state.lock().overtaken = None;
    }

    /// Makes the handles fail, and moves the uncommitted data to the backlog.
    pub(crate) fn lose(&self) {
        let mut state = self.state.lock();
        let mut steps = Steps::default();
        if !state.errors.is_lost() && state.session.ended.is_cancelled() && self.locks.any() {
            steps
                .unlocked
                .insert(self.inode, state.committed.attr.data_version);
        }
        state.errors.lose();
        state.lease.end();
        state.take();
        let subject = state.overtaken.take();
        let subject = subject.unwrap_or_else(|| Seen::of(&state.committed.attr));
        let batches = state.buffer.batches();
        // No program can reach the bytes of a removed file again.
        if let Some(last) = batches.back().filter(|_| !subject.is_removed) {
            steps.push(Step {
                action: Action::Write {
                    segments: batches.iter().flat_map(|b| b.segments.clone()).collect(),
                    kill_privileges: batches.iter().any(|batch| batch.kill_privileges),
                },
                time: last.mtime,
                subject,
                replaced: None,
            });
        }
        self.core.master.backlog.append(steps);
        let bytes = state.buffer.clear();
        state.note_sent();
        drop(state);
        // The kernel's pages hold data that will never be committed.
        self.core.attrs.doubt_pages(self.inode);
        self.core.cache_holder.forget_content(self.inode);
        self.core.give_back(bytes);
        self.progress.notify_waiters();
    }

    /// Moves the file to the new session in which it was reopened.
    pub(crate) fn move_to(&self, session: Arc<Session>, view: View, index: u64) {
        let mut state = self.state.lock();
        let unsure = state.durability.abandon_unsynced();
        let in_log = state.durability.covers(state.buffer.writes())
            || state.committed.index <= state.session.synced();
        let is_changed = std::mem::take(&mut state.durability.changed_at) > state.session.synced();
        if unsure || !in_log || is_changed {
            // The data is committed, but no session is left to sync it, so fsync must fail.
            state.errors.record(Error::PerhapsUnsynced(self.inode));
        }
        state.session = session;
        state.lease.end();
        self.locks.move_to(state.session.id);
        state.committed.index = 0;
        state.committed.stale = true;
        drop(state);
        self.learn(view, index);
        // Remote writes between the two sessions caused no recalls.
        self.core.attrs.doubt_pages(self.inode);
        self.core.cache_holder.forget_content(self.inode);
        self.progress.notify_waiters();
    }

    /// Whether the session has ended and the file is neither moved nor lost yet.
    pub(crate) fn is_between_sessions(&self) -> bool {
        let state = self.state.lock();
        !state.errors.is_lost() && state.session.ended.is_cancelled()
    }

    /// Waits until the file has a live session or is lost. Earlier writes would belong to the ended
    /// session.
    pub(crate) async fn settled(&self) -> Result<(), Error> {
        let until = Instant::now() + self.core.settings.operation_timeout;
        self.wait_until(|f| !f.is_between_sessions(), until, "a new session")
            .await
    }

    /// Waits until `done` holds, checking it at each progress notification.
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
            if timeout_at(until, progress).await.is_err() {
                return Err(self.gave_up(what));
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

    /// Whether the file can move to a new session: it has a name, no uncommitted data and no locks.
    pub(crate) fn can_move(&self) -> bool {
        let state = self.state.lock();
        state.buffer.is_empty()
            && state.committed.deferred == 0
            && !state.errors.is_lost()
            && state.committed.attr.links > 0
            && !self.locks.any()
    }

    /// Returns the session that holds the file open.
    pub(crate) fn session(&self) -> Arc<Session> {
        self.state.lock().session.clone()
    }
}

impl State {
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

    /// Whether writes may be buffered.
    pub(in crate::file) fn may_write(&self) -> bool {
        // The write lease ends with its session; other clients may have written since.
        self.lease.is_usable() && !self.session.ended.is_cancelled()
    }
}
