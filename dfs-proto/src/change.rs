//! The request and reply types for every mutation of the namespace.
//!
//! A client sends a [`Change`]. The leader adds the nondeterministic inputs (time, new ids,
//! placement candidates), logs it, applies it once, and replies with [`Changed`]. Add variants only
//! at the end: the wire and the log encode them by position.

mod forms;
mod remover;

pub use remover::{PROGRAM_BYTES_MAX, Remover, RemoverKind};

use crate::{
    attr::{Attr, SetAttr},
    block::{BlockPlace, Copies},
    extent::{Extent, FileRange},
    id::{BlockId, InodeId, MinionId, SessionId},
    name::Name,
    session::{LockWish, redo::Redo},
    time::Timestamp,
    view::View,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The maximum number of cached replies per session.
pub const OUTSTANDING_MAX: u64 = 1024;

/// The longest value of an extended attribute, in bytes (XATTR_SIZE_MAX).
pub const XATTR_VALUE_BYTES_MAX: u32 = 65536;

/// Identifies a request, so that it takes effect once however often it is retried (N2).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ticket {
    /// The requesting session.
    pub session: SessionId,
    /// The change's sequence number in the session, starting at 1.
    pub sequence: u64,
    /// The client has all replies below this sequence, so the master may evict them.
    pub all_below: u64,
}

/// A reply with the log position of its change, or of the last applied entry for a read. A
/// reconnecting session reports the highest position that it saw (N6).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Logged<T> {
    /// The log position, which only grows. The low [`COUNTER_BITS`] bits count the entries of the
    /// leader's epoch, and the high bits hold the epoch.
    ///
    /// [`COUNTER_BITS`]: crate::id::COUNTER_BITS
    pub index: u64,
    /// Whether the session may cache the reply. The master recalls the lease before anything in the
    /// reply changes.
    pub leased: bool,
    /// The number of the session's write lease on the file that it asked to write, if it holds one.
    /// The master recalls the lease before another session reads or changes the file.
    ///
    /// In a reply to `Lock`, it also means that no other session holds or awaits a lock on the
    /// file. Under that lease the session manages its owners' locks locally.
    pub writes: Option<u64>,
    /// With a write lease: the directory of the nearest quota that counts the file.
    pub quota: Option<InodeId>,
    /// The reply.
    pub answer: T,
}

/// The credentials for a new inode: owner, group and umask. A set-group-id directory overrides the
/// group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Caller {
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// Permission bits to clear. The directory's default access-control list, if any, applies
    /// instead.
    pub umask: u16,
}

/// The kind of inode to create.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Make {
    /// An empty file, opened by the session in the same step if `open`.
    File {
        /// Whether the session holds the new file open.
        open: bool,
    },
    /// An empty directory.
    Directory,
    /// A symbolic link with this target.
    Symlink(Bytes),
    /// A named pipe.
    Fifo,
    /// A Unix-domain socket.
    Socket,
    /// A character device with this device number.
    CharDevice(u32),
    /// A block device with this device number.
    BlockDevice(u32),
}

/// The behaviour of rename(2) when the target exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RenameMode {
    /// Replace the target.
    Replace,
    /// Fail (RENAME_NOREPLACE).
    NoReplace,
    /// Swap source and target (RENAME_EXCHANGE).
    Exchange,
    /// Leave a character device 0:0 under the source's name (RENAME_WHITEOUT).
    Whiteout {
        /// Whether an existing target is replaced.
        replaces: bool,
        /// The owner of the device.
        caller: Caller,
    },
    /// Give this file of `MakeUnnamed` the source's name, and replace the target in the same step. The
    /// source's name thus never appears. A master that is_previous lacks this mode.
    Unnamed(InodeId),
}

/// Whether setting an extended attribute may create or replace it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum XattrMode {
    /// Create or replace.
    Any,
    /// The attribute must not exist (XATTR_CREATE).
    Create,
    /// The attribute must exist (XATTR_REPLACE).
    Replace,
}

/// The effect of fallocate(2) on a file range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RangeMode {
    /// Extend the file to at least the end of the range; existing bytes are unchanged.
    Extend,
    /// Deallocate the range, which then reads as zeros; the size is unchanged
    /// (FALLOC_FL_PUNCH_HOLE).
    Punch,
    /// Both punch and extend (FALLOC_FL_ZERO_RANGE).
    Zero,
}

