//! Requests and replies about snapshots: they list, name, read or copy one, or undo from one.

use super::user::User;
use crate::{attr::Attr, id::InodeId, name::Name, time::Timestamp, view::View};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr, time::Duration};

/// The most snapshots of each kind in a [`Retention`].
pub const RETAINED_MAX: u16 = 1000;

/// How many snapshots the master retains. It counts only periods that have a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Retention {
    /// The newest snapshots.
    pub minutes: u16,
    /// The last snapshot of each of the newest hours.
    pub hours: u16,
    /// The last snapshot of each of the newest days, in UTC.
    pub days: u16,
}

impl Retention {
    /// No snapshots at all.
    pub const NONE: Retention = Retention::of(0, 0, 0);

    /// A retention of these counts.
    pub const fn of(minutes: u16, hours: u16, days: u16) -> Retention {
        Retention {
            minutes,
            hours,
            days,
        }
    }
}

impl Default for Retention {
    fn default() -> Retention {
        Retention::of(60, 24, 14)
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Retention::NONE => f.write_str("none"),
            _ => write!(f, "{}m,{}h,{}d", self.minutes, self.hours, self.days),
        }
    }
}

/// The text is not a [`Retention`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("write minutes, hours and days, each up to {RETAINED_MAX}, like 60m,24h,14d, or `none`")]
pub struct NotARetention;

impl FromStr for Retention {
    type Err = NotARetention;

    fn from_str(text: &str) -> Result<Retention, NotARetention> {
        let text = text.to_lowercase().replace(char::is_whitespace, "");
        if matches!(&*text, "none" | "off") {
            return Ok(Retention::NONE);
        }
        let mut counts = [None; 3];
        for part in text.split(',') {
            let (count, unit) =
                part.split_at(part.find(|c: char| !c.is_ascii_digit()).unwrap_or(0));
            let (slot, each) = match unit {
                "m" | "min" | "minute" | "minutes" => (&mut counts[0], 1),
                "h" | "hour" | "hours" => (&mut counts[1], 1),
                "d" | "day" | "days" => (&mut counts[2], 1),
                "w" | "week" | "weeks" => (&mut counts[2], 7),
                _ => return Err(NotARetention),
            };
            let count = count
                .parse()
                .ok()
                .and_then(|count: u16| count.checked_mul(each));
            let count = count.filter(|count| *count <= RETAINED_MAX);
            if slot.replace(count.ok_or(NotARetention)?).is_some() {
                return Err(NotARetention);
            }
        }
        // Reading an omitted kind as 0 would delete its snapshots.
        match counts {
            [Some(minutes), Some(hours), Some(days)] => Ok(Retention::of(minutes, hours, days)),
            _ => Err(NotARetention),
        }
    }
}

/// The snapshots of a file system.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snapshots {
    /// The retention.
    pub retention: Retention,
    /// The time of each snapshot, oldest first.
    pub times: Vec<Timestamp>,
    /// Whether a file has changed since the newest snapshot.
    pub has_changed: bool,
}

/// A directory's contents, or one name in it, present or removed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Subject {
    /// A present directory.
    pub directory: InodeId,
    /// The name; `None` means all names.
    pub name: Option<Name>,
}

/// The caller of a request about the past.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Asker {
    /// The user that runs the command.
    pub user: User,
    /// Whether that user is root or holds the link's key, so that no file permission applies.
    pub is_privileged: bool,
    /// The caller's root directory. The master sets it.
    pub root: InodeId,
    /// The path from there to the subject's directory. It leads to earlier directories of that name.
    pub path: Vec<Name>,
}

impl Asker {
    /// An unlimited caller that names no path.
    pub fn privileged() -> Asker {
        Asker {
            user: User::default(),
            is_privileged: true,
            root: InodeId::ROOT,
            path: Vec::new(),
        }
    }

    /// The user, if file permissions apply.
    pub fn limited(&self) -> Option<&User> {
        (!self.is_privileged).then_some(&self.user)
    }
}

/// The work of a forget.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Forgotten {
    /// The files and empty directories that have lost versions.
    pub files: u64,
    /// The bytes of their old extents.
    pub bytes: u64,
    /// The files of other users that retain their past, in the directories of the caller.
    pub foreign: u64,
}

