//! Probes the links to minions and to joining machines, and follows a minion whose machine has a new IP
//! address.
//!
//! Each minion raises the required copies of a small cluster, so an unreachable one would stop all
//! writes. A new minion therefore gets its number only once the leader has reached it.

use crate::leader::Leader;
use dfs_host::report::probe_all;
use dfs_meta::command::MachinesChange;
use dfs_proto::{
    error::FsError,
    id::MinionId,
    minion::{Liveness, Registration},
    service::{Links, Reach, Status},
    timing::PROBE_AWAITED,
    wire::{Address, DialError, Keyring, probe, within},
};
use dfs_trust::{IdentityId, Principal, Role};
use futures::{StreamExt, future::join_all, stream};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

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

/// The addresses of a new minion that are tried.
const ADDRESSES_MAX: usize = 16;
/// Minions that are probed concurrently.
const AT_ONCE: usize = 128;
/// Minions that dial the caller's.
const PEERS_MAX: usize = 8;
/// Defers the first registration of a minion that calls `from` another machine, until it is reached.
pub(crate) async fn admit_joining(
    leader: &Leader,
    identity: IdentityId,
    new: &Registration,
    from: Option<IpAddr>,
) -> Result<(), FsError> {
    let Some(from) = from.filter(|ip| !ip.is_loopback() && new.minion.is_none()) else {
        return Ok(());
    };
    let stated = new.addresses.iter().take(ADDRESSES_MAX);
    let ports = stated.filter(|at| matches!(at.parse(), Ok(Address::Tcp(_))));
    let mut addresses: Vec<String> = ports.cloned().collect();
    let Some(first) = addresses.first() else {
        return Ok(());
    };
    // The leader would follow the minion there.
    let origin = first
        .parse()
        .map(|at: SocketAddr| SocketAddr::new(from, at.port()).to_string());
    addresses.extend(origin.ok().filter(|at| !new.addresses.contains(at)));
    leader.newcomers.lock().insert(identity, addresses.clone());
    if let Some(why) = newcomer_fault(leader, &addresses).await {
        return Err(FsError::Unavailable(format!(
            "a new minion counts only once the leader has reached it, so check the firewall and \
             `advertise`: {why}"
        )));
    }
    leader.newcomers.lock().remove(&identity);
    Ok(())
}

/// Why no minion without a number answers at any of these addresses.
async fn newcomer_fault(leader: &Leader, addresses: &[String]) -> Option<String> {
    let keyring = &keyring(leader);
    let dials = addresses
        .chunks(1)
        .map(|at| probe(keyring, None, MinionId(0), at));
    let mut dials = stream::FuturesUnordered::from_iter(dials);
    let mut causes = Vec::new();
    while let Some(dialed) = dials.next().await {
        causes.push(match dialed.err()? {
            DialError::WrongMinion { address, found, .. } => {
                format!("{address} is the address of minion {}", found?)
            }
            // The minion has replied, and this leader has no authority.
            DialError::NoIdentity { .. } => return None,
            error => error.to_string(),
        });
    }
    causes.sort();
    Some(causes.join("; "))
}

/// The links of a caller. A daemon that the leader misses too is no fault of the caller, and is omitted.
pub(crate) async fn links_of(leader: &Leader, caller: Option<IdentityId>) -> Links {
    let (mut links, mut masters) = (Links::default(), leader.member.status().masters);
    masters.retain(|one| one.role.votes() && one.silent_ms.is_none());
    masters.sort_by_key(|one| one.role);
    for one in masters {
        let further = leader.member.further_addresses(one.member);
        links
            .masters
            .push((one.machine, [vec![one.address], further].concat()));
    }
    let waiting = caller.and_then(|id| leader.newcomers.lock().get(&id).cloned());
    if let Some(addresses) = waiting
        && let Some(why) = newcomer_fault(leader, &addresses).await
    {
        links.inbound.push((leader.host.name.clone(), why));
    }
    // While a cluster is being secured, no one keyring reaches all minions.
    if leader.trust.is_closed() && leader.trust.authority().is_some() {
        try_minions(leader, caller, &mut links).await;
    }
    links
}

async fn try_minions(leader: &Leader, caller: Option<IdentityId>, links: &mut Links) {
    let (keyring, mut running) = (&keyring(leader), leader.minions.roster_entries());
    running.retain(|one| {
        leader
            .minions
            .roster
            .lock()
            .get(one.minion)
            .is_some_and(|one| one.runs())
    });
    let dials = Vec::from_iter(
        running
            .iter()
            .map(|one| probe(keyring, None, one.minion, &one.addresses)),
    );
    let dialed: Vec<_> = stream::iter(dials).buffered(AT_ONCE).collect().await;
    let (mut own, mut peers) = (None, Vec::new());
    for (one, link) in running.iter().zip(dialed) {
        match (link, caller.is_some() && one.identity == caller) {
            (Ok(_), true) => own = Some(one),
            (Ok(client), false) => {
                links
                    .minions
                    .push((one.minion, one.host.clone(), one.addresses.clone()));
                peers.push((&one.host, client));
            }
            (Err(why), true) => links
                .inbound
                .push((leader.host.name.clone(), why.to_string())),
            (Err(_), false) => {}
        }
    }
    let Some(own) = own else { return };
    peers.truncate(PEERS_MAX);
    let asked = Vec::from_iter(
        peers
            .iter()
            .map(|(_, peer)| peer.probe(within(PROBE_AWAITED), own.minion, own.addresses.clone())),
    );
    let answers = join_all(asked).await;
    for ((host, _), answer) in peers.iter().zip(answers) {
        if let Ok(Err(why)) = answer {
            links.inbound.push((String::clone(host), why));
        }
    }
}
