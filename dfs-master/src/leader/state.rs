//! Assembles the state of all features for one epoch. Dropping the [`Leader`] discards it.
//!
//! Locks are held briefly and never across an await. They nest only where documented, and when a
//! lease is granted inside a view of the tables.

use crate::{
    activity::Activity,
    fsck::Runs,
    leader_base::{Leadership, derefs_to_leadership},
    members::Member,
    minions::Minions,
    repair::Repair,
    sessions::Sessions,
    snapshots::SnapshotState,
    space::{SpaceState, shown_space},
    standby::StandbyState,
    trust::TrustState,
};
use dfs_meta::snapshots::space::USEFUL_BYTES_MIN;
use dfs_proto::{block::Copies, error::FsError, service::Reach, view::Space};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The state that the services and the ticks share.
pub struct Leader {
    leadership: Arc<Leadership>,
    /// This master, and its knowledge of the others.
    pub member: Arc<Member>,
    /// The authority, identities and tokens.
    pub trust: Arc<TrustState>,
    /// Sessions, leases and locks.
    pub sessions: Arc<Sessions>,
    /// The roster.
    pub minions: Arc<Minions>,
    /// Standby copies of the log.
    pub standby: Arc<StandbyState>,
    /// Space grants and the reserve.
    pub space: Arc<SpaceState>,
    /// The maintenance of blocks.
    pub repair: Arc<Repair>,
    /// Snapshots and undo.
    pub snapshots: Arc<SnapshotState>,
    /// The work that mounts and minions report.
    pub activity: Activity,
    /// Checks of the tables.
    pub checks: Runs,
    /// The links to minions that have failed twice in a row.
    pub reach: parking_lot::Mutex<Reach>,
    /// The end of the last trial of the disks for `dfs status`. It is held during one.
    pub tried: tokio::sync::Mutex<Option<Duration>>,
    /// The start of a lone master's running trial.
    pub own_trial: Arc<parking_lot::Mutex<Option<Duration>>>,
    /// Whether a page or the metrics were read since their last trial.
    pub is_viewed: std::sync::atomic::AtomicBool,
    /// The addresses of each new minion that has not been reached yet.
    pub newcomers: parking_lot::Mutex<BTreeMap<dfs_trust::IdentityId, Vec<String>>>,
    /// The IP address at which another machine has last reached this one.
    pub own_ip: parking_lot::Mutex<Option<std::net::IpAddr>>,
    /// Held from the reading of an absence until its change is logged.
    pub announcing: tokio::sync::Mutex<()>,
    /// The same for the record of a mount.
    pub describing: tokio::sync::Mutex<()>,
    /// The sessions of the mounts whose subdirectory is removed or moved.
    pub stale_mounts: parking_lot::Mutex<BTreeMap<(String, String), dfs_proto::id::SessionId>>,
    /// The time since which each mount should serve, and does not.
    pub unserved: parking_lot::Mutex<BTreeMap<(String, String), Duration>>,
    /// Why the last notification has failed, while it is due.
    pub notification_fault: parking_lot::Mutex<Option<String>>,
}

derefs_to_leadership!(Leader);

/// Why a leadership could not begin.
#[derive(Debug, thiserror::Error)]
pub enum LeaderError {
    /// The tables cannot be read.
    #[error(transparent)]
    Tables(#[from] FsError),
    /// The reserve cannot be opened.
    #[error(transparent)]
    Reserve(#[from] std::io::Error),
}

impl Leader {
    /// Builds each feature's state from the tables, lowest first.
    pub fn new(leadership: Leadership, member: &Arc<Member>) -> Result<Leader, LeaderError> {
        let leadership = Arc::new(leadership);
        let trust = Arc::new(TrustState::new(&leadership, &member.secrets)?);
        let sessions = Arc::new(Sessions::inherit(&leadership)?);
        let minions = Arc::new(Minions::load(&trust, &sessions)?);
        let standby = Arc::new(StandbyState::new(&minions));
        let space = Arc::new(SpaceState::open(&minions)?);
        let repair = Arc::new(Repair::new(&standby, &space));
        Ok(Leader {
            snapshots: Arc::new(SnapshotState::new(&repair)),
            activity: Activity::new(leadership.now()),
            checks: Runs::default(),
            reach: Default::default(),
            tried: Default::default(),
            own_trial: Default::default(),
            is_viewed: Default::default(),
            newcomers: Default::default(),
            own_ip: Default::default(),
            announcing: Default::default(),
            describing: Default::default(),
            stale_mounts: Default::default(),
            unserved: Default::default(),
            notification_fault: Default::default(),
            leadership,
            member: Arc::clone(member),
            trust,
            sessions,
            minions,
            standby,
            space,
            repair,
        })
    }

    /// Returns the space and inode statistics for files under a policy.
    pub fn statfs(&self, policy: Option<Copies>) -> Result<Space, FsError> {
        let copies = self.minions.copies(policy);
        let (bytes_total, free) = shown_space(&self.minions.roster.lock(), copies);
        let read_only = self.space.reserve.lock().read_only();
        let totals = self.reader.totals()?;
        let room = self.space.room().unwrap_or_default();
        let bytes_free = if read_only {
            0
        } else {
            // Old contents give way, so programs that check the free space first may count on them.
            let evictable = self
                .snapshots
                .evictable()
                .saturating_add(self.snapshots.retained_bytes())
                .min(bytes_total.saturating_sub(free));
            let useful = evictable * u64::from(evictable >= USEFUL_BYTES_MIN);
            self.space.grants.lock().usable(free + useful)
        };
        Ok(Space {
            bytes_total,
            bytes_free,
            bytes_spare: bytes_free,
            inodes_used: totals.inodes,
            inodes_free: if read_only {
                0
            } else {
                room.inodes(totals.inodes)
            },
            quota: None,
        })
    }
}
