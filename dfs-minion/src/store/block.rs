//! The in-memory state machine of one local block replica.
//!
//! ```text
//!            append                    close (its writer died)        seal
//!   (none) ---------> Open -----------------------------------> Closed -----> Sealed
//!                      | `--------------------- seal -------------------------> |
//!                      `------------------> Gone (dropped) <--------------------'
//! ```
//!
//! Appends are accepted in offset order. At most one job writes, and at most one syncs for all
//! waiters (see `write`). The state's lock is never held across disk I/O.
//!
//! `accepted` includes queued bytes, `length` counts written bytes and `synced` counts durable
//! bytes: `synced <= length <= accepted`.

use super::drive::Drive;
use crate::format::Holes;
use bytes::Bytes;
use dfs_host::disk::DiskFile;
use dfs_proto::{
    block::{Piece, ReplicaState},
    block_file::Index,
    error::BlockError,
    id::{BlockId, SessionId},
};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::{Notify, oneshot};

/// The file name suffix of a copy that is not installed yet.
const COPY: &str = ".coming";

/// The lifecycle phase of a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// The writer may append.
    Open,
    /// The writer is fenced. The block awaits a seal or a drop.
    Closed,
    /// The length is final.
    Sealed,
    /// The block was dropped or never created.
    Gone,
}

/// A block's lengths after an append or a sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Reach {
    /// Payload bytes written.
    pub(crate) length: u32,
    /// Payload bytes synced.
    pub(crate) synced: u32,
}

pub(super) type Answer = oneshot::Sender<Result<Reach, BlockError>>;
pub(crate) type Pending = oneshot::Receiver<Result<Reach, BlockError>>;

/// An append that was accepted and is not written yet.
pub(super) struct Write {
    pub(super) pieces: Vec<Piece>,
    pub(super) bytes: Bytes,
    pub(super) sync: bool,
    pub(super) answer: Answer,
}

/// A request that waits until `end` is synced.
pub(super) struct SyncWaiter {
    pub(super) end: u32,
    pub(super) answer: Answer,
}

/// State that only an unsealed block needs.
pub(super) struct Tail {
    /// The owning session; `None` if the header is damaged.
    pub(super) session: Option<SessionId>,
    /// `None` until the first append creates the file.
    pub(super) file: Option<Arc<dyn DiskFile>>,
    pub(super) index: Index,
    pub(super) accepted: u32,
    pub(super) accepted_pieces: usize,
    pub(super) queue: VecDeque<Write>,
    pub(super) waiters: Vec<SyncWaiter>,
    pub(super) writing: bool,
    pub(super) syncing: bool,
    /// Whether the file's name is durable.
    pub(super) named: bool,
    /// The end of the preallocated space.
    pub(super) reserved: u64,
    /// The end of the written region, including the zero padding after the last piece.
    pub(super) zeroed: u64,
    /// The file has been evicted from the page cache up to this offset.
    pub(super) forgotten: u64,
    /// The error that prevents further appends, if any.
    pub(super) broken: Option<BlockError>,
}

impl Tail {
    pub(super) fn new(session: Option<SessionId>) -> Tail {
        Tail {
            session,
            file: None,
            index: Index::default(),
            accepted: 0,
            accepted_pieces: 0,
            queue: VecDeque::new(),
            waiters: Vec::new(),
            writing: false,
            syncing: false,
            named: false,
            reserved: 0,
            zeroed: 0,
            forgotten: 0,
            broken: None,
        }
    }
}

/// The mutable state of a block.
pub(super) struct State {
    pub(super) phase: Phase,
    pub(super) length: u32,
    pub(super) synced: u32,
    pub(super) damaged: bool,
    pub(super) file_bytes: u64,
    /// Tasks that wait for `moved`.
    pub(super) watchers: u32,
    /// Present until the block is sealed.
    pub(super) tail: Option<Box<Tail>>,
    /// The punched ranges.
    pub(super) holes: Option<Arc<Holes>>,
    /// The number of the last punch, while only the disk's list has described the block.
    pub(super) listed: Option<u32>,
    /// Whether a task has exclusive access to punch or replace the file.
    pub(super) changing: bool,
    /// The last executed order, as (term, number).
    pub(super) order: (u64, u64),
}

impl State {
    /// The number of the last punch.
    pub(super) fn punched(&self) -> u32 {
        let known = self.holes.as_ref().map(|holes| holes.count);
        known.or(self.listed).unwrap_or(0)
    }