/// New bytes of one file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileCommit {
    /// The file.
    pub inode: InodeId,
    /// [`Attr::truncations`] that the writes were based on (D7).
    pub truncations: u32,
    /// The time of the writes, by the client's estimate of the master's clock. Never moves the
    /// file's times backwards.
    pub mtime: Timestamp,
    /// Whether set-user-id and set-group-id bits are to be cleared, as a write by an unprivileged
    /// caller does.
    pub kill_privileges: bool,
    /// The bytes.
    pub bytes: CommitBytes,
}

/// The bytes of a [`FileCommit`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CommitBytes {
    /// Bytes for a file that has no extents and ends at or below
    /// [`crate::extent::INLINE_BYTES_MAX`] afterwards. Conditional on the data version.
    Inline {
        /// The file offset.
        offset: u32,
        /// The bytes.
        bytes: Bytes,
        /// The data version that the write is based on.
        data_version: u64,
    },
    /// Extents in this session's blocks. They replace the ranges that they cover and leave the rest
    /// unchanged.
    Extents {
        /// In write order: a later one wins.
        extents: Vec<Extent>,
        /// Set if the file was inline: the data version at which the client read the inline bytes.
        /// The extents include those bytes, and the commit is conditional on the version.
        /// Pages of a mapping set it only for that condition.
        from_inline: Option<u64>,
    },
}

/// The maximum number of locks per file that a session manages locally.
pub const KEPT_LOCKS_MAX: usize = 64;

/// The maximum number of accesses reported in one change.
pub const ACCESSES_MAX: usize = 512;

/// A report that an inode was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Access {
    /// The inode.
    pub inode: InodeId,
    /// The time of the read, by the client's estimate of the master's clock.
    pub atime: Timestamp,
    /// [`Attr::ctime`] at the time of the read. Any later change to the inode voids the access, in
    /// particular an explicitly set access time.
    pub ctime: Timestamp,
}

