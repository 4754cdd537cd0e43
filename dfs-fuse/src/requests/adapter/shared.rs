//! The adapter's state, its FUSE connection parameters, and common argument and reply conversions.

use crate::{
    caches::{Invalidator, Proof, moves::Follower},
    ids,
    metrics::Verb,
    record::Terms,
    requests::{
        accesses::Counted,
        answer::{Answers, Refuse, Request as Asked},
        attr,
        caller::thread_of,
        errno,
        handles::Handles,
        listing::{OpenDirectory, reading::Reader},
        removers::{Procfs, Removers},
        replier::Replier,
        root::Root,
        snapshots::{Snapshots, View},
    },
    top,
    wakeups::{Handoff, Turn},
};
use dfs_client::{Dfs, Locked, OpenFile, Program};
use dfs_host::{clock::Clock, journal::Recorded};
use dfs_proto::{
    change::{Caller, Remover},
    id::InodeId,
    name::Name,
    service::User,
};
use fuser::{Errno, INodeNo, InitFlags, OpenFlags, Owner, ReplyEmpty, Request};
use std::{
    ffi::OsStr,
    fs,
    os::unix::ffi::OsStrExt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
};

/// FUSE_HAS_SYNCFS of linux/fuse.h, since protocol 7.47. The kernel offers it only to root of the machine.
const HAS_SYNCFS: InitFlags = InitFlags::from_bits_retain(1 << 44);

/// Maximum request size in bytes, which is the kernel's default limit.
pub(super) const REQUEST_BYTES: u32 = 1 << 20;

/// The size of the kernel's default read-ahead.
const READ_AHEAD_BYTES: usize = 128 << 10;

/// Maximum number of background requests (read-ahead, writeback) in flight. All files share them, so
/// stalled ones must not reach it. The kernel lowers it for a user's mount (see `read_ahead`).
pub(super) const BACKGROUND: u16 = u16::MAX;

/// The block size that statfs reports.
pub(super) const STATFS_BLOCK_BYTES: u32 = 4096;

pub(super) const CAPABILITIES: [InitFlags; 11] = [
    InitFlags::FUSE_PARALLEL_DIROPS,
    InitFlags::FUSE_DO_READDIRPLUS,
    InitFlags::FUSE_ATOMIC_O_TRUNC,
    InitFlags::FUSE_ASYNC_DIO,
    InitFlags::FUSE_CACHE_SYMLINKS,
    InitFlags::FUSE_HANDLE_KILLPRIV_V2,
    InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
    InitFlags::FUSE_POSIX_LOCKS,
    InitFlags::FUSE_FLOCK_LOCKS,
    // Allows lookup by id of inodes that the kernel has evicted.
    InitFlags::FUSE_EXPORT_SUPPORT,
    HAS_SYNCFS,
];

/// Makes the kernel enforce ACLs, and leave the umask and default ACL of new inodes to the mount.
pub(super) const ACL_CAPABILITIES: InitFlags =
    InitFlags::FUSE_POSIX_ACL.union(InitFlags::FUSE_DONT_MASK);

/// Set in the number of a request that a crashed process had read.
const RESENT: u64 = 1 << 63;

/// The FUSE request handler of a mount.
pub(crate) struct Adapter {
    pub(super) dfs: Dfs,
    pub(super) answers: Answers,
    pub(super) handoff: Arc<Handoff>,
    pub(super) reader: Reader,
    pub(crate) root: Arc<Root>,
    pub(super) files: Arc<Handles<HeldFile>>,
    pub(super) directories: Arc<Handles<OpenDirectory>>,
    pub(super) replier: Replier,
    pub(crate) follower: Arc<Follower>,
    pub(crate) past: Arc<Snapshots>,
    pub(super) removers: Arc<Removers>,
    pub(super) invalidator: Invalidator,
    /// The descriptor of all requests, unless each thread has its own.
    pub(crate) device: Option<Arc<fs::File>>,
    /// Which reads set access times.
    pub(super) counted: Counted,
    /// Whether direct writes invalidate the page cache, and direct handles can be mapped (since Linux 6.6).
    pub(super) drops_pages: bool,
    /// The kernel reports when a truncation must clear set-user-id (since Linux 5.11).
    pub(super) reports_kills: bool,
    /// Whether the kernel enforces ACLs.
    pub(super) acls: bool,
    /// Whether the kernel uses SELinux labels.
    pub(super) labels: bool,
    /// The number of the next open directory.
    pub(super) next_directory: AtomicU64,
    /// Held shared by a lock wait from each attempt until its reply, and exclusively by a handover.
    pub(crate) lock_attempts: Arc<tokio::sync::RwLock<()>>,
    /// The terms of the connection. Before the handshake, `requested` limits the request.
    pub(crate) terms: Terms,
    pub(super) terms_record: Recorded,
}

