//! The state of the snapshots that a mount shows, with their users and handles, and its passage to a
//! successor.

use super::{
    inodes::{Inode, Inodes, MARK, Place, Tree},
    pins::{Pins, Use},
};
use crate::{
    ids,
    metrics::Verb,
    requests::{
        answer::{Answers, Refuse, Request},
        handles::Handles,
    },
    top,
};
use dfs_client::{Dfs, Error, Program, SnapshotFile};
use dfs_host::{
    journal::{Recorded, Topic},
    procfs::{self, status_field},
    times,
};
use dfs_proto::{
    attr::{Attr, FileKind, SET_GROUP, SET_USER},
    id::InodeId,
    name::Name,
    service::{Asker, SnapshotAnswer, SnapshotDirectory, SnapshotQuery, SnapshotRequest, User},
};
use fuser::{Errno, FileHandle, INodeNo};
use lru::LruCache;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    num::NonZeroUsize,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::OnceCell, time::Instant};

/// The cached lookups of all users.
const FOUND_MAX: NonZeroUsize = NonZeroUsize::new(32_768).expect("is not 0");
/// The kernel's timeout on a mount of one snapshot for one user.
const PRIVATE_TIMEOUT: Duration = Duration::from_secs(60);

/// The mount's options about the past.
#[derive(Clone, Debug)]
pub(crate) struct View {
    /// The snapshot that the whole mount shows: a name, a time in UTC, or a slash and a number.
    pub(crate) at: Option<String>,
    /// The name of the hidden directory, if there is one.
    pub(crate) directory: Option<Name>,
    /// Whether each directory has it for all users. Otherwise only the root has, and not for system accounts.
    pub(crate) is_everywhere: bool,
    /// Whether only one user has access.
    pub(crate) is_private: bool,
    /// Whether the kernel would open a device.
    pub(crate) has_devices: bool,
}

/// A handle's record in the journal. It is a format.
#[derive(Debug, Serialize, Deserialize)]
struct Opened {
    handle: u64,
    inode: u64,
    visitor: Visitor,
}

impl Topic for Opened {
    const LETTER: u8 = b'o';
}

/// A name with its inode, and with attributes unless the file has left the snapshot.
pub(super) type Entry = (Name, Tree, InodeId, Option<Attr>);

/// The loaded page of an open directory.
#[derive(Debug, Default)]
pub(super) struct Cursor {
    /// The position of its first entry.
    pub(super) first: usize,
    pub(super) entries: Vec<Entry>,
    /// The name after which the next page begins.
    pub(super) next: Option<Name>,
    pub(super) is_last: bool,
}

/// An open file or directory. A successor opens it again at its first use.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) inode: Arc<Inode>,
    pub(super) visitor: Visitor,
    pub(super) file: OnceCell<SnapshotFile>,
    pub(super) cursor: tokio::sync::Mutex<Cursor>,
    _use: Option<Use>,
    record: OnceLock<Recorded>,
}

/// A user, a directory's number, and a name there.
pub(super) type Lookup = (Visitor, u64, Name);

/// The past of one mount.
#[derive(Debug)]
pub(crate) struct Snapshots {
    pub(super) dfs: Dfs,
    pub(super) answers: Answers,
    pub(crate) view: View,
    pub(super) inodes: Inodes,
    pub(super) handles: Handles<Held>,
    /// Successful lookups, each until its time.
    pub(super) found: Mutex<LruCache<Lookup, (Instant, Tree, Attr)>>,
    pub(super) pins: Arc<Pins>,
    /// The pin of a mount of one snapshot.
    whole: OnceLock<Use>,
    next_handle: AtomicU64,
}

impl Snapshots {
    pub(crate) fn new(dfs: &Dfs, answers: &Answers, view: View) -> Arc<Snapshots> {
        Arc::new(Snapshots {
            next_handle: dfs.journal().first_number().into(),
            dfs: dfs.clone(),
            answers: answers.clone(),
            view,
            inodes: Inodes::default(),
            handles: Handles::new(),
            found: Mutex::new(LruCache::sparse(FOUND_MAX)),
            pins: Arc::default(),
            whole: OnceLock::new(),
        })
    }

