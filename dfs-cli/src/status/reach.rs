//! Adds this machine's probes of the minions to the leader's.

use crate::{admin::Admin, keyring::keyring};
use dfs_host::report::{probe_all, reach_alarm};
use dfs_proto::service::Condition;

/// Adds an alarm for each further minion that is out of reach, and for the changes that are saved on
/// this machine.
pub(crate) async fn check_reach(admin: &Admin, Condition { status, fleet, .. }: &mut Condition) {
    status
        .alarms
        .extend(crate::mounts::saved::alarms(Some(status.filesystem)));
    // A user without a key cannot dial the minions.
    if admin.relayed.is_some() {
        return;
    }
    let own = probe_all(keyring(), status).await;
    let further = status
        .minions
        .iter()
        .filter(|one| reach_alarm(&fleet.reach, "", one).is_none() && !fleet.is_away(&one.host));
    status
        .alarms
        .extend(further.filter_map(|one| reach_alarm(&own, "this machine", one)));
    if !own.from_peer.is_empty() {
        fleet.reach.any_chain = own.any_chain;
    }
    // One broken link hides a different minion from each of its ends, so the findings do not add up.
    if !own.from_here.is_empty() {
        fleet.reach.from_here = own.from_here;
    }
    fleet.reach.from_peer.extend(own.from_peer);
}