/// A name as a snapshot has it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotEntry {
    /// The name.
    pub name: Name,
    /// The attributes in the snapshot.
    pub attr: Attr,
    /// The time of the snapshot.
    pub snapshot: Timestamp,
    /// When the name was removed, in a list of removed names.
    pub removed: Option<Timestamp>,
}

/// A page, and the [`RemovedName::remover`] of each entry, for a command of the previous release.
pub type Removals = (SnapshotEntries, Vec<Option<(u32, String)>>);

/// A removal that an undo can take back.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemovedName {
    /// The name.
    pub name: Name,
    /// The attributes in the newest snapshot that has the name.
    pub attr: Attr,
    /// The time of that snapshot.
    pub snapshot: Timestamp,
    /// The time of the removal, which selects it in [`UndoScope::Removed`]. Its fraction is no time, and only
    /// orders the removals of one second.
    pub removed: Timestamp,
    /// The user and the program, if the caller may read the file.
    pub remover: Option<(u32, String)>,
    /// A number that all removals of one command share, under the same condition.
    pub command: Option<u64>,
    /// Whether the name is free and has no other removal, so that an undo needs no time.
    pub is_only: bool,
}

/// A page of removals, in the byte order of their names. Those of one name begin with the newest.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RemovedNames {
    /// The removals.
    pub all: Vec<RemovedName>,
    /// The name after which the next page begins; `None` on the last page.
    pub next: Option<Name>,
}

impl From<RemovedName> for SnapshotEntry {
    fn from(one: RemovedName) -> SnapshotEntry {
        SnapshotEntry {
            name: one.name,
            attr: one.attr,
            snapshot: one.snapshot,
            removed: Some(one.removed),
        }
    }
}

/// A page of a directory's removed names, or all versions of one name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SnapshotEntries {
    /// Removed names in byte order, or versions from the oldest. A page may be empty.
    pub entries: Vec<SnapshotEntry>,
    /// The name after which the next page begins; `None` on the last page.
    pub next: Option<Name>,
}

/// The past state that an undo restores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum UndoScope {
    /// The removals of the last command.
    Latest,
    /// All removals from this time on.
    Since(Timestamp),
    /// A copy from the last snapshot at or before this time.
    At(Timestamp),
    /// Like `Latest`, for the last removal from the first time to the second. A directory's contents
    /// count only with their own names, and not with those further down.
    Removed(Timestamp, Timestamp),
}

impl UndoScope {
    /// The scope in the log, where the job's aim already names the chosen removal.
    pub fn logged(self) -> UndoScope {
        match self {
            UndoScope::Removed(..) => UndoScope::Latest,
            other => other,
        }
    }
}

/// A request to restore files.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UndoRequest {
    /// Identifies the undo, so that a repeated request only returns its progress.
    pub token: u64,
    /// The source.
    pub subject: Subject,
    /// The name under which the subject's name returns, if it is another.
    pub new_name: Option<Name>,
    /// The past state.
    pub scope: UndoScope,
    /// The uid of a caller other than root. In `undo_as`, the [`Asker`] replaces it.
    pub user: Option<u32>,
}

impl UndoRequest {
    /// The name of a clone with this token until it is whole.
    pub fn hidden_name(&self) -> Name {
        let name = format!(".dfs-clone-{:016x}", self.token);
        Name::new(name.as_bytes()).expect("it is short and has no slash")
    }
}

/// The work of an undo.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UndoReport {
    /// The names to restore.
    pub names: u64,
    /// The names processed so far.
    pub done: u64,
    /// Restored names other than directories.
    pub files: u64,
    /// Restored directories.
    pub directories: u64,
    /// The bytes in restored files.
    pub bytes: u64,
    /// The first and last removal; `None` for a copy.
    pub removed: Option<(Timestamp, Timestamp)>,
    /// The time of the oldest snapshot used.
    pub snapshot: Timestamp,
    /// Names skipped because they are in use again, or because their directory changed meanwhile.
    pub skipped: u64,
    /// Some of their paths, from the subject's directory.
    pub skipped_paths: Vec<Bytes>,
    /// Names that the user may not restore.
    pub foreign: u64,
    /// Files omitted because the snapshot lacks some of their bytes.
    pub lost: u64,
    /// The error that ended the undo early.
    pub failure: Option<String>,
}