    /// Finds and pins the snapshot of a new mount with `at`.
    pub(crate) async fn begin(&self) -> Result<(), Error> {
        let Some(at) = &self.view.at else {
            return Ok(());
        };
        let base = top::get();
        let snapshot = match at.strip_prefix('/').and_then(|number| number.parse().ok()) {
            Some(number) => number,
            None => times::select(&self.snapshots(&Visitor::root(), base).await?, at)?.snapshot,
        };
        self.whole.get_or_init(|| self.pins.hold(snapshot, None));
        self.pins.send(&self.dfs, false).await;
        let tree = Tree {
            base,
            snapshot: Some(snapshot),
        };
        let attr = self.stat(&Visitor::root(), tree, Vec::new()).await?;
        let root = self.inodes.add(
            Place {
                number: base.0,
                tree,
                entry: None,
                attr,
            },
            None,
        );
        root.expect("the table was empty")
            .record(self.dfs.journal());
        Ok(())
    }

    /// Reads the predecessor's records, before the journal begins a generation.
    pub(crate) fn records(
        journal: &dfs_client::Journal,
    ) -> std::io::Result<impl FnOnce(&Snapshots) + Send + use<>> {
        let (places, opened): (Vec<Place>, Vec<Opened>) = (journal.read()?, journal.read()?);
        Ok(move |past: &Snapshots| {
            // A copy may be between two files.
            let numbers = places.iter().filter_map(|place| place.tree.snapshot);
            numbers.for_each(|snapshot| drop(past.pins.hold(snapshot, None)));
            past.inodes.inherit(places, past.dfs.journal());
            if let Some(snapshot) = past
                .inodes
                .get(top::get().0)
                .and_then(|root| root.place.tree.snapshot)
            {
                past.whole.get_or_init(|| past.pins.hold(snapshot, None));
            }
            for Opened {
                handle,
                inode,
                visitor,
            } in opened
            {
                if let Some(inode) = past.inodes.get(inode) {
                    past.insert(handle, past.held(inode, visitor));
                }
            }
        })
    }

    /// Maintains the pins until it is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        self.pins.run(&self.dfs).await;
    }

    /// Whether the whole mount shows one snapshot.
    pub(super) fn is_whole(&self) -> bool {
        self.whole.get().is_some()
    }

    /// Whether an inode belongs to the past.
    pub(crate) fn has(&self, inode: INodeNo) -> bool {
        inode.0 & MARK != 0 || self.is_whole()
    }

    /// Whether a handle belongs to the past.
    pub(crate) fn holds(&self, handle: FileHandle) -> bool {
        handle.0 & MARK != 0
    }

    pub(crate) fn forget(&self, inode: INodeNo, lookups: u64) {
        self.inodes.forget(inode.0, lookups);
    }

    pub(crate) fn release(&self, handle: FileHandle) {
        if self.holds(handle) {
            self.handles.remove(handle);
        }
    }

    pub(super) fn held(&self, inode: Arc<Inode>, visitor: Visitor) -> Held {
        Held {
            _use: inode
                .place
                .tree
                .snapshot
                .map(|snapshot| self.pins.hold(snapshot, Some(visitor.uid))),
            inode,
            visitor,
            file: OnceCell::new(),
            cursor: Default::default(),
            record: OnceLock::new(),
        }
    }

    /// Stores an open file or directory, also in the journal.
    pub(super) fn hold(&self, held: Held) -> FileHandle {
        self.insert(
            self.next_handle.fetch_add(1, Ordering::Relaxed) | MARK,
            held,
        )
    }

    fn insert(&self, handle: u64, held: Held) -> FileHandle {
        let (journal, inode, visitor) = (
            self.dfs.journal(),
            held.inode.place.number,
            held.visitor.clone(),
        );
        held.inode.record(journal);
        held.record.get_or_init(|| {
            journal.write(&Opened {
                handle,
                inode,
                visitor,
            })
        });
        self.handles.insert(handle, held)
    }

    /// A known inode. The kernel answers ESTALE with a new lookup.
    pub(super) fn known<R: Refuse>(&self, inode: INodeNo, reply: R) -> Option<(Arc<Inode>, R)> {
        match self.inodes.get(top::inode(inode).0) {
            Some(inode) => Some((inode, reply)),
            None => {
                reply.refuse(Errno::ESTALE);
                None
            }
        }
    }

    /// The number of an inode of a tree.
    pub(super) fn number(&self, tree: Tree, inode: InodeId) -> u64 {
        if self.is_whole() {
            inode.0
        } else {
            tree.number(inode)
        }
    }

    /// The attributes for the kernel, and the timeout of their name.
    pub(super) fn shown(&self, place: &Place) -> (Attr, Duration) {
        let mut attr = Attr {
            inode: InodeId(place.number),
            ..place.attr.clone()
        };
        match attr.kind {
            _ if self.is_whole() => {}
            FileKind::File => attr.mode &= !(SET_USER | SET_GROUP),
            FileKind::CharDevice | FileKind::BlockDevice if self.view.has_devices => attr.rdev = 0,
            _ => {}
        }
        let is_cached = self.is_whole() && self.view.is_private;
        (
            attr,
            if is_cached {
                PRIVATE_TIMEOUT
            } else {
                Duration::ZERO
            },
        )
    }

    pub(super) async fn stat(
        &self,
        visitor: &Visitor,
        tree: Tree,
        path: Vec<Name>,
    ) -> Result<Attr, Error> {
        match self
            .dfs
            .past(&request(visitor, tree, path, SnapshotQuery::Stat))
            .await?
        {
            SnapshotAnswer::Attr(attr) => Ok(attr),
            _ => Err(unfitting()),
        }
    }

    pub(super) async fn snapshots(
        &self,
        visitor: &Visitor,
        base: InodeId,
    ) -> Result<Vec<SnapshotDirectory>, Error> {
        let tree = Tree {
            base,
            snapshot: None,
        };
        match self
            .dfs
            .past(&request(
                visitor,
                tree,
                Vec::new(),
                SnapshotQuery::Snapshots,
            ))
            .await?
        {
            SnapshotAnswer::Snapshots(all) => Ok(all),
            _ => Err(unfitting()),
        }
    }
}

