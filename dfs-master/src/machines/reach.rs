//! Probes the minions for the verdict, and follows one whose machine has a new IP address.

use crate::leader::Leader;
use dfs_host::report::probe_all;
use dfs_meta::command::MachinesChange;
use dfs_proto::{
    id::MinionId,
    minion::Liveness,
    service::{Reach, Status},
    wire::{Keyring, probe},
};
use dfs_trust::{IdentityId, Principal, Role};
use futures::future::join_all;
use std::{net::SocketAddr, time::Duration};

/// The interval between two rounds while no minion changes, and while a link fails.
const INTERVAL: Duration = Duration::from_secs(15);
const FAILING_INTERVAL: Duration = Duration::from_secs(2);

/// The state between two rounds.
#[derive(Default)]
pub(crate) struct Prober {
    /// The live minions at the last round, with their addresses.
    probed: Vec<(MinionId, Vec<String>)>,
    last: Reach,
    due: Duration,
}

/// Credentials with which minions dial each other on request. Their number belongs to no identity.
pub(super) fn keyring(leader: &Leader) -> Keyring {
    let admin = Principal {
        id: IdentityId::of(0, 1),
        role: Role::Admin,
    };
    let authority = leader.trust.authority();
    authority
        .map(|authority| Keyring::of(authority.credentials(admin)))
        .unwrap_or_default()
}

impl Prober {
    /// Runs a round if one is due.
    pub(crate) async fn step(&mut self, leader: &Leader, status: &Status) {
        let alive = status
            .minions
            .iter()
            .filter(|one| one.liveness == Liveness::Alive && one.confirmed);
        let alive: Vec<_> = alive
            .map(|one| (one.minion, one.addresses.clone()))
            .collect();
        // While a cluster is being secured, no one keyring reaches all minions.
        if alive == self.probed && leader.now() < self.due
            || leader.trust.is_secured() && !leader.trust.is_closed()
        {
            return;
        }
        let keyring = keyring(leader);
        let mut found = probe_all(&keyring, status).await;
        let failed = found.from_here.keys().chain(found.from_peer.keys());
        join_all(Vec::from_iter(
            failed.map(|minion| follow(leader, &keyring, *minion)),
        ))
        .await;
        let is_well = found.from_here.is_empty() && found.from_peer.is_empty();
        (self.probed, self.due) = (
            alive,
            leader.now() + if is_well { INTERVAL } else { FAILING_INTERVAL },
        );
        // A single failure may be that of a minion that restarts.
        let earlier = std::mem::replace(&mut self.last, found.clone());
        found
            .from_here
            .retain(|minion, _| earlier.from_here.contains_key(minion));
        found
            .from_peer
            .retain(|minion, _| earlier.from_peer.contains_key(minion));
        *leader.reach.lock() = found;
    }
}

/// Gives an unreachable minion the IP address from which it calls, if it answers there.
async fn follow(leader: &Leader, keyring: &Keyring, minion: MinionId) -> Option<()> {
    let member = leader
        .minions
        .roster
        .lock()
        .get(minion)
        .filter(|member| member.runs())?
        .clone();
    let (stated, from) = member.origin;
    let first: SocketAddr = stated.parse().ok()?;
    // A minion on this machine calls through the socket, and has the address that others dial.
    let from = from
        .filter(|ip| !ip.is_loopback())
        .or(*leader.own_ip.lock())?;
    for working in [first, SocketAddr::new(from, first.port())].map(|at| [at.to_string()]) {
        if !member.registration.addresses.starts_with(&working)
            && probe(keyring, Some(leader.host.filesystem), minion, &working)
                .await
                .is_ok()
        {
            let [working] = working;
            tracing::info!(%minion, stated, working, "following a minion to another address");
            leader
                .change_machines(MachinesChange::Moved(minion, stated, working.clone()))
                .await
                .ok()?;
            *leader
                .minions
                .roster
                .lock()
                .current(minion, member.incarnation)?
                .registration
                .addresses
                .first_mut()? = working;
            leader.minions.broadcast_roster();
            return Some(());
        }
    }
    None
}