/// A change of the namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Create an inode under a new name: create, mkdir, mknod, symlink. Reply: `Made`.
    Make {
        /// The parent directory.
        parent: InodeId,
        /// The new name.
        name: Name,
        /// The kind of inode.
        what: Make,
        /// Permission bits, before the caller's umask.
        mode: u16,
        /// The owner.
        caller: Caller,
    },
    /// Create a hard link to a non-directory. Reply: `Made`.
    Link {
        /// The inode.
        inode: InodeId,
        /// The directory of the new name.
        parent: InodeId,
        /// The new name.
        name: Name,
    },
    /// Remove the name of a non-directory. Reply: `Removed`.
    Unlink {
        /// The parent directory.
        parent: InodeId,
        /// The name to remove.
        name: Name,
    },
    /// Remove an empty directory. Reply: `Removed`.
    Rmdir {
        /// The parent directory.
        parent: InodeId,
        /// The name to remove.
        name: Name,
    },
    /// Rename an entry. Reply: `Renamed`.
    Rename {
        /// The source directory.
        parent: InodeId,
        /// The source name.
        name: Name,
        /// The target directory.
        new_parent: InodeId,
        /// The target name.
        new_name: Name,
        /// The behaviour if the target exists.
        mode: RenameMode,
    },
    /// Set attributes, including the size. Reply: `Attr`.
    SetAttr {
        /// The inode.
        inode: InodeId,
        /// The new values.
        set: SetAttr,
    },
    /// Set an extended attribute; an access list also sets the mode. Reply: `Attr`.
    SetXattr {
        /// The inode.
        inode: InodeId,
        /// The name with its namespace (`user.comment`), at most 255 bytes.
        name: Bytes,
        /// The value, at most [`XATTR_VALUE_BYTES_MAX`] bytes.
        value: Bytes,
        /// Whether to create or replace; ignored for access-control lists.
        mode: XattrMode,
        /// For an access list: clear set-group-id, because the caller is not in the inode's group.
        kill_set_group: bool,
    },
    /// Remove an extended attribute. Reply: `Attr`.
    RemoveXattr {
        /// The inode.
        inode: InodeId,
        /// The attribute's name.
        name: Bytes,
    },
    /// Hold an inode open, so that it stays readable and writable after its last unlink (N5). Holds
    /// are not counted: a second one has no effect. Reply: `Opened`.
    Open {
        /// The inode.
        inode: InodeId,
        /// Truncate the file to zero length in the same step (O_TRUNC).
        truncate: bool,
        /// Clear set-user-id and set-group-id bits when truncating.
        kill_privileges: bool,
    },
    /// Release open inodes, ignoring unknown ones. Reply: `Done`.
    Close {
        /// The inodes.
        inodes: Vec<InodeId>,
    },
    /// Allocate a block for this session to append to. Reply: `Placed`.
    Allocate {
        /// The file whose policy sets the number of copies.
        inode: InodeId,
        /// The policy as the client knows it, possibly stale. The block also serves other files
        /// under this policy.
        policy: Option<Copies>,
        /// Minions that recently failed this writer; used only if there are no others.
        avoid: Vec<MinionId>,
        /// The preferred head of the chain: a minion on the writer's host.
        near: Option<MinionId>,
    },
    /// Atomically point files at bytes that every live replica of their chain has acknowledged (D3,
    /// D4). Reply: `Committed`.
    Commit {
        /// The files, without duplicates.
        files: Vec<FileCommit>,
        /// Blocks of this session that are synced up to these lengths on every replica.
        synced: Vec<(BlockId, u32)>,
        /// Reply only when this change and all earlier acknowledged ones are in the synced log.
        durable: bool,
    },
    /// Seal a block of this session at its last acknowledged length, without waiting for minions.
    /// Repeating it with the same length succeeds. Reply: `Done`.
    Seal {
        /// The block.
        block: BlockId,
        /// The final length in payload bytes.
        length: u32,
    },
    /// Wait until all acknowledged changes are in the synced log (fsync of a directory). Reply:
    /// `Done`.
    Sync,
    /// End this session, releasing its open inodes and sealing its blocks. Reply: `Done`.
    EndSession,
    /// Punch a file range, or extend the file to the range's end. With very many extents only a
    /// prefix is done, and the client must request the rest. Reply: `Ranged`.
    Fallocate {
        /// The file.
        inode: InodeId,
        /// The range.
        range: FileRange,
        /// The operation.
        mode: RangeMode,
        /// Clear set-user-id and set-group-id bits, as a write by an unprivileged caller does.
        kill_privileges: bool,
    },
    /// Clone a range within or between files by sharing extents, without moving data
    /// (copy_file_range(2)). Reply: `Cloned`.
    ///
    /// The clone stops at the end of the source. With very many extents only a prefix is cloned.
    /// Fails with `Inline` if one side is inline and the other cannot be.
    CloneRange {
        /// The source file.
        source: InodeId,
        /// The source offset.
        from: u64,
        /// The target file.
        inode: InodeId,
        /// The target offset.
        at: u64,
        /// The maximum number of bytes.
        len: u64,
        /// Clear set-user-id and set-group-id bits, as a write by an unprivileged caller does.
        kill_privileges: bool,
    },
    /// Lock a byte range of an inode that the session holds open, replacing the owner's locks in
    /// that range. Fails with `Locked` on a conflict with another owner.
    ///
    /// Reply: `Opened`, so that the holder sees earlier writes under the lock; `Attr` if the
    /// session already knows that content.
    Lock {
        /// The inode.
        inode: InodeId,
        /// The range, type and owner of the lock.
        wish: LockWish,
        /// The data version of the content that the session knows.
        known: Option<u64>,
    },
    /// Release an owner's locks in a range; succeeds if there are none. The owner belongs to this
    /// session. Reply: `Done`.
    Unlock {
        /// The inode.
        inode: InodeId,
        /// The kernel's lock owner id.
        owner: u64,
        /// The byte range.
        range: FileRange,
    },
    /// Advance the access times of inodes that were read earlier, without recalling leases. Skips
    /// inodes that have since been removed, changed or read. Reply: `Done`.
    Access {
        /// The accesses; at most [`ACCESSES_MAX`].
        accesses: Vec<Access>,
    },
    /// Replace all of this session's locks on an inode that it holds open. A session that managed
    /// locks locally sends this before another session may lock the inode. Reply: `Done`.
    Locks {
        /// The inode.
        inode: InodeId,
        /// The locks held; at most [`KEPT_LOCKS_MAX`].
        held: Vec<LockWish>,
    },
    /// Create a file without a name and hold it open (O_TMPFILE). Reply: `Attr`.
    MakeUnnamed {
        /// The directory that passes on its group, default access list, quota and policy.
        parent: InodeId,
        /// Permission bits, before the caller's umask.
        mode: u16,
        /// The owner.
        caller: Caller,
    },
    /// Like `Link`, but also accepts a file from `MakeUnnamed` that has no name yet. Reply: `Made`.
    LinkUnnamed {
        /// The file.
        inode: InodeId,
        /// The directory of the new name.
        parent: InodeId,
        /// The new name.
        name: Name,
    },
    /// Lease inode ids for deferred changes, in place of the session's earlier ones. From now on,
    /// the session's new directories may come with their write lease. Reply: `Ids`.
    LeaseIds,
    /// `Unlink` or `Rmdir` with the command that asks for it. Reply: `Removed`.
    Remove {
        /// The parent directory.
        parent: InodeId,
        /// The name to remove.
        name: Name,
        /// Whether this is an `Rmdir`.
        is_directory: bool,
        /// The command.
        remover: Remover,
    },
    /// Passes the session to another process. Its open blocks, space grants, leased ids and write
    /// leases end; open inodes and read leases stay. Returns `Done`.
    Reset {
        /// The locks that replace all of the session's.
        locks: Vec<(InodeId, LockWish)>,
    },
    /// Reports on the session's unsent changes. Returns `Done` or `Held`.
    Outbox(crate::session::OutboxChange),
    /// `Open` for the regular file under a name, which no other change can take meanwhile. The leader
    /// logs it as `Open`.
    OpenNamed {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Name,
    },
    /// One part of a `Reset` with too many locks for a message. Only the last part ends more than
    /// locks. Returns `Done`.
    ResetPart {
        /// The first file of this part.
        from: InodeId,
        /// The first file of the next part; `None` in the last one.
        until: Option<InodeId>,
        /// The locks that replace the session's on these files.
        locks: Vec<(InodeId, LockWish)>,
    },
    /// Begins, continues or ends the use of a redo block. A master that is_previous lacks this change.
    Redo(Redo),
}

