//! Tries the links that a write needs: from this process to each minion, and between minions.
//!
//! A heartbeat proves only that a minion reaches the master. A firewall or a wrong `advertise` can
//! still block every connection to that minion.

use super::problem::Problem;
use dfs_proto::{
    minion::Liveness,
    service::{Alarm, MinionStatus, Reach, Status},
    timing::PROBE_AWAITED,
    wire::{DialError, Keyring, probe, within},
};
use dfs_trust::Role;
use futures::{StreamExt, future::join_all, stream};

/// Peers that each minion dials, so that the cost grows linearly with the cluster.
const PEERS_MAX: usize = 8;
/// Minions that are probed concurrently.
const AT_ONCE: usize = 128;
/// Probes the minions that send heartbeats.
pub async fn probe_all(keyring: &Keyring, status: &Status) -> Reach {
    let mut reach = Reach::default();
    let alive = status
        .minions
        .iter()
        .filter(|one| one.liveness == Liveness::Alive && one.confirmed);
    let dials = alive.map(|one| async move {
        (
            one,
            probe(keyring, Some(status.filesystem), one.minion, &one.addresses).await,
        )
    });
    let mut reached = Vec::new();
    for (one, link) in stream::iter(Vec::from_iter(dials))
        .buffered(AT_ONCE)
        .collect::<Vec<_>>()
        .await
    {
        match link {
            Ok(client) => reached.push((one, client)),
            // The minion has replied, and this user has no key.
            Err(DialError::NoIdentity { .. }) => {}
            Err(error) => drop(reach.from_here.insert(one.minion, error.to_string())),
        }
    }
    let own = keyring
        .credentials()
        .filter(|own| own.filesystem() == status.filesystem.0);
    if own.is_some_and(|own| own.principal().role != Role::Admin) {
        // Only an administrator may make a minion dial.
        return reach;
    }
    let pairs = reached.iter().enumerate().flat_map(|(at, from)| {
        let peers = reached[at + 1..].iter().chain(&reached[..at]);
        peers.take(PEERS_MAX).map(move |(to, _)| (from, *to))
    });
    let probes = pairs.map(|((from, client), to)| async move {
        let answer = client.probe(within(PROBE_AWAITED), to.minion, to.addresses.clone());
        (from.minion, to.minion, answer.await)
    });
    for (from, to, answer) in join_all(Vec::from_iter(probes)).await {
        match answer {
            Ok(Ok(())) => reach.any_chain = true,
            Ok(Err(why)) => drop(reach.from_peer.insert(to, (from, why))),
            Err(error) => drop(reach.from_here.insert(from, error.to_string())),
        }
    }
    reach
}

/// The alarm about a minion that is out of reach. `prober` names the origin of the probes.
pub fn reach_alarm(reach: &Reach, prober: &str, one: &MinionStatus) -> Option<Alarm> {
    let (minion, host) = (one.minion, &one.host);
    let (from, why) = match (reach.from_here.get(&minion), reach.from_peer.get(&minion)) {
        (Some(why), _) => (prober.to_owned(), why),
        (None, Some((peer, why))) => (format!("minion {peer}"), why),
        (None, None) => return None,
    };
    let problem = Problem::MinionUnreachable {
        minion,
        host: host.clone(),
        from,
        why: why.clone(),
        is_local: one.addresses.iter().all(|at| at.starts_with("unix:")),
    };
    Some(problem.alarm())
}
