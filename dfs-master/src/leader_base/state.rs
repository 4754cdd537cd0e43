//! The parts of a leader that all features share: the master's process, the log, the tables and the ids of
//! one epoch.
//!
//! A leader logs a new kind of command only when all masters can apply it (M10).
//!
//! The tables have the level of the previous release from the start of a leadership, so only the newest level has a gate.

use super::{
    ids::{Ids, LogPositions},
    proposer::Proposer,
};
use crate::{
    config::Settings,
    metrics::Metrics,
    paged,
    raft::{Group, Term},
};
use dfs_host::{clock::Clock, disk::Disk, threads};
use dfs_meta::{
    command::{Act, MachinesChange, Outcome},
    reader::{Reader, Recovered},
    tables::{
        level::{self, Level},
        rows::{MachinesRow, UpkeepRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError, id::FilesystemId, minion::Registration, service::MemberState, timing::Timing,
    wire::Address,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::Range,
    sync::Arc,
    time::Duration,
};

/// One epoch of a master. The state of each feature dereferences to it.
pub struct Leadership {
    /// The master on which this leader runs.
    pub host: Host,
    /// This leader's hold on the log.
    pub term: Arc<Term>,
    /// Submits commands to the log.
    pub proposer: Proposer,
    /// The tables.
    pub reader: Reader,
    /// The id allocator.
    pub ids: Ids,
    /// Converts log indexes to the positions that sessions see.
    pub positions: LogPositions,
    /// This leader's start time.
    pub since: Duration,
    /// The last recovery from a copy, if any.
    pub recovered: Option<Recovered>,
}

/// Gives a feature's state the fields and methods of its `leadership`.
macro_rules! derefs_to_leadership {
    ($state:ty) => {
        impl std::ops::Deref for $state {
            type Target = $crate::leader_base::Leadership;

            fn deref(&self) -> &Self::Target {
                &self.leadership
            }
        }
    };
}
pub(crate) use derefs_to_leadership;

impl Leadership {
    /// Begins a logged `epoch`. No earlier leader may have renewed a lease after `since`.
    pub fn new(
        host: Host,
        term: Arc<Term>,
        proposer: Proposer,
        epoch: u64,
        since: Duration,
    ) -> Result<Leadership, FsError> {
        let reader = host.group.reader();
        let ids = Ids::of(epoch, reader.reserved_inodes()?);
        // A voter that this process has never met may have a newer history (M16).
        let (peers, met) = (&host.group.peers, host.group.peers.all());
        if host
            .group
            .membership()
            .voters
            .iter()
            .any(|id| *id != peers.member && !met.contains_key(id))
        {
            ids.skip_small(peers.process);
        }
        Ok(Leadership {
            ids: if host.group.is_shared() {
                ids.scattered(host.group.peers.process)
            } else {
                ids
            },
            positions: LogPositions::of(reader.epochs()?),
            recovered: reader.recovered()?,
            host,
            term,
            proposer,
            reader,
            since,
        })
    }

    /// The terms of sessions, and the times that follow from them.
    pub fn timing(&self) -> Timing {
        Timing::of(self.host.settings.session_term)
    }

    /// The monotonic time.
    pub fn now(&self) -> Duration {
        self.host.clock.monotonic()
    }

    /// Proposes one of the leader's own acts, and turns a refusal into an error.
    pub async fn act(&self, act: Act) -> Result<Outcome, FsError> {
        let act = match act {
            // These read rows that their proposer has not read.
            Act::Count { .. }
            | Act::CollectGarbage { .. }
            | Act::Punch { .. }
            | Act::Compaction { .. }
            | Act::Marks(_)
            | Act::Backup(_)
            | Act::Snapshots(_) => paged::rehearsed(&self.reader, self.proposer.now(), act).await?,
            act => act,
        };
        match self.proposer.propose(act).await? {
            (_, Outcome::Refused(error)) => Err(error),
            (_, outcome) => Ok(outcome),
        }
    }

    /// Runs a long read of the tables on another thread.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Reader) -> Result<T, FsError> + Send + 'static,
    ) -> Result<T, FsError> {
        paged::aside(&self.reader, work).await?
    }

    /// Waits until all applied entries are synced. After an error the caller must issue no orders.
    pub async fn settled(&self) -> Result<(), FsError> {
        let applied = self.reader.applied();
        let synced = self.host.group.sync_upto(applied).await;
        synced.map_err(|error| FsError::Unavailable(error.to_string()))
    }

    /// Reserves the next batch of 32-bit inode ids; `false` if none are left.
    pub async fn reserve_inodes(&self) -> Result<bool, FsError> {
        let Some(until) = self.ids.next_reservation() else {
            return Ok(false);
        };
        match self.act(Act::ReserveInodes { until }).await? {
            Outcome::Done => self.ids.reserved(until),
            other => return Err(unexpected(&other)),
        }
        Ok(true)
    }

    /// Ids for one to `count` new inodes. Waits for a reservation when the current one is used up.
    pub async fn new_inodes(&self, count: u64) -> Result<Range<u64>, FsError> {
        loop {
            if let Some(ids) = self.ids.small_inodes(count) {
                return Ok(ids);
            }
            if !self.reserve_inodes().await? {
                return Ok(self.ids.large_inodes(count));
            }
        }
    }

    /// Waits until a checkpoint has all applied changes.
    pub async fn checkpoint(&self) -> Result<(), FsError> {
        // Checkpoint twice: the first one may have started before this request.
        for _ in 0..2 {
            let begun = self.host.group.checkpoint().await;
            begun.map_err(|error| FsError::Unavailable(error.to_string()))?;
            let reader = self.reader.clone();
            let written = threads::blocking(move || reader.await_checkpoint()).await;
            written.map_err(|error| FsError::Unavailable(error.to_string()))?;
        }
        Ok(())
    }
}

/// Returns the error for an outcome that does not match its command.
pub fn unexpected(outcome: &Outcome) -> FsError {
    FsError::Damaged(format!(
        "the tables returned {outcome:?}, which does not match the command"
    ))
}

/// The master on which a leader runs.
#[derive(Clone)]
pub struct Host {
    /// The file system.
    pub filesystem: FilesystemId,
    /// The host name of the master's machine.
    pub name: String,
    /// The build version, for display.
    pub build: String,
    /// Clocks.
    pub clock: Arc<dyn Clock>,
    /// The master's disk.
    pub disk: Arc<dyn Disk>,
    /// The log.
    pub group: Arc<Group>,
    /// Counters.
    pub metrics: Arc<Metrics>,
    /// The settings.
    pub settings: Settings,
    /// The result of [`Settings::common`].
    pub common: BTreeMap<String, String>,
    /// The time of the process's start.
    pub started: Duration,
}

impl Host {
    /// Whether a member that answers has other settings, by which its leader would act differently.
    pub fn has_unequal_settings(&self) -> bool {
        let members = self.group.membership().members;
        let differs =
            |peer: &MemberState| members.contains_key(&peer.member) && peer.settings != self.common;
        self.group.peers.answering(differs).contains(&true)
    }

    /// Whether a minion is on another machine, by both its host name and its address.
    pub fn is_remote(&self, minion: &Registration) -> bool {
        let Some(Ok(Address::Tcp(at))) = minion.addresses.first().map(|at| at.parse()) else {
            return false;
        };
        let is_loopback = at.starts_with("localhost:")
            || at.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback());
        minion.host != self.name && !is_loopback
    }
}