    /// Whether its file is being written, synced or changed.
    pub(super) fn is_busy(&self) -> bool {
        let tail = self.tail.as_ref();
        self.changing || tail.is_some_and(|tail| tail.writing || tail.syncing)
    }
}

/// One block on one drive.
pub(crate) struct Block {
    /// The block's id.
    pub(crate) id: BlockId,
    /// The drive that holds the file.
    pub(crate) drive: Arc<Drive>,
    /// Whether this is an incoming copy that is not installed yet.
    pub(super) incoming: AtomicBool,
    pub(super) state: Mutex<State>,
    /// Notified after each state change that a watcher may wait for, if there are watchers.
    pub(super) moved: Notify,
}

impl Block {
    /// Returns a block without a file. The first append of `session` creates the file.
    pub(crate) fn unmade(id: BlockId, drive: Arc<Drive>, session: SessionId) -> Block {
        Block::of(id, drive, Phase::Open, 0, Some(Tail::new(Some(session))))
    }

    /// A block that was sealed before the minion started.
    pub(super) fn sealed(id: BlockId, drive: Arc<Drive>, length: u32) -> Block {
        Block::of(id, drive, Phase::Sealed, length, None)
    }

    pub(super) fn of(
        id: BlockId,
        drive: Arc<Drive>,
        phase: Phase,
        length: u32,
        tail: Option<Tail>,
    ) -> Block {
        Block {
            id,
            drive,
            incoming: AtomicBool::new(false),
            state: Mutex::new(State {
                phase,
                length,
                synced: 0,
                damaged: false,
                file_bytes: 0,
                watchers: 0,
                tail: tail.map(Box::new),
                holes: None,
                listed: None,
                changing: false,
                order: (0, 0),
            }),
            moved: Notify::new(),
        }
    }

    /// The name of its file.
    pub(crate) fn file_name(&self) -> String {
        match self.incoming.load(Ordering::Relaxed) {
            true => name_of_copy(self.id),
            false => file_name(self.id),
        }
    }

    /// Returns the replica's state; `None` before the first write and after a drop.
    pub(crate) fn replica(&self) -> Option<ReplicaState> {
        let state = self.state.lock();
        let made = state.file_bytes > 0 || state.length > 0;
        (state.phase != Phase::Gone && made).then_some(ReplicaState {
            block: self.id,
            length: state.length,
            synced: state.synced,
            sealed: state.phase == Phase::Sealed,
            damaged: state.damaged,
            punched: state.punched(),
        })
    }

    /// Returns the punched ranges.
    pub(super) fn holes(&self) -> Option<Holes> {
        self.state.lock().holes.as_deref().cloned()
    }

    /// Publishes the hole list. Call before punching.
    pub(super) fn set_holes(&self, holes: Arc<Holes>) {
        self.state.lock().holes = Some(holes);
    }

    /// Whether any byte of `[start, end)` is punched.
    pub(super) fn is_punched(&self, start: u32, end: u32) -> bool {
        let state = self.state.lock();
        let holes = state.holes.as_ref();
        holes.is_some_and(|holes| holes.overlap(start, end))
    }

    /// Returns the length and piece count from the hole list, if there is one.
    pub(super) fn known_end(&self) -> Option<(u32, u32)> {
        let state = self.state.lock();
        let holes = state.holes.as_ref();
        holes.map(|holes| (holes.length, holes.pieces))
    }

