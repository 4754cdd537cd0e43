//! The leader's findings about replicas, from block reports and background scans.

use super::{findings::Findings, survey::Survey};
use dfs_proto::{
    id::{BlockId, MinionId, SessionId},
    session::BadReplica,
};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// Maximum damaged replicas tracked, and likewise spared ones.
const DAMAGED_MAX: usize = 100_000;

/// The state of replicas that the tables do not record.
#[derive(Default)]
pub struct Replicas {
    /// Replicas that are known to be damaged.
    pub damaged: Mutex<BTreeSet<(BlockId, MinionId)>>,
    /// Replicas spared because the tables may lack changes to their blocks.
    pub spared: Mutex<BTreeSet<(BlockId, MinionId)>>,
    /// The blocks whose copies are in doubt. No other lock is taken under it.
    pub(crate) findings: Mutex<Findings>,
    /// The background scan of replication health.
    pub survey: Mutex<Survey>,
    /// Writerless blocks that cannot be sealed, and fenced sessions with open blocks, as of the
    /// last tick.
    pub unsettled: Mutex<Unsettled>,
}

/// The result of the last scan of open blocks.
#[derive(Clone, Default, Debug)]
pub struct Unsettled {
    /// Blocks without a writer that wait for minions.
    pub waiting: Vec<BlockId>,
    /// Sessions that have ended and whose blocks are still open.
    pub fenced: Vec<SessionId>,
}

impl Replicas {
    /// Records a damaged replica.
    pub fn note_damaged(&self, block: BlockId, minion: MinionId) {
        let mut damaged = self.damaged.lock();
        let is_new = damaged.len() < DAMAGED_MAX && damaged.insert((block, minion));
        drop(damaged);
        self.survey.lock().touch(is_new.then_some(block));
    }

    /// Records that a client could not read a replica.
    pub(crate) fn note_report(&self, bad: BadReplica) {
        let (block, minion, why) = (bad.block, bad.minion, bad.why);
        if bad.damaged {
            tracing::warn!(%block, %minion, "a client read damaged bytes: {why}");
            self.note_damaged(block, minion);
        } else {
            tracing::debug!(%block, %minion, "a client could not read: {why}");
            self.findings.lock().doubt(block);
        }
    }

    /// Whether a replica is known to be damaged.
    pub fn is_damaged(&self, block: BlockId, minion: MinionId) -> bool {
        self.damaged.lock().contains(&(block, minion))
    }

    /// Marks a replica as spared.
    pub fn spare(&self, block: BlockId, minion: MinionId) {
        let mut spared = self.spared.lock();
        if spared.len() < DAMAGED_MAX {
            spared.insert((block, minion));
        }
    }

    /// Whether any replica of the block is spared.
    pub fn is_spared(&self, block: BlockId) -> bool {
        let spared = self.spared.lock();
        let mut of_it = spared.range((block, MinionId(0))..=(block, MinionId(u32::MAX)));
        of_it.next().is_some()
    }
}