/// A file that the kernel holds open.
#[derive(Debug)]
pub(crate) struct HeldFile {
    /// The file.
    pub(crate) file: Arc<OpenFile>,
    /// Whether data changes are synced before the reply (O_SYNC, O_DSYNC). Only write requests
    /// repeat these flags.
    pub(super) synced: bool,
    /// Whether I/O bypasses the page cache.
    pub(super) direct: bool,
    /// Whether copying from the file updates its atime. Read requests carry their own flags.
    pub(super) counted: bool,
    /// Whether the file was opened for execution.
    pub(super) runs: bool,
    /// Whether the file was created, or opened for writing.
    pub(super) writes: bool,
    /// Whether the file was opened for reading and writing, as databases do (J9).
    pub(super) updates: bool,
    /// Whether the kernel sends FLUSH for each close.
    pub(super) flushes: bool,
    /// Whether the open reply invalidates all pages, and the kernel may not have processed it yet.
    pub(super) begins: AtomicBool,
    /// The thread that opened the file, or 0.
    pub(super) opener: u32,
    /// Whether its LMDB database stayed in use on another mount.
    pub(super) has_no_turn: AtomicBool,
    /// Whether it already has the shared lock that LMDB requests next.
    pub(super) has_joined: AtomicBool,
    /// The file's count of truncations that the kernel's size is known to reflect.
    pub(super) truncations: AtomicU32,
}

impl Adapter {
    /// Creates an adapter for `dfs`. `counted` selects the reads that update atime.
    pub(crate) fn new(
        dfs: Dfs,
        answers: Answers,
        handoff: Arc<Handoff>,
        root: Root,
        clock: Arc<dyn Clock>,
        invalidator: Invalidator,
        (counted, view): (Counted, View),
    ) -> Adapter {
        let reader = Reader {
            dfs: dfs.clone(),
            clock,
            invalidator: invalidator.clone(),
            listed: Arc::default(),
            callers: Arc::default(),
            references: answers.metrics.directories.references.clone(),
        };
        let replier = Replier {
            references: reader.references.clone(),
            dfs: dfs.clone(),
            invalidator: invalidator.clone(),
        };
        Adapter {
            next_directory: dfs.journal().first_number().into(),
            lock_attempts: Arc::default(),
            terms: Terms {
                requested: u64::MAX,
                ..Terms::default()
            },
            terms_record: Recorded::default(),
            follower: Follower::new(&dfs, &invalidator),
            past: Snapshots::new(&dfs, &answers, view),
            dfs,
            directories: answers.directories.clone(),
            answers,
            handoff,
            reader,
            root: Arc::new(root),
            files: Arc::new(Handles::new()),
            replier,
            removers: Arc::default(),
            invalidator,
            device: None,
            counted,
            drops_pages: false,
            reports_kills: false,
            acls: false,
            labels: has_labels(),
        }
    }

    /// The error of a change in a snapshot, or of one that a crashed process had read.
    pub(super) fn forbids(&self, request: &Request, inodes: &[INodeNo]) -> Option<Errno> {
        match inodes.iter().any(|inode| self.past.has(*inode)) {
            true => Some(Errno::EROFS),
            false => (request.request_id().0 & RESENT != 0).then_some(Errno::EIO),
        }
    }

