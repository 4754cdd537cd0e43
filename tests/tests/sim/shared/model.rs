//! The state of the shared workload that outlives the clients' processes.

use super::{cells::Cells, writes::Writes};
use dfs_proto::id::InodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The file in each directory that all clients replace and remove.
pub(super) const HEAD: &str = "head";
/// The counter's first value, which is above the number of any write.
pub(super) const COUNTER_START: u64 = 1 << 40;

/// The use of an inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Directory,
    /// A file that is overwritten in place.
    Sheet,
    /// A file that takes appends.
    Log,
}

/// A name that is given only once. It may be unsent, set aside or removed.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) parent: InodeId,
    pub(super) name: String,
    pub(super) kind: Kind,
}

/// The synced inodes that exist before the first fault.
#[derive(Clone, Copy)]
pub(super) struct Base {
    /// The parents of all working directories.
    pub(super) parents: [InodeId; 2],
    pub(super) counter: InodeId,
}

/// The oracles, and the names from which the clients choose.
#[derive(Default)]
pub(crate) struct Model {
    pub(super) base: Option<Base>,
    pub(super) cells: Cells,
    pub(super) writes: Writes,
    pub(super) entries: Vec<Entry>,
    /// The name of each client's last working directory.
    pub(super) directories: BTreeMap<usize, String>,
    /// The working directory of an absent client, which attracts the other clients.
    pub(super) contested: Option<String>,
    /// The values of the counter that were synced under its lock.
    pub(super) counts: BTreeSet<u64>,
}

impl Model {
    /// Draws all clients to the working directory of `client`, or to none.
    pub(crate) fn contest(&mut self, client: Option<usize>) {
        self.contested = client.and_then(|client| self.directories.get(&client).cloned());
    }

    /// Records the end of a client's process.
    pub(crate) fn crash(&mut self, client: usize, now: Duration, loses_power: bool) {
        self.writes.crash(client, now, loses_power);
    }

    /// Records that a client's next process could not continue its session.
    pub(crate) fn lose_session(&mut self, client: usize) {
        self.writes.lose_session(client);
    }

    /// Records that another program has kept a minion's disk full `since` a time. Flushes of open files may
    /// have been refused, which only their close and fsync report.
    pub(crate) fn excuse_full_disk(&mut self, since: Duration) {
        self.writes.excuse_open(since);
    }

    /// Records the power loss of a lone master, which may lose any unsynced change.
    pub(crate) fn doubt(&mut self) {
        self.cells.doubt();
        for write in self.writes.all.values_mut() {
            write.call.is_doubtful = true;
        }
    }
}
