//! The master's RPC service for clients: sessions, namespace operations, file layouts and locks.

use super::snapshots::{SnapshotAnswer, SnapshotRequest};
use crate::{
    activity::{ActivityReport, Users},
    attr::Attr,
    change::{Change, Changed, Logged, Ticket},
    error::FsError,
    extent::FileRange,
    id::{BlockId, InodeId, SessionId},
    mount::MountHealth,
    name::Name,
    session::{
        BadReplica, Events, Holdings, LockHeld, LockWish, Notices, SessionGrant, SessionHello,
        SpaceGrant, SpaceRequest, Watch,
        acquire::{Acquired, Acquisition, Distances, EpochTimes, Survey},
        batch::Deferred,
        late::{Late, SetAside},
    },
    view::{Cookie, Layout, Listing, Permissions, Space, View},
    volume::{Tenure, VolumeCall},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The view of a file that a rename has opened, or `None` if it has opened none. After an error the
/// file is open too. A lease also covers the file's new name.
pub type Taken = Option<Result<Logged<View>, FsError>>;

/// The calls that a client makes to the master.
///
/// The leader serves reads from its tables, and they reflect every acknowledged change. Every call
/// except `open_session` and `statfs` fails with `SessionEnded` if the session is unknown.
#[tarpc::service(derive = [Serialize, Deserialize])]
pub trait Master {
    /// Begins a session.
    async fn open_session(hello: SessionHello) -> Result<SessionGrant, FsError>;

    /// Renews the session and long-polls for events after `after`, for at most a third of the term.
    /// `seen` is the highest log position that the session saw in a reply. If a power loss
    /// discarded that position, the call fails with `SessionEnded`.
    async fn events(
        session: SessionId,
        after: u64,
        seen: u64,
        activity: Option<ActivityReport>,
    ) -> Result<Events, FsError>;

    /// Applies a change exactly once, however often it is retried with the same ticket.
    async fn change(ticket: Ticket, change: Change) -> Result<Logged<Changed>, FsError>;

    /// The attributes of entry `name` in `parent`, if it exists.
    async fn lookup(
        session: SessionId,
        parent: InodeId,
        name: Name,
    ) -> Result<Logged<Option<Attr>>, FsError>;

    /// The parent of directory `inode`, for `..`. The root is its own parent.
    async fn parent(session: SessionId, inode: InodeId) -> Result<Logged<Attr>, FsError>;

    /// The attributes of `inode`.
    async fn getattr(session: SessionId, inode: InodeId) -> Result<Logged<Attr>, FsError>;

    /// Returns attributes and content like `Open`, but logs nothing.
    /// For a file with many extents, it returns those of `part` and some that follow.
    ///
    /// Waits while another session changes the inode, unless that change awaits this session's
    /// acknowledgement of an event after `heard`.
    async fn view(
        session: SessionId,
        inode: InodeId,
        part: FileRange,
        heard: u64,
    ) -> Result<Logged<View>, FsError>;

    /// Like `view`, but also requests the write lease on a file that the session holds open.
    ///
    /// If the reply grants the lease (`writes`), no other session caches the file. The master sends
    /// this session `Share` or `Recall` before it serves the file to another. Closing the file ends
    /// the lease.
    async fn claim(session: SessionId, inode: InodeId) -> Result<Logged<View>, FsError>;

    /// The layout of `inode` from offset `from`, up to an extent limit.
    async fn locate(
        session: SessionId,
        inode: InodeId,
        from: u64,
    ) -> Result<Logged<Layout>, FsError>;

    /// Returns the blocks and lengths to sync so that all writers' data in `inode` is durable. If
    /// `previous` holds an earlier result, returns only its blocks that are still unsynced.
    async fn unsynced(
        session: SessionId,
        inode: InodeId,
        previous: Vec<(BlockId, u32)>,
    ) -> Result<Logged<Vec<(BlockId, u32)>>, FsError>;

    /// At most `limit` entries of directory `inode` after cookie `after`, with attributes if `attrs`.
    async fn readdir(
        session: SessionId,
        inode: InodeId,
        after: Cookie,
        limit: u32,
        attrs: bool,
    ) -> Result<Logged<Listing>, FsError>;

    /// The target of a symbolic link.
    async fn readlink(session: SessionId, inode: InodeId) -> Result<Logged<Bytes>, FsError>;

    /// The value of an extended attribute.
    async fn getxattr(
        session: SessionId,
        inode: InodeId,
        name: Bytes,
    ) -> Result<Logged<Bytes>, FsError>;

    /// The names of all extended attributes.
    async fn listxattr(session: SessionId, inode: InodeId) -> Result<Logged<Vec<Bytes>>, FsError>;

    /// Space and inode counts, limited by the quotas that `inode` is charged to.
    async fn statfs(inode: InodeId) -> Result<Space, FsError>;

    /// Reports replicas that could not be read.
    async fn report_bad(session: SessionId, bad: Vec<BadReplica>) -> Result<(), FsError>;

    /// Returns a lock that conflicts with `wish`, if any (F_GETLK).
    async fn test_lock(
        session: SessionId,
        inode: InodeId,
        wish: LockWish,
    ) -> Result<Logged<Option<LockHeld>>, FsError>;

    /// Waits at most 10 s until `Lock` with this request would be granted. On `false`, call again.
    ///
    /// The caller keeps its place in the wait queue by calling again within 2 s, or locking within
    /// 2 s of `true`. Cancelling the call leaves the queue. Fails with `Deadlock` if the wait would
    /// close a cycle.
    async fn await_lock(
        session: SessionId,
        inode: InodeId,
        wish: LockWish,
    ) -> Result<bool, FsError>;

    /// Reports to a new master that all writes before its `ForgetAll` event `number` are committed.
    /// Other sessions may then read them. This session has yet to invalidate its own cache.
    /// Two numbers below all events report on a flush instead: `FLUSH_PROGRESSES` and `DRAIN_STALLED`.
    async fn committed(session: SessionId, number: u64) -> Result<(), FsError>;

    /// Reports the space grants that the session holds, and asks for space for a write. Refused with
    /// `NoSpace` or `QuotaOfBytes` if the write cannot be stored. Never waits for another session.
    async fn grant_space(
        session: SessionId,
        request: SpaceRequest,
    ) -> Result<Logged<SpaceGrant>, FsError>;

    /// Applies deferred changes in order, exactly once, and all or none. Returns the resulting
    /// attributes of each modified inode. Never waits for another session.
    async fn batch(ticket: Ticket, changes: Vec<Deferred>) -> Result<Logged<Vec<Attr>>, FsError>;

    /// Promises that the session caches for at most [`Timing::short_lease`] after each renewal, so
    /// that its loss delays other sessions less.
    ///
    /// [`Timing::short_lease`]: crate::timing::Timing::short_lease
    async fn shorten_leases(session: SessionId) -> Result<(), FsError>;

    /// Opens and leases inodes that the session is likely to use next, in that order. A retry returns
    /// the same open inodes.
    async fn acquire(
        ticket: Ticket,
        request: Acquisition,
    ) -> Result<Logged<Vec<Acquired>>, FsError>;

    /// Lists the session's open inodes above `after`, for a process that resumes the session. Grants
    /// no lease, and waits for no writer.
    async fn holdings(session: SessionId, after: InodeId) -> Result<Logged<Holdings>, FsError>;

    /// Applies a prefix of late changes, and stores the others for their writers. Each change is
    /// delivered once and durably, however many sessions send it.
    async fn late(session: SessionId, late: Late) -> Result<Option<SetAside>, FsError>;

    /// Returns once a majority has confirmed this leader, which then answers the session's queries
    /// of names, attributes and contents without that wait. The session promises to repeat this call
    /// before it uses such a reply that its lease does not cover (M1).
    async fn confirm(session: SessionId) -> Result<(), FsError>;

    /// Records the health of the mount that has this session.
    async fn describe_mount(session: SessionId, health: MountHealth) -> Result<(), FsError>;

    /// Reads a snapshot for a user.
    async fn past(
        session: SessionId,
        request: SnapshotRequest,
    ) -> Result<Logged<SnapshotAnswer>, FsError>;

    /// Replaces the snapshots that must not expire while the session lasts.
    async fn pin(session: SessionId, snapshots: Vec<u32>) -> Result<Logged<()>, FsError>;

    /// Returns the changes for the session's watchers, without waiting. After `None`, the client must
    /// subscribe again.
    async fn watch(session: SessionId, request: Watch) -> Result<Option<Notices>, FsError>;

    /// Lists directories. It omits the inodes that it cannot lease at once.
    async fn survey(session: SessionId, request: Survey) -> Result<Logged<Vec<Acquired>>, FsError>;

    /// Replaces the session's distances.
    async fn distances(session: SessionId, distances: Distances) -> Result<Logged<()>, FsError>;

    /// Returns the times that reveal a restore.
    async fn epoch_times(session: SessionId) -> Result<Logged<EpochTimes>, FsError>;

    /// Whether this client must check its root's permissions as those of user 65534.
    async fn squashes_root() -> Result<bool, FsError>;

    /// Replaces the busiest users of the session's mount.
    async fn report_users(session: SessionId, users: Users) -> Result<(), FsError>;

    /// The permissions of a directory. Their lease outlasts changes of its entries, and ends with any
    /// recall of the directory.
    async fn permissions(
        session: SessionId,
        inode: InodeId,
    ) -> Result<Logged<Permissions>, FsError>;

    /// Like `change` for a rename, which may also open `file` if it moves that one.
    async fn rename_and_open(
        ticket: Ticket,
        change: Change,
        file: InodeId,
    ) -> Result<(Logged<Changed>, Taken), FsError>;

    /// Like `acquire` for reading, but opens and logs nothing.
    async fn preview(
        session: SessionId,
        request: Acquisition,
    ) -> Result<Logged<Vec<Acquired>>, FsError>;

    /// Opens up to [`ACQUIRED_MAX`] files in one log entry, and returns them. Omits those that are removed
    /// or that another session writes, and waits for no session.
    ///
    /// [`ACQUIRED_MAX`]: crate::session::acquire::ACQUIRED_MAX
    async fn hold(ticket: Ticket, inodes: Vec<InodeId>) -> Result<Logged<Vec<InodeId>>, FsError>;

    /// Returns the attributes of those files whose next change will recall the session, also before
    /// it has acknowledged `ForgetAll`. Takes up to [`REVALIDATED_MAX`] files, and waits for no session.
    ///
    /// [`REVALIDATED_MAX`]: crate::session::acquire::REVALIDATED_MAX
    async fn revalidate(
        session: SessionId,
        inodes: Vec<InodeId>,
    ) -> Result<Logged<Vec<Attr>>, FsError>;

    /// Reports write leases that the session has `shared`, and long-polls for further ones that `Share`
    /// events ask for. It acknowledges no event.
    async fn share_ahead(
        session: SessionId,
        shared: Vec<(InodeId, u64)>,
    ) -> Result<Vec<(InodeId, u64)>, FsError>;

    /// Like `change` for a new open file, while a batch may still be in flight. Fails with `Invalid` unless the
    /// log has the session's deferred changes up to number `after` before it. Also returns whether the
    /// session may defer changes of the file.
    async fn create(
        ticket: Ticket,
        change: Change,
        after: u64,
    ) -> Result<(Logged<Changed>, bool), FsError>;

    /// Like `events`, for a session that has never used a lease for longer than [`BRIEF_LEASE`].
    ///
    /// [`BRIEF_LEASE`]: crate::timing::BRIEF_LEASE
    async fn brief_events(session: SessionId, after: u64, seen: u64) -> Result<Events, FsError>;

    /// Inspects or changes the ownership of a volume. A claim may wait for its owner. A master that is_previous lacks this call.
    async fn volume(session: SessionId, call: VolumeCall) -> Result<Logged<Vec<Tenure>>, FsError>;

    /// Asks the other holders of a file whether they execute it. A master that is_previous lacks this call.
    async fn is_running(session: SessionId, inode: InodeId) -> Result<bool, FsError>;

    /// Reports that the session executes a file, before it acknowledges `LockContended`. A master that is_previous lacks this call.
    async fn note_running(session: SessionId, inode: InodeId) -> Result<(), FsError>;
}