impl Leadership {
    /// Logs the level of this build once each member has shown it. Returns whether its rules apply.
    pub(crate) async fn raise_level(&self) -> Result<bool, FsError> {
        if level::has(&self.reader.view_tables(), Level::LATEST)? {
            return Ok(true);
        }
        let (group, peers) = (&self.host.group, self.host.group.peers.all());
        let has_shown = |id: &u32| {
            let level = peers.get(id).map(|peer| Level(peer.state.format_level));
            *id == group.peers.member || level >= Some(Level::LATEST)
        };
        match group.membership().members.keys().all(has_shown) {
            true => self.act(Act::Level(Level::LATEST)).await.map(|_| true),
            false => Ok(false),
        }
    }

    /// Like [`Leadership::raise_level`], but fails while any master is_previous.
    pub(crate) async fn require_latest_level(&self) -> Result<(), FsError> {
        let why = "a master is silent or runs the previous release; upgrade all masters first";
        let is_raised = self.raise_level().await?.then_some(());
        is_raised.ok_or_else(|| FsError::Invalid(why.to_owned()))
    }
}

impl Leadership {
    /// The row. A damaged one reads as empty, so that it prevents no repair.
    pub(crate) fn machines(&self) -> MachinesRow {
        self.reader
            .view_tables()
            .row(())
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// The names of the machines that are away.
    pub(crate) fn away(&self) -> BTreeSet<String> {
        let (all, now) = (self.machines().away.into_iter(), self.host.clock.wall());
        all.filter(|(_, absence)| absence.until > now)
            .map(|(name, _)| name)
            .collect()
    }

    /// The row, with the same tolerance.
    pub(crate) fn upkeep(&self) -> UpkeepRow {
        let row = self.reader.view_tables().row(());
        row.ok().flatten().unwrap_or_default()
    }

    /// Logs a change.
    pub(crate) async fn change_machines(&self, change: MachinesChange) -> Result<(), FsError> {
        self.act(Act::Machines(change)).await.map(drop)
    }
}
