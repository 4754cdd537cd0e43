//! Messages of a client's session with the master: setup, events, recalls, locks, space grants and watches.

pub mod acquire;
pub mod batch;
pub mod late;
pub mod locks;
pub mod redo;

use crate::{
    block::Copies,
    error::FsError,
    extent::FileRange,
    id::{BlockId, FilesystemId, InodeId, MinionId, SessionId},
    minion::MinionEntry,
    name::Name,
    time::Timestamp,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A number for `committed`: the flush that answers an event makes progress. Earlier masters ignore it.
pub const FLUSH_PROGRESSES: u64 = 0;
/// A number for `committed`: the session is about to acknowledge a `Drain` whose changes it cannot send.
pub const DRAIN_STALLED: u64 = 1;

/// A client's request to open a session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionHello {
    /// The client's host name, for display.
    pub host: String,
    /// A description for display: `mount of /home/ann/dfs`, `dfs ls`.
    pub purpose: String,
}

/// The parameters of a new session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionGrant {
    /// The session's id.
    pub session: SessionId,
    /// The file system.
    pub filesystem: FilesystemId,
    /// Milliseconds without a renewal after which the session is dormant. Every reply to `events`
    /// renews it.
    pub term_ms: u32,
    /// The lease duration in milliseconds, counted from when the last answered `events` call was
    /// sent.
    pub lease_ms: u32,
    /// The minions.
    pub roster: Vec<MinionEntry>,
    /// Whether the client's identity may only read. A change of rights ends the session.
    pub read_only: bool,
    /// Whether the client's identity may not act as root.
    pub squash: bool,
    /// The master's clock.
    pub now: Timestamp,
}

impl SessionGrant {
    /// The terms of the session and of its leases.
    pub fn timing(&self) -> crate::timing::Timing {
        let [session, lease] =
            [self.term_ms, self.lease_ms].map(|ms| std::time::Duration::from_millis(ms.into()));
        crate::timing::Timing { session, lease }
    }
}

/// The reply to `events`, which long-polls for at most a third of the term.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Events {
    /// The number of the last delivered event; the next call continues from it.
    pub last: u64,
    /// The synced position of the log.
    pub synced_index: u64,
    /// The master's clock.
    pub now: Timestamp,
    /// The events, oldest first.
    pub events: Vec<Event>,
}

/// A notification from the master to a session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Event {
    /// The complete roster, after a minion joined, left or changed state.
    Roster(Vec<MinionEntry>),
    /// The writer should seal this block and switch to another, because one of its minions is
    /// draining or suspect.
    SealSoon(BlockId),
    /// Leased data is about to change.
    Recall(Recall),
    /// Downgrades the session's write lease, because another session wants to read the file. The
    /// session must commit its writes, and reacquire the lease before writing again. It retains a
    /// read lease on the committed data.
    ///
    /// The number identifies the lease. A lease whose grant is still in flight is valid for one
    /// write.
    Share(InodeId, u64),
    /// Invalidates all leases and caches, because the event queue overflowed or the master
    /// restarted.
    ForgetAll,
    /// Recalls all space grants: the client flushes, and reports the space that it still holds.
    ReturnSpace,
    /// A lock of this session on the file blocks another session. Before it acknowledges the event,
    /// the session releases the locks of handles that are already closed.
    LockContended(InodeId),
    /// The session sends its deferred changes before it acknowledges the event.
    Drain {
        /// The session also stops deferring changes of all existing inodes.
        release: bool,
    },
}

/// Recalls all or part of a lease. The session acknowledges it by polling with this event's number,
/// but only after invalidating its own and all dependent caches.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Recall {
    /// The inode whose cached attributes and, for a file, content must be invalidated.
    pub inode: InodeId,
    /// The directory entries to invalidate.
    pub names: Vec<Name>,
    /// Whether to invalidate all entries of the directory. Otherwise unlisted entries stay leased.
    pub whole: bool,
    /// Whether the file's bytes change too.
    pub content: bool,
    /// The number of the session's write lease on the file, if any. That lease ends; see
    /// [`Event::Share`].
    pub writes: Option<u64>,
}

/// A client's report of a faulty replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BadReplica {
    /// The block.
    pub block: BlockId,
    /// The minion that holds the replica.
    pub minion: MinionId,
    /// The failure, for the log and for `dfs status`.
    pub why: String,
    /// Whether the returned bytes failed their checksum. Otherwise the replica was slow or missing,
    /// or the read was refused.
    pub damaged: bool,
}

/// The type of a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LockKind {
    /// Conflicts with other owners' exclusive locks (F_RDLCK, LOCK_SH).
    Shared,
    /// Conflicts with all locks of other owners (F_WRLCK, LOCK_EX).
    Exclusive,
}

