//! The client's records in the journal. They are a format: add variants at the end, and change none.
//!
//! A record exists before the call that needs it returns, and until the master has made it needless (J2).

use bytes::Bytes;
use dfs_host::journal::{Journal, Recorded, Topic};
use dfs_proto::{
    id::{FilesystemId, InodeId, SessionId},
    name::Name,
    session::{LockWish, late::Stamp},
    time::Timestamp,
    view::Layout,
};
use serde::{Deserialize, Serialize, Serializer};
use std::{borrow::Cow, time::Duration};

/// The session at its last renewal. Of two records, the greater one is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    pub(crate) id: SessionId,
    pub(crate) has_ended: bool,
    /// All changes are synced, and the cache holder has no name and no attribute.
    pub(crate) is_handed_over: bool,
    /// The monotonic time at which the cache holder's timeouts end.
    pub(crate) cached_until: Duration,
    /// The highest log position in a reply, and the master's epoch.
    pub(crate) seen: u64,
    pub(crate) epoch: u64,
    pub(crate) filesystem: FilesystemId,
    pub(crate) session_term: Duration,
    pub(crate) lease_term: Duration,
    pub(crate) has_short_leases: bool,
    pub(crate) read_only: bool,
    pub(crate) squash: bool,
}

impl Topic for SessionRecord {
    const LETTER: u8 = b's';
}

/// One open of an inode at the master. The handles of a lost one may outlast the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FileId {
    pub(crate) number: u64,
    pub(crate) inode: InodeId,
}

/// A fact about an open file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Fact {
    /// A handle, with the label of its user.
    Handle {
        number: u64,
        label: u32,
        is_unnamed: bool,
    },
    /// A lock that this session holds.
    Lock(SessionId, LockWish),
    /// The release of this handle ends the owner's locks.
    Locker { owner: u64, handle: u64 },
    /// Written bytes are neither committed nor recorded as [`Written`].
    Unsent,
    /// No handle has reported the last error.
    Failed,
    /// The handles are unusable.
    Lost,
}

/// Identifies the state of an inode after a change.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    pub(crate) version: u64,
    /// The change time, link count and mode, unless only bytes are in doubt.
    pub(crate) attributes: Option<(Timestamp, u32, u16)>,
}

/// Everything but the session.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Record {
    File(FileId, Fact),
    /// An unreported loss of one inode or of all, unless the inode is in this state.
    Loss {
        inode: Option<InodeId>,
        unless: Option<Fingerprint>,
        refuses_name: bool,
    },
    /// Records are encoded by position, so these two retired ones leave stubs.
    RetiredChange,
    RetiredBatch,
    /// Acknowledged changes are neither at the master nor in the journal (J5).
    Unrecorded,
    /// A folder of conflicts that has changes of this client.
    SetAside(InodeId),
}

impl Topic for Record {
    const LETTER: u8 = b'c';
}

/// The thread that has made an unsent change. An entry lacks it, because saved entries outlive all threads.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Author {
    pub(crate) change: (SessionId, u64),
    pub(crate) program: u32,
}

impl Topic for Author {
    const LETTER: u8 = b'a';
}

/// The source of an unanswered rename. After a crash the call fails, although it may have applied.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Renaming {
    pub(crate) program: u32,
    pub(crate) parent: InodeId,
    pub(crate) name: Name,
    pub(crate) inode: Option<InodeId>,
}

impl Topic for Renaming {
    const LETTER: u8 = b'r';
}

/// A thread whose changes were set aside, and its later change that must fail.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Guard {
    pub(crate) program: u32,
    pub(crate) subject: InodeId,
    pub(crate) stops: Stops,
}

/// The change that a [`Guard`] stops.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Stops {
    Any,
    Rename,
    /// A removal or rename of this name.
    Name(InodeId, Name),
}

impl Topic for Guard {
    const LETTER: u8 = b'u';
}

/// An uncommitted write.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Written<'a> {
    /// The position among the writes of its file.
    pub(crate) number: u64,
    pub(crate) inode: InodeId,
    pub(crate) offset: u64,
    pub(crate) kill_privileges: bool,
    #[serde(serialize_with = "in_one_piece")]
    pub(crate) bytes: Cow<'a, [u8]>,
}

impl Topic for Written<'_> {
    const LETTER: u8 = b'w';
}

/// The content from which the kernel has read a file's pages. It omits uncommitted writes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PageOrigins {
    /// The file of all pages. It has no `mtime` if some are older.
    pub(crate) stamp: Stamp,
    pub(crate) layouts: Vec<Layout>,
    /// The bytes that lie over the layouts, oldest first.
    pub(crate) bytes: Vec<(u64, Bytes)>,
}

impl Topic for PageOrigins {
    const LETTER: u8 = b'g';
}

/// Gives the encoding of a sequence, without a call for each byte.
fn in_one_piece<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

/// Writes the facts of one file. The default one writes nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct FileJournal(Option<(Journal, FileId)>);

impl FileJournal {
    pub(crate) fn new(journal: &Journal, file: FileId) -> FileJournal {
        FileJournal(journal.file().map(|_| (journal.clone(), file)))
    }

    pub(crate) fn write(&self, fact: Fact) -> Recorded {
        let written = self
            .0
            .as_ref()
            .map(|(journal, file)| journal.write(&Record::File(*file, fact)));
        written.unwrap_or_default()
    }
}
