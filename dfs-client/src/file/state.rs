//! The in-memory state of an open file: dirty data, in-flight batches, leases and errors.

use super::{
    content::Content,
    lease::{Invalidation, Write},
    locks::Locks,
};
use crate::{
    core::Core,
    error::Error,
    link::Session,
    write::{Account, Charge, Dirty, Sent, Share},
};
use bytes::Bytes;
use dfs_proto::{
    attr::Attr,
    extent::FileRange,
    id::{BlockId, InodeId},
    time::Timestamp,
    view::View,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::{sync::Notify, time::Instant};

/// In-flight bytes per file above which no further write-back starts early.
pub(super) const IN_FLIGHT_MAX: u64 = 16 << 20;

/// Maximum segments per batch, and thus extents per commit.
const SEGMENTS_MAX: usize = 4096;

/// Contiguous dirty bytes that trigger write-back.
const STREAM_BYTES: usize = 1 << 20;

/// The progress of a batch.
#[derive(Debug)]
pub(super) enum Stage {
    /// Small enough for the master: nothing goes to minions.
    Inline,
    /// In flight to minions.
    Sending,
    /// On every replica: ready to be committed.
    Sent(Sent),
}

/// A group of whole write requests in flight. Batches are in write order.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) number: u64,
    pub(super) segments: Vec<(u64, Bytes)>,
    pub(super) bytes: u64,
    pub(super) mtime: Timestamp,
    pub(super) kill_privileges: bool,
    pub(super) stage: Stage,
    /// The file's write count at the end of this batch.
    pub(super) writes: u64,
    /// Granted space, held until the batch is committed or dropped.
    charges: Vec<Charge>,
}

impl Batch {
    pub(super) fn end(&self) -> u64 {
        let ends = self.segments.iter().map(|(at, b)| at + b.len() as u64);
        ends.max().unwrap_or(0)
    }
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) session: Arc<Session>,
    /// The committed attributes.
    pub(super) attr: Attr,
    /// The log index of `attr` and `content`.
    pub(super) index: u64,
    /// The content at `attr.data_version`.
    pub(super) content: Content,
    /// Another client changed the content: refresh before the next read.
    pub(super) moved: bool,
    pub(super) dirty: Dirty,
    dirty_mtime: Timestamp,
    kill_privileges: bool,
    /// Whether the file is queued for a call of [`File::aged`].
    pub(super) aging: bool,
    pub(super) batches: VecDeque<Batch>,
    next_batch: u64,
    /// Writes so far.
    pub(super) writes: u64,
    /// The number of writes synced on all replicas.
    pub(super) durable: u64,
    /// Whether all data is synced that was committed by other clients, or by this one before the
    /// open.
    pub(super) foreign_synced: bool,
    /// The log index at which the content was fetched. It covers all known remote changes.
    pub(super) learned: u64,
    /// Committed bytes that are not known to be on disk, by block and end.
    pub(super) unsynced: BTreeMap<BlockId, u32>,
    /// The master refused a commit because it would have replaced synced bytes: sync before.
    pub(super) overwrites: bool,
    pub(super) errors: u64,
    error: Option<Error>,
    pub(super) lost: bool,
    /// The grant that writes are charged to, once the scope is known.
    pub(super) account: Option<Account>,
    /// The granted space that `dirty` occupies.
    pub(super) charges: Vec<Charge>,
    pub(super) handles: u32,
    /// This client holds the write lease.
    pub(super) claimed: bool,
    /// The numbers of the last granted and the last released write lease.
    pub(super) granted: u64,
    pub(super) given_up: u64,
    /// The times of the last grant and the last write.
    pub(super) granted_at: Duration,
    pub(super) written_at: Duration,
    /// Writes that claimed the lease and are not buffered yet.
    pub(super) owed: u32,
    /// The write lease is being released, so writes wait.
    pub(super) sharing: bool,
    /// Truncating opens in progress.
    pub(super) truncating: u32,
    /// The number of completed recalls.
    pub(super) recalls: u64,
    /// The time of the kernel's last read into its page cache.
    pub(super) paged: Option<Duration>,
    /// The ranges that the kernel must invalidate before the content may change.
    pub(super) invalidation: Option<Invalidation>,
    /// Writes that are not yet acknowledged.
    pub(super) waiting: Vec<Write>,
    /// The total number of writes registered in `waiting`.
    pub(super) waited: u64,
}

/// A file that is open.
pub(crate) struct File {
    pub(crate) inode: InodeId,
    pub(super) core: Arc<Core>,
    pub(super) state: Mutex<State>,
    /// Serialises changes to the inode at the master.
    pub(super) lane: tokio::sync::Mutex<()>,
    /// Serialises fsyncs.
    pub(super) sync_lane: tokio::sync::Mutex<()>,
    /// Serialises claims of the write lease.
    pub(super) claiming: tokio::sync::Mutex<()>,
    /// Signals that a batch advanced or a recall completed.
    pub(super) progress: Notify,
    /// The dedicated block for large flushes.
    pub(super) stream: Share,
    /// The lock owners.
    pub(crate) locks: Locks,
    /// The file was created without a name and has not been linked yet.
    pub(crate) unnamed: AtomicBool,
}