pub(super) fn request(
    visitor: &Visitor,
    tree: Tree,
    path: Vec<Name>,
    query: SnapshotQuery,
) -> SnapshotRequest {
    let ((user, knows_groups), is_privileged) = (visitor.user(), visitor.is_root());
    SnapshotRequest {
        asker: Asker {
            user,
            is_privileged,
            path,
            root: InodeId::ROOT,
        },
        knows_groups,
        base: tree.base,
        snapshot: tree.snapshot.unwrap_or(0),
        query,
    }
}

pub(super) fn unfitting() -> Error {
    Error::Unfitting("to a question about the past".to_owned())
}

/// A request in the metrics, which count it for the present directory.
pub(super) fn asked(verb: Verb, inode: &Inode) -> Request {
    Request {
        verb,
        inode: inode.place.tree.base,
    }
}

/// The master accepts this many groups of a limited client's user.
const GROUPS_MAX: usize = 1024;

/// The ids of a request without credentials: the kernel's overflow user.
const NOBODY: u32 = 65_534;

/// The caller of a request.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(super) struct Visitor {
    pub(super) uid: u32,
    gid: u32,
    /// `None` if /proc hides them.
    groups: Option<Vec<u32>>,
}

impl Visitor {
    /// The caller of this thread's request. Must be called before the reply.
    pub(super) fn current() -> Visitor {
        let Program { id, uid, gid } = Program::current().unwrap_or(Program {
            id: 0,
            uid: NOBODY,
            gid: NOBODY,
        });
        let status = (uid != 0).then(|| procfs::read(id, "status")).flatten();
        // A kernel thread, as of overlayfs or nfsd, may act with other credentials than its own.
        let is_own = |status: &String| {
            status_field(status, "Uid").split_whitespace().last()
                == Some(&ids::user(uid).to_string())
        };
        let groups = status.filter(is_own).map(|status| ids::groups_in(&status));
        let groups = groups.filter(|groups| groups.len() <= GROUPS_MAX);
        Visitor { uid, gid, groups }
    }

    /// The mount's own requests.
    pub(super) fn root() -> Visitor {
        Visitor {
            uid: 0,
            gid: 0,
            groups: None,
        }
    }

    pub(super) fn is_root(&self) -> bool {
        self.uid == 0
    }

    /// The user, and whether its groups are known.
    pub(super) fn user(&self) -> (User, bool) {
        let (uid, gid, groups) = (self.uid, self.gid, self.groups.clone().unwrap_or_default());
        (
            User { uid, gid, groups },
            self.groups.is_some() || self.is_root(),
        )
    }
}
