//! Adds this machine's probes of the minions to the leader's.

use crate::shared::{admin::Admin, keyring::keyring};
use dfs_host::report::{probe_all, reach_alarm};
use dfs_proto::{minion::Liveness, service::Condition};

/// Adds an alarm for each further minion that is out of reach, and for the changes that are saved on
/// this machine.
pub(crate) async fn check_reach(admin: &Admin, Condition { status, fleet, .. }: &mut Condition) {
    status
        .alarms
        .extend(crate::shared::mounts::ask::saved_alarms(Some(
            status.filesystem,
        )));
    // A user without a key cannot dial the minions.
    if admin.relayed.is_some() {
        return;
    }
    let own = probe_all(keyring(), status).await;
    let further = status
        .minions
        .iter()
        .filter(|one| reach_alarm(&fleet.reach, "", one).is_none() && !fleet.is_away(&one.host));
    let mut alarms =
        Vec::from_iter(further.filter_map(|one| reach_alarm(&own, "this machine", one)));
    // A mount dials only the first minion of a chain, so this machine's links make no minion unusable.
    let alive = status
        .minions
        .iter()
        .filter(|one| one.liveness == Liveness::Alive && one.confirmed);
    let (missed, reached): (Vec<_>, Vec<_>) =
        alive.partition(|one| own.from_here.contains_key(&one.minion));
    if let Some(first) = alarms.first_mut().filter(|_| !missed.is_empty()) {
        let (some, all) = (reached.len(), reached.len() + missed.len());
        first.label.is_failure = reached.iter().all(|one| one.drains);
        first.label.clause = Some(match first.label.is_failure {
            true => "this machine reaches no minion that takes writes".to_owned(),
            false => format!(
                "this machine reaches only {some} of {all} live minions, and cannot read data that only the others hold"
            ),
        });
    }
    status.alarms.extend(alarms);
    if !own.from_peer.is_empty() {
        // The only chain may include a minion that this machine could not ask.
        fleet.reach.any_chain = own.any_chain || !missed.is_empty() && fleet.reach.any_chain;
    }
    fleet.reach.from_peer.extend(own.from_peer);
}