impl File {
    pub(crate) fn new(core: Arc<Core>, session: Arc<Session>, view: View, index: u64) -> File {
        let content = Content::of(view.content);
        let state = State {
            session,
            index,
            foreign_synced: content.is_in_log(),
            learned: index,
            content,
            moved: false,
            dirty: Dirty::new(core.buffers.clone()),
            dirty_mtime: view.attr.mtime,
            kill_privileges: false,
            aging: false,
            batches: VecDeque::new(),
            next_batch: 0,
            writes: 0,
            durable: 0,
            unsynced: BTreeMap::new(),
            overwrites: false,
            errors: 0,
            error: None,
            lost: false,
            account: None,
            charges: Vec::new(),
            handles: 0,
            claimed: false,
            granted: 0,
            given_up: 0,
            granted_at: Duration::ZERO,
            written_at: Duration::ZERO,
            owed: 0,
            sharing: false,
            truncating: 0,
            recalls: 0,
            paged: None,
            invalidation: None,
            waiting: Vec::new(),
            waited: 0,
            attr: view.attr,
        };
        File {
            inode: state.attr.inode,
            core,
            state: Mutex::new(state),
            lane: tokio::sync::Mutex::new(()),
            unnamed: AtomicBool::new(false),
            sync_lane: tokio::sync::Mutex::new(()),
            claiming: tokio::sync::Mutex::new(()),
            progress: Notify::new(),
            stream: Share::default(),
            locks: Locks::default(),
        }
    }

    /// Adds a handle. Returns the number of earlier errors, which that handle does not report.
    pub(crate) fn hold(&self) -> u64 {
        let mut state = self.state.lock();
        state.handles += 1;
        state.errors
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
        let unsent = !state.dirty.is_empty() || !state.batches.is_empty();
        state.handles == 0 && (state.lost || !unsent && !self.locks.leaving())
    }

    /// Releases the file's dedicated block.
    pub(crate) fn give_back_stream(&self) {
        self.core.blocks.give_back(&self.stream);
    }

    /// Whether there are bytes that are not committed.
    pub(crate) fn is_unsent(&self) -> bool {
        self.unsent() > 0
    }

    /// Bytes that are not committed.
    pub(crate) fn unsent(&self) -> u64 {
        let state = self.state.lock();
        let under_way = state.batches.iter().map(|batch| batch.bytes);
        state.dirty.bytes() + under_way.sum::<u64>()
    }

    /// Whether locks of handles that are closed are still being unlocked.
    pub(crate) fn is_unlocking(&self) -> bool {
        self.locks.leaving()
    }

    /// Applies uncommitted writes to `attr`.
    pub(crate) fn overlay(&self, attr: &mut Attr) {
        let state = self.state.lock();
        if state.attr.data_version > attr.data_version {
            // A commit completed after these attributes were looked up.
            attr.clone_from(&state.attr);
        }
        self.core.attrs.accesses.overlay(attr);
        state.overlay(attr);
    }

    /// Returns the cached attributes with uncommitted writes applied.
    pub(crate) fn attr(&self) -> Attr {
        let state = self.state.lock();
        let mut attr = state.attr.clone();
        self.core.attrs.accesses.overlay(&mut attr);
        state.overlay(&mut attr);
        attr
    }

    /// Applies attributes from the reply to an unrelated request.
    pub(crate) fn heard(&self, attr: &Attr, index: u64) {
        let mut state = self.state.lock();
        let is_known = (index, attr.data_version) == (state.index, state.attr.data_version);
        if is_known || state.is_older(attr, index) {
            return;
        }
        // With a batch in flight, the reply to its commit reveals any remote change.
        let own = !state.batches.is_empty();
        if attr.data_version != state.attr.data_version && !own {
            state.moved = true;
        } else if attr.data_version == state.attr.data_version {
            state.attr.clone_from(attr);
            state.index = index;
        }
    }

    /// Returns the data version of the cached content, unless it is known to be stale.
    pub(super) fn known_version(&self) -> Option<u64> {
        let state = self.state.lock();
        (!state.moved).then_some(state.attr.data_version)
    }

