//! The state of a member's log and tables that outlives each Raft instance.

use super::peers::Peers;
use super::{journal::Journal, types::Entry};
use crate::{config::SyncMode, metrics::Metrics};
use dfs_meta::{apply::Machine, reader::Reader};
use dfs_proto::{log::record::Vote, service::Membership, time::Timestamp};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::watch;

/// The applier's position, readable while an image is being installed.
#[derive(Default)]
pub(super) struct Applied {
    pub(super) index: u64,
    /// The last entry with commands, and their time.
    pub(super) commands: (u64, Timestamp),
    /// The entry at which the current digest began.
    pub(super) digested: u64,
    /// See [`dfs_proto::service::MemberState::digests`].
    pub(super) digests: BTreeMap<u64, u32>,
}

/// The parts that the storage, the applier and the facade share.
pub(super) struct Shared {
    pub(super) journal: Journal,
    pub(super) peers: Arc<Peers>,
    pub(super) machine: Mutex<Machine>,
    pub(super) reader: Reader,
    /// Entries that are not yet both applied and written, and a leader's latest ones, with their encoded sizes.
    pub(super) recent: Mutex<VecDeque<(Entry, usize)>>,
    /// The latest vote, from before it is saved.
    pub(super) vote: Mutex<Option<Vote>>,
    pub(super) applied: Mutex<Applied>,
    /// The last applied membership.
    pub(super) membership: watch::Sender<Membership>,
    /// Whether entries count as flushed only after their sync (M5).
    pub(super) syncs_first: AtomicBool,
    pub(super) sync: SyncMode,
    pub(super) metrics: Arc<Metrics>,
}

impl Shared {
    pub(super) fn syncs_first(&self) -> bool {
        self.syncs_first.load(Ordering::Relaxed)
    }

    /// Whether the applied membership has several members. Each applied entry is then durable.
    pub(super) fn is_replicated(&self) -> bool {
        self.membership.borrow().members.len() > 1
    }
}
