//! The errors sent over the wire: [`FsError`] from a master and [`BlockError`] from a minion.
//!
//! Errors carry structured facts. The receiving program maps them to an errno, a message or an exit
//! code. Add variants only at the end: they are encoded by position.

use crate::{
    id::{BlockId, FilesystemId, InodeId, MinionId, SessionId},
    name::NameError,
};
use serde::{Deserialize, Serialize};

/// An error returned by a master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum FsError {
    /// The entry, or the inode that would hold the attribute, does not exist.
    #[error("no such file or directory")]
    NotFound,
    /// An entry with that name already exists.
    #[error("it exists already")]
    Exists,
    /// The operation requires a directory.
    #[error("not a directory")]
    NotDirectory,
    /// The operation requires a non-directory.
    #[error("it is a directory")]
    IsDirectory,
    /// The directory has entries.
    #[error("the directory is not empty")]
    NotEmpty,
    /// The inode was removed, perhaps by another session.
    #[error("inode {0} is gone")]
    Stale(InodeId),
    /// An argument is invalid; the text names it.
    #[error("invalid argument: {0}")]
    Invalid(String),
    /// A name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// No space for data: every minion that could take a replica is full.
    #[error("no space left: {0}")]
    NoSpace(String),
    /// The master accepts only changes that free space; the text gives the reason.
    #[error("the file system is read-only: {0}")]
    ReadOnly(String),
    /// The inode has the maximum link count.
    #[error("too many links")]
    TooManyLinks,
    /// The file would exceed the maximum size.
    #[error("the file would be too large")]
    FileTooLarge,
    /// No such extended attribute.
    #[error("no such attribute")]
    NoAttribute,
    /// A value, name or symlink target exceeds this limit in bytes.
    #[error("too long: at most {0} bytes")]
    TooLong(u32),
    /// The operation is never permitted, such as a hard link to a directory.
    #[error("operation not permitted")]
    NotPermitted,
    /// The session is unknown, ended or fenced: start over with a new one.
    #[error("session {0} has ended: it was closed, expired or fenced")]
    SessionEnded(SessionId),
    /// The session had acknowledged this sequence, so the cached reply was evicted.
    #[error("the answer to request {0} was dropped: the session had acknowledged it")]
    AnswerDropped(u64),
    /// The session has too many outstanding requests.
    #[error("too many requests outstanding")]
    TooManyOutstanding,
    /// The content changed under a conditional change: read again, then retry.
    #[error("the content of inode {inode} is at version {now}, not at {expected}")]
    ContentMoved {
        /// The inode.
        inode: InodeId,
        /// The version that the request was based on.
        expected: u64,
        /// The current version.
        now: u64,
    },
    /// The bytes lie beyond the block's sealed length: resend them to another block.
    #[error("block {block} is sealed at {length} bytes")]
    BlockSealed {
        /// The block.
        block: BlockId,
        /// The final length.
        length: u32,
    },
    /// The block does not exist, or belongs to another session.
    #[error("block {0} is not there, or belongs to another session")]
    NotYourBlock(BlockId),
    /// Unsynced bytes would replace synced ones: sync these blocks first (D3).
    #[error("blocks {0:?} must be synced first")]
    SyncFirst(Vec<(BlockId, u32)>),
    /// Not enough minions for the copies that the policy demands.
    #[error("{need} minions are needed for a new block and {have} can take it")]
    TooFewMinions {
        /// Minions that could take a replica.
        have: u32,
        /// Copies demanded (`copies_min`).
        need: u32,
    },
    /// This master is not the leader.
    #[error("this master does not lead{}", .leader.as_deref().map(|at| format!("; {at} does")).unwrap_or_default())]
    NotLeader {
        /// The leader's address, if known.
        leader: Option<String>,
    },
    /// The daemon belongs to another file system.
    #[error("it belongs to file system {theirs}, this one is {ours}")]
    WrongFilesystem {
        /// The responder's file system.
        ours: FilesystemId,
        /// The caller's file system.
        theirs: FilesystemId,
    },
    /// No such minion.
    #[error("minion {0} is not known here")]
    UnknownMinion(MinionId),
    /// The master is shutting down or timed out; the request may be retried.
    #[error("the master is not able to answer now: {0}")]
    Unavailable(String),
    /// The master's tables are damaged, or their disk failed; the text names the remedy.
    #[error("the master's tables cannot be used: {0}")]
    Damaged(String),
    /// Inline bytes cannot be cloned to or from a file that is not inline: copy them instead.
    #[error("inode {0} has inline bytes")]
    Inline(InodeId),
    /// Another owner holds a conflicting lock, or is ahead in the wait queue for one.
    #[error("it is locked")]
    Locked,
    /// Waiting for the lock would deadlock.
    #[error("waiting for this lock would be a deadlock")]
    Deadlock,
    /// A limit on locks or lock waits is reached; the text names it.
    #[error("too many locks: {0}")]
    NoLocks(String),
    /// The change would exceed a directory's byte quota.
    #[error("the quota of directory {directory} allows {limit} bytes and no more")]
    QuotaOfBytes {
        /// The directory with the quota.
        directory: InodeId,
        /// The limit in bytes.
        limit: u64,
    },
    /// The change would exceed a directory's inode quota.
    #[error("the quota of directory {directory} allows {limit} inodes and no more")]
    QuotaOfInodes {
        /// The directory with the quota.
        directory: InodeId,
        /// The limit in inodes.
        limit: u64,
    },
    /// A rename or link across a quota boundary would involve more than one inode: copy instead.
    #[error("it would cross a quota boundary: copy it instead")]
    CrossesQuota,
    /// Only a directory has a default access-control list.
    #[error("only a directory has a default access-control list")]
    NoDefaultAcl,
    /// The request needs rows of the master's tables that are inconsistent; the text names them.
    #[error(
        "the master's tables contradict themselves: {0}; `dfs check --repair` fixes what it can"
    )]
    Contradictory(String),
    /// The caller's identity may not make this call; the text gives the reason. Retrying is futile.
    #[error("permission denied: {0}")]
    Denied(String),
    /// The master has taken leases from the silent session, which must resume before it continues.
    #[error("the session's leases have lapsed")]
    Lapsed,
    /// A snapshot has lost the content that a reader asks for.
    #[error("not in the snapshot: {0}")]
    NotInSnapshot(String),
    /// The inode is in this volume, which another mount has taken from the caller.
    #[error("another machine has taken over the volume with inode {0}")]
    Fenced(InodeId),
    /// The late changes with these numbers are in a lost volume. The client must drop them, and send the rest.
    #[error("late changes are in a volume that another machine has taken over")]
    Forfeited(Vec<u64>),
}

