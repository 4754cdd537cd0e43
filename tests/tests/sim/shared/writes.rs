//! The oracle for bytes in the shared tree (rules A and B).
//!
//! Each 64-bit word holds the number of its write. A file takes either appends or overwrites. An
//! overwrite begins at offset 0 and is shorter than all earlier ones, so each write leaves a trace
//! until the end. An older write that lands on a newer one erases that trace.

use super::cells::{Call, Moment};
use dfs_proto::id::InodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

/// The number of overwrites that a file takes.
const STEPS: usize = 24;
/// A client saves a deferred change after 2 s. The rest is for its disk.
const SAVED_AFTER: Duration = Duration::from_secs(3);
/// A client deletes the saved copy of a delivered change within this time.
const DELETED_AFTER: Duration = Duration::from_secs(1);

/// One write.
#[derive(Default)]
pub(super) struct Write {
    pub(super) number: u64,
    pub(super) call: Call,
    pub(super) inode: u64,
    pub(super) is_append: bool,
    pub(super) len: usize,
    /// The file's size at the writer, just after the write.
    pub(super) size: u64,
    /// When the client accepted the bytes, unless a fault excuses their loss.
    pub(super) owed_since: Option<Moment>,
    pub(super) closed: Option<Duration>,
    pub(super) is_synced: bool,
    /// Whether another client has read it.
    is_seen: bool,
    /// Whether its process ended before the bytes had to be on a disk.
    is_unsaved: bool,
    /// When it was first synced or seen.
    arrived: Option<Duration>,
    /// Whether its process may have ended between its arrival and the removal of its saved copy.
    has_saved_copy: bool,
    /// Whether the next process may adopt that copy, because it does not continue the session.
    pub(super) may_stay_saved: bool,
}

impl Write {
    pub(super) fn note_synced(&mut self) {
        self.is_synced = true;
        self.arrived.get_or_insert(Moment::now().1);
    }
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "write {} to inode {} ({})",
            self.number, self.inode, self.call
        )
    }
}

/// The removal of one name of a file.
pub(super) struct Removal {
    pub(super) call: Call,
    pub(super) inode: InodeId,
    /// The writes that the file held afterwards, if the remover could read it.
    pub(super) held: Option<BTreeSet<u64>>,
}

/// All writes by their numbers, and all removals.
#[derive(Default)]
pub(super) struct Writes {
    pub(super) all: BTreeMap<u64, Write>,
    pub(super) removals: Vec<Removal>,
}

/// Converts a number to its word, and back. Both low bytes then vary, so few words share one.
pub(super) fn mix(number: u64) -> u64 {
    number ^ ((number & 0xff) << 8)
}

/// Splits content into runs of one word: `(word, start, end)`.
pub(super) fn runs(bytes: &[u8]) -> Vec<(u64, usize, usize)> {
    let mut runs: Vec<(u64, usize, usize)> = Vec::new();
    for (at, word) in (0..).step_by(8).zip(bytes.chunks(8)) {
        let word = word
            .try_into()
            .map_or(u64::MAX, |word| mix(u64::from_le_bytes(word)));
        match runs.last_mut() {
            Some((last, _, end)) if *last == word => *end += 8,
            _ => runs.push((word, at, at + 8)),
        }
    }
    runs
}

impl Writes {
    /// Issues a write, unless the file takes no more. Returns its number and its bytes.
    pub(super) fn begin(
        &mut self,
        client: usize,
        inode: InodeId,
        is_append: bool,
    ) -> Option<(u64, Vec<u8>)> {
        let earlier = self.all.values().filter(|one| one.inode == inode.0).count();
        let steps = if is_append {
            3
        } else {
            STEPS.checked_sub(earlier).filter(|left| *left > 0)?
        };
        // Half of the files are inline.
        let len = steps * if inode.0.is_multiple_of(2) { 16 } else { 512 };
        let (number, call) = (self.all.len() as u64 + 1, Call::begin(client));
        let write = Write {
            number,
            call,
            inode: inode.0,
            is_append,
            len,
            ..Write::default()
        };
        self.all.insert(number, write);
        Some((number, mix(number).to_le_bytes().repeat(len / 8)))
    }

    /// Whether the next write would leave a byte of an `old` word or of a hole as it is. A merge of
    /// mapped pages would then combine its word with that of a concurrent write.
    pub(super) fn may_tear(&self, old: &[u8]) -> bool {
        let next = mix(self.all.len() as u64 + 1).to_le_bytes();
        let mut words = old.chunks_exact(8).chain([&[0; 8][..]]);
        words.any(|word| word[0] == next[0] || word[1] == next[1])
    }

    pub(super) fn get(&mut self, number: u64) -> &mut Write {
        self.all.get_mut(&number).expect("has begun")
    }

    /// Records that the client has accepted a write.
    pub(super) fn acknowledge(&mut self, number: u64, size: u64) {
        let write = self.get(number);
        write.call.acknowledged.get_or_insert(Moment::now());
        (write.owed_since, write.size) = (Some(Moment::now()), size);
    }

    /// Records a read, and returns the writes in it.
    pub(super) fn observe(&mut self, client: usize, bytes: &[u8]) -> BTreeSet<u64> {
        let numbers: BTreeSet<u64> = runs(bytes).iter().map(|run| run.0).collect();
        for number in &numbers {
            if let Some(write) = self.all.get_mut(number)
                && write.call.client != client
            {
                write.is_seen = true;
                write.arrived.get_or_insert(Moment::now().1);
            }
        }
        numbers
    }

    /// Records the end of a client's process. A power loss also takes the journal.
    pub(super) fn crash(&mut self, client: usize, now: Duration, loses_power: bool) {
        for write in self
            .all
            .values_mut()
            .filter(|one| one.call.client == client)
        {
            write.is_unsaved |= write.closed.is_none_or(|at| now < at + SAVED_AFTER);
            let is_recent = write.arrived.is_some_and(|at| now < at + DELETED_AFTER);
            write.has_saved_copy = is_recent || write.arrived.is_none() && write.is_unsaved;
            write.may_stay_saved |= loses_power && is_recent;
            if loses_power && write.is_unsaved && !write.is_synced && !write.is_seen {
                write.owed_since = None;
            }
        }
    }

    /// Records that the session of a client's killed process has ended.
    pub(super) fn lose_session(&mut self, client: usize) {
        for write in self.all.values_mut() {
            write.may_stay_saved |= write.call.client == client && write.has_saved_copy;
        }
    }

    pub(super) fn excuse_open(&mut self, since: Duration) {
        for write in self
            .all
            .values_mut()
            .filter(|one| one.closed.is_none() && !one.is_synced && !one.is_seen)
        {
            write.owed_since.take_if(|at| at.1 + SAVED_AFTER > since);
        }
    }

    /// Whether a fault or a call may have destroyed a write. `is_live`: the tree still has its file.
    pub(super) fn may_be_gone(&self, write: &Write, is_live: bool) -> bool {
        let is_covered = self.all.values().any(|other| {
            other.inode == write.inode && other.len > write.len && !other.call.precedes(&write.call)
        });
        let mut removals = self
            .removals
            .iter()
            .filter(|one| one.inode.0 == write.inode);
        let is_removed = removals.any(|Removal { call, held, .. }| {
            let was_held = held
                .as_ref()
                .is_none_or(|held| held.contains(&write.number));
            call.client == write.call.client
                || !is_live && (was_held || write.owed_since > Some(call.begun))
        });
        write.owed_since.is_none()
            || write.call.is_doubtful && !write.is_synced
            || is_covered
            || is_removed
    }
}
