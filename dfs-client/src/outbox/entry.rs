//! The one form of an unsent change. Pure.
//!
//! These types are a format of the journal and the disk: see docs/internals/on-disk.md.

use crate::record::Author;
use bytes::Bytes;
use dfs_host::journal::{Journal, Recorded, Topic};
use dfs_proto::{
    block::Copies,
    change::{Change, CommitBytes, FileCommit},
    extent::INLINE_BYTES_MAX,
    id::{InodeId, SessionId},
    name::Name,
    session::{
        batch::Deferred,
        late::{DEPTH_MAX, Place, Stamp, Step, Writer},
        redo::{Record, Redo},
    },
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

/// The most segments of an entry, so that its extents fit into one request.
const SEGMENTS_MAX: usize = 16_384;
/// The number of paths that a message names.
const NAMED_MAX: usize = 50;

/// An acknowledged change.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The session that numbers the change.
    pub(crate) origin: SessionId,
    pub(crate) step: Step,
    /// For a commit: the bytes that become its extents. A later segment wins.
    pub(crate) segments: Vec<(u64, Bytes)>,
    pub(crate) policy: Option<Copies>,
    /// The change replaces stored bytes, so those of its subject must be synced first (D3).
    #[serde(skip)]
    pub(crate) needs_sync: bool,
    /// The master must apply the next change in the same transaction.
    #[serde(skip)]
    pub(crate) has_sequel: bool,
    /// See [`crate::Program::id`].
    #[serde(skip)]
    pub(crate) program: Option<u32>,
    /// For a commit: the granted space, which stays held until the entry is dropped.
    #[serde(skip)]
    pub(crate) _space: Option<Arc<dyn fmt::Debug + Send + Sync>>,
}

impl Topic for Entry {
    const LETTER: u8 = b'E';
}

impl Entry {
    /// An entry without a number and without bytes.
    pub(crate) fn new(
        change: Change,
        time: Timestamp,
        subject: InodeId,
        found: Vec<Stamp>,
    ) -> Entry {
        let inode = matches!(change, Change::Make { .. }).then_some(subject);
        let deferred = Deferred {
            time,
            inode,
            change,
        };
        let step = Step {
            number: 0,
            deferred,
            since: time,
            subject,
            found,
            writer: None,
            is_void: false,
        };
        Entry {
            origin: SessionId(0),
            step,
            segments: Vec::new(),
            policy: None,
            needs_sync: false,
            has_sequel: false,
            program: None,
            _space: None,
        }
    }

    pub(crate) fn commit(commit: FileCommit, time: Timestamp, found: Stamp) -> Entry {
        let change = Change::Commit {
            files: vec![commit],
            synced: Vec::new(),
            durable: false,
        };
        Entry::new(change, time, found.inode, vec![found])
    }

    /// The commit, if a redo block has it. The master then gets it in any case, so it is never a late change.
    pub(crate) fn redone(&self) -> Option<&Record> {
        match &self.step.deferred.change {
            Change::Redo(Redo::Log(record)) => Some(record),
            _ => None,
        }
    }

    /// The number of these first entries that one request can take without parting any from its sequel.
    pub(crate) fn count_whole<'a>(entries: impl Iterator<Item = &'a Entry>) -> usize {
        let (mut all, mut whole) = (0, None);
        for entry in entries {
            all += 1;
            whole = (!entry.has_sequel).then_some(all).or(whole);
        }
        // The sequel is void, so no request could take both.
        whole.unwrap_or(all)
    }

    /// Writes the entry and its author to the journal.
    pub(super) fn record(&self, journal: &Journal) -> [Recorded; 2] {
        if self.redone().is_some() {
            return Default::default();
        }
        let change = (self.origin, self.step.number);
        let author = self
            .program
            .map(|program| journal.write(&Author { change, program }));
        [journal.write(self), author.unwrap_or_default()]
    }

    /// The size of the content.
    pub(super) fn bytes(&self) -> usize {
        match &self.step.deferred.change {
            Change::Commit { files, .. }
                if let [
                    FileCommit {
                        bytes: CommitBytes::Inline { bytes, .. },
                        ..
                    },
                ] = &files[..] =>
            {
                bytes.len()
            }
            _ => self.segments.iter().map(|(_, bytes)| bytes.len()).sum(),
        }
    }

    /// The name that the change gives to its subject.
    pub(crate) fn name(&self) -> Option<(InodeId, &Name)> {
        match &self.step.deferred.change {
            Change::Make { parent, name, .. }
            | Change::Link { parent, name, .. }
            | Change::Rename {
                new_parent: parent,
                new_name: name,
                ..
            } => Some((*parent, name)),
            _ => None,
        }
    }
}

/// The file on which uncommitted bytes and mapped pages build.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Base {
    pub(crate) stamp: Stamp,
    /// The file's inline bytes, which a commit of extents must repeat.
    pub(crate) head: Bytes,
    /// The file is certain to accept inline bytes.
    pub(crate) is_small: bool,
    pub(crate) policy: Option<Copies>,
    pub(crate) writer: Option<Writer>,
    /// The time of the oldest uncommitted write.
    pub(crate) since: Timestamp,
}

impl Topic for Base {
    const LETTER: u8 = b'B';
}

impl Base {
    /// A file of which only the stamp is known.
    pub(crate) fn of(stamp: Stamp) -> Base {
        Base {
            stamp,
            head: Bytes::new(),
            is_small: false,
            policy: None,
            writer: None,
            since: Timestamp::EPOCH,
        }
    }