    /// Applies the master's view of the file.
    pub(crate) fn learn(&self, view: View, index: u64) {
        let mut state = self.state.lock();
        if state.is_older(&view.attr, index) {
            return;
        }
        if view.attr.data_version != state.attr.data_version || state.moved {
            state.content = Content::of(view.content);
            state.foreign_synced = state.content.is_in_log();
            state.learned = index;
            state.moved = false;
            // No lease covers content fetched during an invalidation.
            if let Some(invalidation) = &mut state.invalidation {
                invalidation.was_leased = false;
            }
        } else {
            state.content.learn(view.content);
        }
        state.attr = view.attr;
        state.index = index;
    }

    /// Buffers a write and returns its offset. Returns `None` if `claimed` is set and the write
    /// lease is missing. The caller has reserved dirty-byte budget; this releases any unused part.
    pub(crate) fn put(
        self: &Arc<Self>,
        offset: Option<u64>,
        data: &[u8],
        kill_privileges: bool,
        claimed: bool,
        charge: &mut Option<Charge>,
    ) -> Result<Option<u64>, Error> {
        let mtime = self.core.master.now();
        let now = self.core.now();
        let mut state = self.state.lock();
        if state.lost || (claimed && !state.may_write()) {
            let lost = state.lost;
            drop(state);
            self.core.give_back(data.len() as u64);
            return match lost {
                true => Err(Error::HandleLost(self.inode)),
                false => Ok(None),
            };
        }
        let offset = offset.unwrap_or_else(|| state.size());
        if let Some(charge) = charge.take() {
            charge.add_to(&mut state.charges);
        }
        let before = state.dirty.bytes();
        let grown = state.dirty.write(offset, data);
        let spare = data.len() as u64 - (state.dirty.bytes() - before);
        state.writes += 1;
        state.written_at = now;
        state.dirty_mtime = mtime;
        state.kill_privileges |= kill_privileges;
        let aging = std::mem::replace(&mut state.aging, true);
        let much = grown >= STREAM_BYTES || state.dirty.segments() >= SEGMENTS_MAX;
        let kick = much && state.in_flight() < IN_FLIGHT_MAX;
        drop(state);
        if spare > 0 {
            self.core.give_back(spare);
        }
        if !aging {
            self.core.note_dirty(self.inode);
        }
        if kick {
            self.kick();
        }
        Ok(Some(offset))
    }

    /// Queues the file for background write-back, in case no caller waits to commit it.
    pub(super) fn ages(&self) {
        if !std::mem::replace(&mut self.state.lock().aging, true) {
            self.core.note_dirty(self.inode);
        }
    }

    /// Starts write-back once the file's dirty data has aged.
    pub(crate) fn aged(self: &Arc<Self>) {
        self.state.lock().aging = false;
        if self.is_unsent() {
            self.kick();
        }
    }

    /// Reports a new error, once, to a handle that has seen `seen` errors.
    pub(crate) fn check(&self, seen: &mut u64) -> Result<(), Error> {
        let state = self.state.lock();
        if state.lost {
            return Err(Error::HandleLost(self.inode));
        }
        if *seen < state.errors {
            *seen = state.errors;
            return Err(state.error.clone().unwrap_or(Error::ShutDown));
        }
        Ok(())
    }

    /// Discards uncommitted data after its session has ended.
    pub(crate) fn lose(&self) {
        let mut state = self.state.lock();
        state.lost = true;
        state.claimed = false;
        state.charges.clear();
        let mut bytes = state.dirty.cut(0);
        bytes += state.batches.drain(..).map(|b| b.bytes).sum::<u64>();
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
        let unsure = !std::mem::take(&mut state.unsynced).is_empty();
        let in_log = state.durable >= state.writes || state.index <= state.session.synced();
        if unsure || !in_log {
            // The data is committed, but no session is left to sync it, so fsync must fail.
            state.failed(Error::PerhapsUnsynced(self.inode));
        }
        state.session = session;
        state.claimed = false;
        self.locks.are_of_another_session();
        state.index = 0;
        state.moved = true;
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
        !state.lost && state.session.ended.is_cancelled()
    }

    /// Waits until the file has a live session or is lost. Earlier writes would belong to the ended
    /// session.
    pub(crate) async fn settled(&self) -> Result<(), Error> {
        let until = Instant::now() + self.core.settings.operation_timeout;
        self.wait_until(|f| !f.is_between_sessions(), until, "a new session")
            .await
    }

    /// Fails if the file was lost with its session.
    pub(crate) fn check_lost(&self) -> Result<(), Error> {
        match self.state.lock().lost {
            true => Err(Error::HandleLost(self.inode)),
            false => Ok(()),
        }
    }

    /// Whether the file can move to a new session: it has a name, no uncommitted data and no locks.
    pub(crate) fn can_move(&self) -> bool {
        let state = self.state.lock();
        let unsent = !state.dirty.is_empty() || !state.batches.is_empty();
        !unsent && !state.lost && state.attr.links > 0 && !self.locks.any()
    }