/// Why an undo restores nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum UndoRefusal {
    /// The retention is `none`.
    Off,
    /// No snapshot has a matching removed name.
    NothingRemoved,
    /// The name to create exists.
    NameInUse,
    /// The oldest snapshot, which has this time, is too new.
    NoSnapshot(Timestamp),
    /// The snapshot of this time lacks the name.
    NotInSnapshot(Timestamp),
    /// The master's disk cannot hold this many names.
    NoRoom(u64),
    /// The tree is too large. Only a master of commit 4455e92 says this.
    TooLarge,
    /// The user may not read it, or could not read it then.
    NotOwner,
}

/// The progress of an undo.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum UndoState {
    /// The master is searching the snapshots, or finishing another undo.
    Waiting,
    /// Files are returning.
    Running(UndoReport),
    /// The undo has ended, and its result is synced.
    Ended(UndoReport),
    /// Nothing was restored.
    Refused(UndoRefusal),
}

/// A number of names, with the paths of some from the subject's directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Listed {
    /// The number of names.
    pub count: u64,
    /// Some paths. That of a directory ends in a slash.
    pub paths: Vec<Bytes>,
}

/// The names that an undo has met.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UndoNotes {
    /// The program whose removals return.
    pub program: Option<String>,
    /// Its user. Only the call `remover` sends it.
    #[serde(skip)]
    pub remover: Option<u32>,
    /// The names that would return, in a dry run.
    pub returning: Listed,
    /// The names that another file has taken.
    pub in_use: Listed,
    /// The names that the user may not restore.
    pub withheld: Listed,
    /// The names whose content the snapshot does not have.
    pub missing: Listed,
    /// The removals of other commands, newest first.
    pub others: Listed,
}

/// The progress of an undo, with its notes once it has ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UndoAnswer {
    /// The progress.
    pub state: UndoState,
    /// The notes.
    pub notes: UndoNotes,
}

impl From<UndoState> for UndoAnswer {
    fn from(state: UndoState) -> UndoAnswer {
        let notes = UndoNotes::default();
        UndoAnswer { state, notes }
    }
}

/// The most named snapshots.
pub const NAMED_MAX: usize = 256;
/// The most snapshots that one session pins.
pub const PINNED_MAX: usize = 16;
/// A mount may cache the snapshot of a name for this time. A removal returns only after it.
pub const NAME_CACHED: Duration = Duration::from_secs(1);

/// A question about one path of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotRequest {
    /// The caller. Its path leads from `base` to the subject, with the names of the snapshot.
    pub asker: Asker,
    /// Unless this is set, a permission must hold for any further groups of the user.
    pub knows_groups: bool,
    /// A present directory.
    pub base: InodeId,
    /// The number of the snapshot.
    pub snapshot: u32,
    /// The question.
    pub query: SnapshotQuery,
}

/// The questions about the past, each with its [`SnapshotAnswer`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SnapshotQuery {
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

/// The answer to a [`SnapshotQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SnapshotAnswer {
    /// A directory in each snapshot.
    Snapshots(Vec<SnapshotDirectory>),
    /// Attributes.
    Attr(Attr),
    /// Entries in byte order, and the name after which more may follow. A page may be empty.
    Page(Vec<SnapshotName>, Option<Name>),
    /// Attributes and content.
    View(View),
    /// A value.
    Bytes(Bytes),
}

/// A directory as one snapshot has it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotDirectory {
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
pub struct SnapshotName {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_is_read_as_people_type_it() {
        for text in ["60m,24h,14d", " 14 Days, 60 min,24H\r\n", "60m,24h,2w"] {
            assert_eq!(text.parse(), Ok(Retention::default()), "{text}");
        }
        assert_eq!("0m,0h,7d".parse(), Ok(Retention::of(0, 0, 7)));
        assert_eq!("None".parse(), Ok(Retention::NONE));
        for text in [
            "",
            "60",
            "m",
            "7d",
            "1m,2m",
            "1m,1h,1001d",
            "-1h",
            "3w",
            "1m,1h,1d,1w",
            "1m,1h,9999w",
            "1.5h",
            "é",
        ] {
            assert_eq!(text.parse::<Retention>(), Err(NotARetention), "{text}");
        }
    }
}
