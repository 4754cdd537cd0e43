//! Requests and replies that read a snapshot, name one, or copy a tree from one.

use super::history::{Asker, Forgotten};
use crate::{attr::Attr, id::InodeId, name::Name, time::Timestamp, view::View};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The most named snapshots.
pub const NAMED_MAX: usize = 256;
/// The most snapshots that one session pins.
pub const PINNED_MAX: usize = 16;
/// A mount may cache the snapshot of a name for this time. A removal returns only after it.
pub const NAME_CACHED: Duration = Duration::from_secs(1);

/// A question about one path of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PastRequest {
    /// The caller. Its path leads from `base` to the subject, with the names of the snapshot.
    pub asker: Asker,
    /// Unless this is set, a permission must hold for any further groups of the user.
    pub knows_groups: bool,
    /// A present directory.
    pub base: InodeId,
    /// The number of the snapshot.
    pub snapshot: u32,
    /// The question.
    pub query: PastQuery,
}

/// The questions about the past, each with its [`PastAnswer`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PastQuery {
    /// `Snapshots` that have the base directory, oldest first. Number and path do not count.
    Snapshots,
    /// `Attr`.
    Stat,
    /// A `Page` of the entries after a name.
    List(Option<Name>),
    /// A `View` from the beginning, after a check that the snapshot has all bytes.
    Open,
    /// A `View` from this offset. That of a symbolic link has its target.
    View(u64),
    /// The `Bytes` of an extended attribute, or all names, each with a final NUL.
    Xattr(Option<Bytes>),
}

/// The answer to a [`PastQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PastAnswer {
    /// A directory in each snapshot.
    Snapshots(Vec<PastDirectory>),
    /// Attributes.
    Attr(Attr),
    /// Entries in byte order, and the name after which more may follow. A page may be empty.
    Page(Vec<PastName>, Option<Name>),
    /// Attributes and content.
    View(View),
    /// A value.
    Bytes(Bytes),
}

/// A directory as one snapshot has it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PastDirectory {
    /// The number of the snapshot.
    pub snapshot: u32,
    /// Its time.
    pub time: Timestamp,
    /// Its names.
    pub names: Vec<Name>,
    /// The directory's attributes.
    pub attr: Attr,
}

/// An entry of a directory in a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PastName {
    /// The name.
    pub name: Name,
    /// The inode.
    pub inode: InodeId,
    /// `None` if the file has left the snapshot.
    pub attr: Option<Attr>,
}

/// A snapshot that stays until it is removed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NamedSnapshot {
    /// The name.
    pub name: Name,
    /// The exact time of the snapshot, which selects it in an undo.
    pub time: Timestamp,
    /// The time of the naming. It is later if nothing had changed since the last snapshot.
    pub named: Timestamp,
    /// Its old contents at the last survey. Other snapshots may share them.
    pub bytes: u64,
}

/// The named snapshots.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NamedSnapshots {
    /// All, oldest first.
    pub all: Vec<NamedSnapshot>,
    /// The old contents that they hold together.
    pub bytes: u64,
}

/// The result of a forget, with its effect on lasting copies.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Erased {
    /// The work.
    pub forgotten: Forgotten,
    /// The named snapshots that have lost something.
    pub changed: Vec<Name>,
    /// The files that retain their past, because a named snapshot has it and the caller is limited.
    pub spared: u64,
    /// Whether off-site backups are set up, which no forget reaches.
    pub has_offsite: bool,
}

/// The state of a forget.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Erasing {
    /// This many files have lost their past so far.
    Running(u64),
    /// The forget has ended.
    Done(Erased),
}