    /// Returns the session that holds the file open.
    pub(crate) fn session(&self) -> Arc<Session> {
        self.state.lock().session.clone()
    }
}

impl State {
    /// Whether `attr` predates the cached attributes. Batched changes share a log index and reply
    /// in any order, so the data version breaks ties.
    pub(super) fn is_older(&self, attr: &Attr, index: u64) -> bool {
        (index, attr.data_version) < (self.index, self.attr.data_version)
    }

    /// Returns the size, including uncommitted writes.
    pub(super) fn size(&self) -> u64 {
        let sent = self.batches.iter().map(Batch::end).max().unwrap_or(0);
        self.attr.size.max(sent).max(self.dirty.end())
    }

    /// Whether writes may be buffered.
    pub(super) fn may_write(&self) -> bool {
        // The write lease ends with its session; other clients may have written since.
        self.claimed && self.takes_writes() && !self.session.ended.is_cancelled()
    }

    /// Whether no recall or truncation blocks writes.
    pub(super) fn takes_writes(&self) -> bool {
        !self.sharing && self.truncating == 0
    }

    /// Invalidates the content, so that the next read refreshes it.
    pub(super) fn doubt(&mut self) {
        self.content = Content::unknown();
        self.moved = true;
    }

    pub(super) fn overlay(&self, attr: &mut Attr) {
        if let Some(batch) = self.batches.back() {
            attr.mtime = attr.mtime.max(batch.mtime);
            let ends = self.batches.iter().map(Batch::end);
            attr.size = attr.size.max(ends.max().unwrap_or(0));
        }
        if !self.dirty.is_empty() {
            attr.mtime = attr.mtime.max(self.dirty_mtime);
            attr.size = attr.size.max(self.dirty.end());
        }
        attr.ctime = attr.ctime.max(attr.mtime);
        let unsent = self.in_flight() + self.dirty.bytes();
        if unsent > 0 {
            // This overestimates overwrites until the commit. An underestimate would make tools
            // treat fresh data as a hole.
            attr.stored = attr.size.min(attr.stored + unsent);
        }
    }

    pub(super) fn in_flight(&self) -> u64 {
        self.batches.iter().map(|b| b.bytes).sum()
    }

    /// Whether `range` has bytes that are not committed.
    pub(super) fn is_unsent(&self, range: FileRange) -> bool {
        let touched = |b: &Batch| {
            let mut segments = b.segments.iter();
            segments.any(|(at, bytes)| {
                !FileRange::of(*at, bytes.len() as u64)
                    .overlap(range)
                    .is_empty()
            })
        };
        self.dirty.touches(range) || self.batches.iter().any(touched)
    }

    /// Moves all dirty data into batches and returns their numbers; several if one commit cannot
    /// hold it. A write request is never split, because the commit is its atomic point (D4).
    pub(super) fn take(&mut self) -> Vec<u64> {
        let segments = self.dirty.take();
        let size = self.attr.size;
        let small = self.batches.is_empty() && self.content.inlined(size, &segments).is_some();
        let mut kill_privileges = std::mem::take(&mut self.kill_privileges);
        let mut numbers = Vec::new();
        for segments in part(segments) {
            self.next_batch += 1;
            numbers.push(self.next_batch);
            self.batches.push_back(Batch {
                number: self.next_batch,
                bytes: segments.iter().map(|(_, b)| b.len() as u64).sum(),
                segments,
                mtime: self.dirty_mtime,
                kill_privileges: std::mem::take(&mut kill_privileges),
                stage: if small { Stage::Inline } else { Stage::Sending },
                writes: self.writes,
                charges: Vec::new(),
            });
        }
        let charges = std::mem::take(&mut self.charges);
        if let Some(last) = self.batches.back_mut() {
            last.charges.extend(charges);
        }
        numbers
    }

    pub(super) fn batch(&mut self, number: u64) -> Option<&mut Batch> {
        self.batches.iter_mut().find(|b| b.number == number)
    }

    /// Records an error, which each handle reports once.
    pub(super) fn failed(&mut self, error: Error) {
        // A handle that lost data with its session is unusable until closed.
        self.lost |= error == Error::SessionLost;
        self.errors += 1;
        self.error = Some(error);
    }
}

/// Splits segments at the first gap after each [`SEGMENTS_MAX`]. A write request contains no gap.
fn part(segments: Vec<(u64, Bytes)>) -> Vec<Vec<(u64, Bytes)>> {
    let mut parts: Vec<Vec<(u64, Bytes)>> = Vec::new();
    let mut end = None;
    for (at, bytes) in segments {
        let next = at + bytes.len() as u64;
        match parts.last_mut() {
            Some(last) if last.len() < SEGMENTS_MAX || end == Some(at) => last.push((at, bytes)),
            _ => parts.push(vec![(at, bytes)]),
        }
        end = Some(next);
    }
    parts
}