    /// Updates the file's disk usage.
    pub(super) fn recount(&self, file_bytes: u64) {
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut state.file_bytes, file_bytes);
        self.drive.space.recount(before, file_bytes);
    }

    /// Releases exclusive access, so that another task may change or drop the block.
    pub(super) fn end_changing(&self) {
        let mut state = self.state.lock();
        state.changing = false;
        self.wake_watchers(&state);
    }

    /// Records the result of recovery. All recovered bytes are durable.
    pub(super) fn found(&self, synced: u32, file_bytes: u64, damaged: bool) {
        let mut state = self.state.lock();
        state.synced = synced;
        state.file_bytes = file_bytes;
        state.damaged = damaged;
        self.drive.space.recount(0, file_bytes);
        self.drive.space.count_block(true);
    }

    /// Whether the replica is known to be damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        self.state.lock().damaged
    }

    /// Marks the replica as damaged. Returns whether the mark is new.
    pub(crate) fn mark_damaged(&self) -> bool {
        !std::mem::replace(&mut self.state.lock().damaged, true)
    }

    /// Drops the block if it never accepted an append. Returns whether it is gone.
    pub(super) fn drop_if_unwritten(&self) -> bool {
        let mut state = self.state.lock();
        let unmade = state
            .tail
            .as_ref()
            .is_some_and(|tail| tail.accepted == 0 && tail.file.is_none() && !tail.writing);
        if unmade && state.phase == Phase::Open {
            state.phase = Phase::Gone;
            self.wake_watchers(&state);
        }
        state.phase == Phase::Gone
    }

    /// Whether the block was dropped or never created.
    pub(crate) fn is_gone(&self) -> bool {
        self.state.lock().phase == Phase::Gone
    }

    /// Records `order` as the latest. Returns false if a later order preceded it.
    pub(crate) fn note_order(&self, order: (u64, u64)) -> bool {
        let mut state = self.state.lock();
        let accepted = order >= state.order;
        if accepted {
            state.order = order;
        }
        accepted
    }

    /// Waits until `ready` returns a value. Has no deadline of its own.
    pub(super) async fn until<T>(&self, mut ready: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let moved = self.moved.notified();
            let mut moved = std::pin::pin!(moved);
            moved.as_mut().enable();
            let watch = {
                let mut state = self.state.lock();
                if let Some(answer) = ready(&mut state) {
                    return answer;
                }
                state.watchers += 1;
                Watch(self)
            };
            moved.await;
            drop(watch);
        }
    }

    /// Wakes the watchers. Call after a state change, with the lock still held.
    pub(super) fn wake_watchers(&self, state: &MutexGuard<'_, State>) {
        if state.watchers > 0 {
            self.moved.notify_waiters();
        }
    }

    /// Waits for the result of an append or a sync.
    pub(crate) async fn settled(&self, pending: Pending) -> Result<Reach, BlockError> {
        pending.await.unwrap_or_else(|_| {
            self.in_service()?;
            Err(BlockError::NotHere(self.id))
        })
    }

    /// Fails if the block's drive is out of service.
    pub(crate) fn in_service(&self) -> Result<(), BlockError> {
        match self.drive.failed() {
            None => Ok(()),
            Some(_) => Err(BlockError::DiskFailed(self.id)),
        }
    }
}

struct Watch<'a>(&'a Block);

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.0.state.lock().watchers -= 1;
    }
}

/// Exclusive access to the file of a block that accepts no appends. Dropping the block waits for
/// this guard.
pub(super) struct FileGuard(Arc<Block>);

impl FileGuard {
    /// Acquires the guard for a sealed block.
    pub(super) async fn of_sealed(block: &Arc<Block>) -> Result<FileGuard, BlockError> {
        let id = block.id;
        let taken = block.until(|state| match state.phase {
            Phase::Gone => Some(Err(BlockError::NotHere(id))),
            Phase::Open | Phase::Closed => Some(Err(BlockError::Malformed(format!(
                "block {id} is not sealed: it cannot be punched"
            )))),
            Phase::Sealed if state.changing => None,
            Phase::Sealed => {
                state.changing = true;
                Some(Ok(()))
            }
        });
        taken.await.map(|()| FileGuard(Arc::clone(block)))
    }

    /// Fences the writer and acquires the guard in any phase. Returns `None` if the block is gone.
    pub(super) async fn of_any(block: &Arc<Block>) -> Option<FileGuard> {
        let taken = block.until(|state| {
            if state.phase == Phase::Open {
                state.phase = Phase::Closed;
            }
            let gone = state.phase == Phase::Gone;
            let free = !state.is_busy();
            state.changing |= free && !gone;
            (gone || free).then_some(!gone)
        });
        taken.await.then(|| FileGuard(Arc::clone(block)))
    }

    /// The guarded block.
    pub(super) fn block(&self) -> &Arc<Block> {
        &self.0
    }
}

impl Drop for FileGuard {
    fn drop(&mut self) {
        self.0.end_changing();
    }
}

/// The name of a block's file.
pub(crate) fn file_name(block: BlockId) -> String {
    format!("{}/{:016x}", super::drive::BLOCKS, block.0)
}

/// The file name of a copy that is not installed yet.
fn name_of_copy(block: BlockId) -> String {
    format!("{}{COPY}", file_name(block))
}

/// Whether a file in the block directory is a partial copy left by a crash.
pub(super) fn is_partial_copy(name: &str) -> bool {
    name.ends_with(COPY)
}

/// Parses a block id from a file name in the block directory.
pub(crate) fn block_of(name: &str) -> Option<BlockId> {
    let plain = name.len() == 16 && name.bytes().all(|b| b.is_ascii_hexdigit());
    plain
        .then(|| u64::from_str_radix(name, 16).ok().map(BlockId))
        .flatten()
}