    /// Begins a request that is usually short, and that its thread waits for.
    pub(super) fn turn(&self, request: &Request) -> Turn<'_> {
        self.invalidator
            .note_request(thread_of(request), Proof::Applied);
        self.background_turn(request)
    }

    /// Records a request that belongs to a later system call than its thread's earlier reads.
    pub(super) fn note_call(&self, request: &Request) {
        self.invalidator
            .note_request(thread_of(request), Proof::Returned);
    }

    /// Like [`Adapter::turn`], for a request that may arrive after later ones of its thread.
    pub(super) fn background_turn(&self, request: &Request) -> Turn<'_> {
        self.note(request);
        self.handoff.turn(thread_of(request))
    }

    /// Records the caller, and how far the kernel's requests have been read.
    pub(super) fn note(&self, request: &Request) {
        crate::requests::caller::enter(Some(request.request_id()));
        let user = request
            .uid()
            .map(ids::user)
            .zip(request.gid().map(ids::group));
        Program::enter(user.map(|(uid, gid)| Program {
            id: thread_of(request),
            uid,
            gid,
        }));
        if let Some(cursor) = self.dfs.journal().cursor() {
            cursor.fetch_max(request.request_id().0 & !RESENT, Ordering::Relaxed);
        }
    }

    /// Begins a read or write. Read-ahead and direct I/O may run beside their caller, and several at
    /// once. They end its streak.
    pub(super) fn data_turn(&self, request: &Request, flags: OpenFlags, ahead: usize) -> Turn<'_> {
        if ahead >= READ_AHEAD_BYTES || flags.0 & libc::O_DIRECT != 0 {
            self.handoff.use_all_threads();
        }
        self.background_turn(request)
    }

    /// Records that the caller opens or closes a file for writing.
    pub(super) fn note_writer(&self, request: &Request) {
        self.removers
            .note_writer(thread_of(request), self.reader.clock.monotonic());
    }

    /// The command that a removal belongs to. Must be called before the reply.
    pub(super) fn remover(&self, request: &Request) -> Option<Remover> {
        let (thread, now) = (thread_of(request), self.reader.clock.monotonic());
        let uid = match request.uid() {
            Some(0) if self.dfs.squashes_root() => User::NOBODY,
            uid => uid.map_or(u32::MAX, ids::user),
        };
        self.removers
            .of(&Procfs, (thread, uid), now, || self.dfs.master_time())
    }

    /// Returns the table of open files.
    pub(crate) fn files(&self) -> Arc<Handles<HeldFile>> {
        self.files.clone()
    }
}

/// Whether the kernel uses SELinux labels.
fn has_labels() -> bool {
    let types = fs::read_to_string("/proc/filesystems").unwrap_or_default();
    types.contains("selinuxfs")
}

pub(super) fn asked(verb: Verb, inode: INodeNo) -> Asked {
    let inode = top::inode(inode);
    Asked { verb, inode }
}

pub(super) fn caller(owner: Owner, umask: u32) -> Caller {
    Caller {
        uid: ids::user(owner.uid),
        gid: ids::group(owner.gid),
        umask: attr::permissions(umask),
    }
}

/// Validates a name, and fails the request if it is invalid.
pub(super) fn named<R: Refuse>(name: &OsStr, reply: R) -> Option<(Name, R)> {
    match Name::new(name.as_bytes()) {
        Ok(name) => Some((name, reply)),
        Err(error) => {
            reply.refuse(errno::of_name(&error));
            None
        }
    }
}

pub(super) fn done(reply: ReplyEmpty, (): ()) {
    reply.ok();
}

/// Invalidates stale kernel caches, so that a new holder sees the writes of the previous one.
pub(super) async fn invalidate(inode: InodeId, invalidator: Invalidator, locked: Locked) {
    if !locked.keep_cache {
        invalidator.pages_now(inode).await;
    } else if locked.attrs_changed {
        invalidator.attributes(inode);
    }
}
