//! The parts of a master that outlive a leadership: its identity, settings, clock, disk and log.

use crate::{cluster::LivenessTimeouts, metrics::Metrics, raft::Group, trust::TrustSettings};
use dfs_host::{clock::Clock, disk::Disk};
use dfs_proto::{id::FilesystemId, minion::Registration, wire::Address};
use std::{net::SocketAddr, sync::Arc, time::Duration};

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
    /// The configured wanted and minimum copies.
    pub copies: (Option<u32>, Option<u32>),
    /// The heartbeat timeouts of minions.
    pub timeouts: LivenessTimeouts,
    /// The full size of the reserve on the master's disk.
    pub reserve_bytes: u64,
    /// How long unknown blocks are spared after a recovery from a copy.
    pub spare_unknown_for: Duration,
    /// The interval between automatic snapshots.
    pub snapshot_every: Duration,
    /// The settings that concern trust.
    pub trust: TrustSettings,
}

impl Host {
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
