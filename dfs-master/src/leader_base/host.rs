//! The parts of a master that outlive a leadership: its identity, settings, clock, disk and log.

use crate::{config::Settings, metrics::Metrics, raft::Group};
use dfs_host::{clock::Clock, disk::Disk};
use dfs_proto::{id::FilesystemId, minion::Registration, service::MemberState, wire::Address};
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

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