/// A lock owner, as the session's kernel identifies it: a process (fcntl) or an open file (flock).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct LockOwner {
    /// The session.
    pub session: SessionId,
    /// The kernel's lock owner id, meaningful only within the session.
    pub number: u64,
}

/// A page of a session's open inodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Holdings {
    /// The inodes.
    pub open: Vec<crate::attr::Attr>,
    /// The inode after which the next page begins, if there is one.
    pub next: Option<InodeId>,
    /// The minions.
    pub roster: Vec<MinionEntry>,
}

/// A lock request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LockWish {
    /// The kernel's lock owner id.
    pub owner: u64,
    /// A non-empty range that ends at or before [`LOCK_END_MAX`], or [`FLOCK_RANGE`].
    pub range: FileRange,
    /// Shared or exclusive.
    pub kind: LockKind,
    /// The process, for F_GETLK.
    pub pid: u32,
}

/// A conflicting lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LockHeld {
    /// The holder.
    pub owner: LockOwner,
    /// The locked range.
    pub range: FileRange,
    /// Shared or exclusive.
    pub kind: LockKind,
    /// The locking process's id on its own host.
    pub pid: u32,
}

/// The end of a lock that extends to any future end of file: the kernel's OFFSET_MAX plus one.
pub const LOCK_END_MAX: u64 = 1 << 63;

/// The range that stands for a flock(2) lock. No fcntl(2) lock reaches it, so the two kinds never conflict.
pub const FLOCK_RANGE: FileRange = FileRange {
    start: LOCK_END_MAX,
    end: LOCK_END_MAX + 1,
};

/// A session's report about its unsent changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OutboxChange {
    /// The session can send late changes, so it lapses instead of ending when its leases are taken.
    Open,
    /// In a batch: the number of its last change.
    Sent(u64),
    /// Late changes will follow. The master retains the present content of all files for them.
    Pin,
    /// Ends a lapse. The session will send all earlier changes as late ones. Returns `Held` with the
    /// files whose locks the session has lost, if there are any.
    Resume,
    /// This session of the same client has no late changes left.
    Unpin(SessionId),
    /// Like `Open`, and the session can lose the locks of single files. Replies like `Resume`.
    OpenWithLocks,
    /// The client has acted on all lost locks that the last `Resume` has named.
    NoteLostLocks,
}

/// The files that may share one grant: those with the same quota and replication policy.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Scope {
    /// The directory of the nearest quota.
    pub quota: Option<InodeId>,
    /// The replication policy; `None` is the cluster's.
    pub policy: Option<Copies>,
}

/// A client reports the space that it holds, and may ask for more. Repeating a request is harmless.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SpaceRequest {
    /// Granted bytes that are unspent or uncommitted. The master takes back all others.
    pub held: Vec<(Scope, u64)>,
    /// The write that waits for space.
    pub write: Option<(InodeId, FileRange)>,
}

/// The master's answer to a [`SpaceRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SpaceGrant {
    /// The client may accept this many bytes in the scope, the waiting write included.
    Credit(Scope, u64),
    /// Space is short. Only the waiting write is admitted, and must be committed before it returns.
    WriteThrough(Scope),
    /// Space may come back soon. The client asks again, and fails with this error at its deadline.
    Retry(FsError),
    /// The request named no write.
    Noted,
}

impl SpaceGrant {
    /// The error of a [`SpaceGrant::Retry`] while an eviction advances, which restarts the client's wait.
    /// Its text is part of the protocol, because earlier clients could not decode another variant.
    pub fn evicting() -> FsError {
        FsError::NoSpace("the minions' disks are full; old contents are giving way".to_owned())
    }
}

/// The most inodes of one subscription.
pub const WATCHED_MAX: usize = 65_536;

/// The most inodes that one request adds.
pub const ADDED_MAX: usize = 2048;

/// Edits a subscription, and asks for its changes. A subscription without inodes ends.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Watch {
    /// The number of replies that the client has processed. Zero begins a new subscription.
    pub number: u64,
    /// The watchers know of all changes before this time.
    pub since: Timestamp,
    /// The inodes to add.
    pub added: Vec<InodeId>,
    /// A time before their watches began. `None` continues the watches of an earlier subscription.
    pub added_since: Option<Timestamp>,
    /// The inodes to remove.
    pub removed: Vec<InodeId>,
    /// The client's root. The master sets this.
    pub root: InodeId,
}

/// Changes that other sessions have made.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Notices {
    /// The changed inodes, by their paths from the client's root. The root itself is `.`.
    pub paths: Vec<Bytes>,
    /// The watched inodes that have lost their last name.
    pub unnamed: Vec<InodeId>,
    /// The time until which all changes are reported; `None` if more are waiting.
    pub until: Option<Timestamp>,
}