    /// The commits of these writes. Without writes, the entry reports their loss.
    pub(crate) fn entries(
        &self,
        mut segments: Vec<(u64, Bytes)>,
        mtime: Timestamp,
        kill_privileges: bool,
    ) -> Vec<Entry> {
        let inode = self.stamp.inode;
        let entry = |bytes, segments: &[(u64, Bytes)], stamp| {
            let mut entry = Entry::commit(
                FileCommit {
                    inode,
                    truncations: 0,
                    mtime,
                    kill_privileges,
                    bytes,
                },
                mtime,
                stamp,
            );
            (entry.step.since, entry.step.writer) = (self.since, self.writer);
            Entry {
                segments: segments.to_vec(),
                policy: self.policy,
                ..entry
            }
        };
        let extents = || CommitBytes::Extents {
            extents: Vec::new(),
            from_inline: None,
        };
        let Some(end) = segments
            .iter()
            .map(|(at, bytes)| at + bytes.len() as u64)
            .max()
        else {
            let mut loss = entry(extents(), &[], self.stamp);
            (loss.step.found, loss.step.since, loss.step.is_void) = (Vec::new(), mtime, true);
            return vec![loss];
        };
        if self.is_small && end <= u64::from(INLINE_BYTES_MAX) {
            let mut whole = self.head.to_vec();
            for (at, bytes) in segments {
                let at = usize::try_from(at).expect("within the inline limit");
                whole.resize(whole.len().max(at + bytes.len()), 0);
                whole[at..at + bytes.len()].copy_from_slice(&bytes);
            }
            return vec![entry(
                CommitBytes::Inline {
                    offset: 0,
                    bytes: whole.into(),
                    data_version: 0,
                },
                &[],
                self.stamp,
            )];
        }
        segments.splice(..0, (!self.head.is_empty()).then(|| (0, self.head.clone())));
        let parts = segments
            .chunks(SEGMENTS_MAX)
            .zip(0..)
            .map(|(part, earlier)| match earlier {
                0 => entry(extents(), part, self.stamp),
                _ => entry(
                    extents(),
                    part,
                    Stamp::of_content(inode, self.stamp.version.map(|version| version + earlier)),
                ),
            });
        parts.collect()
    }
}

/// The last known names of inodes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Places(pub(crate) BTreeMap<InodeId, Place>);

impl Topic for Places {
    const LETTER: u8 = b'P';
}

impl Places {
    /// Adds the missing places of these inodes, and of the directories above.
    pub(crate) fn learn(
        &mut self,
        inodes: impl IntoIterator<Item = InodeId>,
        known: impl Fn(InodeId) -> Option<Place>,
    ) {
        for mut inode in inodes {
            while !self.0.contains_key(&inode)
                && let Some(place) = known(inode)
            {
                inode = self.0.entry(inode).or_insert(place).parent;
            }
        }
    }

    fn path(&self, mut inode: InodeId) -> String {
        let mut path = String::new();
        for _ in 0..DEPTH_MAX {
            let Some(place) = self.0.get(&inode) else {
                break;
            };
            (path, inode) = (format!("/{}{path}", place.name), place.parent);
        }
        if inode == InodeId::ROOT {
            path
        } else {
            format!("/inode-{inode}{path}")
        }
    }
}

/// Entries in order, with their places.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Unsent {
    pub(crate) entries: Vec<Entry>,
    pub(crate) places: Places,
}

impl Unsent {
    pub(crate) fn inodes(&self) -> BTreeSet<InodeId> {
        self.entries
            .iter()
            .flat_map(|entry| entry.step.inodes().chain([entry.step.subject]))
            .collect()
    }

    /// Names the changed files, for a message.
    pub(crate) fn describe(&self) -> String {
        let mut places = self.places.clone();
        for entry in &self.entries {
            let place = entry.name().map(|(parent, name)| Place {
                parent,
                name: name.clone(),
                permissions: None,
            });
            places
                .0
                .extend(place.map(|place| (entry.step.subject, place)));
        }
        let paths: BTreeSet<String> = self
            .entries
            .iter()
            .map(|entry| places.path(entry.step.subject))
            .collect();
        let named = Vec::from_iter(paths.iter().take(NAMED_MAX).cloned()).join(", ");
        match paths.len().saturating_sub(NAMED_MAX) {
            0 => named,
            more => format!("{named} and {more} more"),
        }
    }
}

/// The inodes that a change names and whose attributes its reply may carry.
pub(crate) fn modified_by(change: &Change) -> Vec<InodeId> {
    match change {
        Change::Make { parent, .. }
        | Change::Unlink { parent, .. }
        | Change::Rmdir { parent, .. }
        | Change::Remove { parent, .. } => {
            vec![*parent]
        }
        Change::Link { inode, parent, .. } | Change::LinkUnnamed { inode, parent, .. } => {
            vec![*inode, *parent]
        }
        Change::Rename {
            parent, new_parent, ..
        } => vec![*parent, *new_parent],
        Change::SetAttr { inode, .. }
        | Change::SetXattr { inode, .. }
        | Change::RemoveXattr { inode, .. }
        | Change::Open { inode, .. }
        | Change::Fallocate { inode, .. }
        | Change::CloneRange { inode, .. }
        | Change::Lock { inode, .. } => vec![*inode],
        Change::Commit { files, .. } => files.iter().map(|file| file.inode).collect(),
        Change::Redo(_)
        | Change::MakeUnnamed { .. }
        | Change::OpenNamed { .. }
        | Change::Close { .. }
        | Change::Allocate { .. }
        | Change::Seal { .. }
        | Change::Sync
        | Change::EndSession
        | Change::Reset { .. }
        | Change::ResetPart { .. }
        | Change::Unlock { .. }
        | Change::Locks { .. }
        | Change::Access { .. }
        | Change::Outbox(_)
        | Change::LeaseIds => Vec::new(),
    }
}