/// The reply to a [`Change`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "values are short-lived and single; boxing would only add an allocation"
)]
pub enum Changed {
    /// Reply to `Make`, `Link` and `LinkUnnamed`.
    Made {
        /// The inode under the new name.
        attr: Attr,
        /// The directory after the change.
        parent: Attr,
    },
    /// Reply to `Unlink`, `Rmdir` and `Remove`.
    Removed {
        /// The unlinked inode after the change; its link count is 0 if this was its last name.
        attr: Attr,
        /// The directory after the change.
        parent: Attr,
    },
    /// Reply to `Rename`.
    Renamed {
        /// The moved inode after the change.
        attr: Attr,
        /// The source directory after the change.
        parent: Attr,
        /// The target directory after the change.
        new_parent: Attr,
        /// The exchanged or replaced target after the change. A replaced target's link count may be
        /// 0.
        other: Option<Attr>,
    },
    /// Reply to `SetAttr`, `SetXattr`, `RemoveXattr`, `MakeUnnamed` and sometimes `Lock`: the
    /// attributes after the change.
    Attr(Attr),
    /// Reply to `Open` and `Lock`: the file's current state, with its first extents.
    Opened(View),
    /// Reply to `Allocate`.
    Placed {
        /// The new block and its chain.
        place: BlockPlace,
        /// The target copy count, and the minimum for data to count as synced.
        copies: Copies,
    },
    /// Reply to `Commit`: the files' new attributes, in request order.
    Committed(Vec<Attr>),
    /// Reply to changes that return no data.
    Done,
    /// Reply to `Fallocate`.
    Ranged {
        /// The file's new attributes.
        attr: Attr,
        /// The offset reached; equals the end of the range when the operation is complete.
        until: u64,
    },
    /// Reply to `CloneRange`.
    Cloned {
        /// The target file's new attributes.
        attr: Attr,
        /// The number of bytes cloned; 0 at or beyond the end of the source.
        bytes: u64,
        /// End offsets of possibly unsynced data that the target now references. The blocks belong
        /// to this session, and an fsync of the target must sync them.
        unsynced: Vec<(BlockId, u32)>,
    },
    /// Reply to `LeaseIds`.
    Ids(Range<u64>),
    /// Reply to `Outbox`: the files whose locks are lost. The reply cache also uses it for the inodes
    /// that an acquisition has opened.
    Held(Vec<InodeId>),
}

impl Changed {
    /// The attributes in the reply.
    pub fn attrs(&self) -> Vec<&Attr> {
        match self {
            Changed::Made { attr, parent } | Changed::Removed { attr, parent } => {
                vec![attr, parent]
            }
            Changed::Renamed {
                attr,
                parent,
                new_parent,
                other,
            } => [attr, parent, new_parent]
                .into_iter()
                .chain(other)
                .collect(),
            Changed::Attr(attr) | Changed::Ranged { attr, .. } | Changed::Cloned { attr, .. } => {
                vec![attr]
            }
            Changed::Opened(view) => vec![&view.attr],
            Changed::Committed(attrs) => attrs.iter().collect(),
            Changed::Placed { .. } | Changed::Done | Changed::Ids(_) | Changed::Held(_) => {
                Vec::new()
            }
        }
    }
}