/// An error returned by a minion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BlockError {
    /// The minion has no replica of the block.
    #[error("block {0} is not on this minion")]
    NotHere(BlockId),
    /// The append would leave a gap.
    #[error("block {block} has {length} bytes and the append starts beyond them")]
    Gap {
        /// The block.
        block: BlockId,
        /// The replica's length.
        length: u32,
    },
    /// The append overlaps stored bytes and differs from them, so it is not a retry.
    #[error("block {block} has other bytes at {offset}")]
    Conflict {
        /// The block.
        block: BlockId,
        /// The offset of the conflict.
        offset: u32,
    },
    /// The block accepts no more bytes.
    #[error("block {block} is sealed at {length} bytes")]
    Sealed {
        /// The block.
        block: BlockId,
        /// The final length.
        length: u32,
    },
    /// The requested range or length extends beyond the end of the block.
    #[error("block {block} has only {length} bytes")]
    Short {
        /// The block.
        block: BlockId,
        /// The replica's length.
        length: u32,
    },
    /// The session of the writer is fenced.
    #[error("session {0} is fenced")]
    Fenced(SessionId),
    /// The request has invalid lengths, misordered pieces or a checksum mismatch; the text gives
    /// details.
    #[error("malformed request: {0}")]
    Malformed(String),
    /// The bytes on this disk do not match their checksum.
    #[error("block {block} is damaged at {offset} on this minion")]
    Damaged {
        /// The block.
        block: BlockId,
        /// The offset of the damage.
        offset: u32,
    },
    /// The range was punched; the client must locate the data again.
    #[error("these bytes of block {0} were freed")]
    Gone(BlockId),
    /// The minion has no free space.
    #[error("the disks of this minion are full")]
    Full,
    /// The disk that holds, or was chosen for, the block is out of service.
    #[error("the disk with block {0} is out of service")]
    DiskFailed(BlockId),
    /// The next minion in the chain failed.
    #[error("minion {minion}, next in the chain, failed: {why}")]
    NextFailed {
        /// The failed minion.
        minion: MinionId,
        /// The error from that minion or from the connection.
        why: String,
    },
    /// The minion is overloaded or shutting down; retry, or use another replica.
    #[error("the minion is not able to answer now: {0}")]
    Unavailable(String),
    /// The caller is revoked, or its role may not make this call.
    #[error("permission denied: {0}")]
    Denied(String),
    /// The capability is missing, expired or invalid: ask the master again. The reply does not
    /// reveal whether the block exists, and implies no fault of the minion.
    #[error("the request has no valid capability for block {0}")]
    Unauthorized(BlockId),
}
