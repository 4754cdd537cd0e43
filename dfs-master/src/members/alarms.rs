//! The leader's alarms about the group of masters.

use super::findings::SETTLED;
use super::state::POLLS_WITHIN;
use super::{
    fate,
    review::is_stalled,
    state::{Member, socket_of},
};
use crate::{raft::Peer, trust::TrustState};
use dfs_host::report::span;
use dfs_proto::service::MemberState;
use dfs_proto::service::{Alarm, GroupStatus, MasterRole, MasterStatus};
use dfs_trust::{IdentityId, Role};
use std::{collections::BTreeSet, time::Duration};

/// The largest tolerated difference between two wall clocks.
const CLOCK_LEAD_MAX_NANOS: i128 = 1_000_000_000;
/// The time in which a mount or minion links to a master that it has learned of.
const LINK_TIME: Duration = Duration::from_secs(10);

fn alarm(what: String, remedy: &str) -> Alarm {
    let remedy = remedy.to_owned();
    Alarm { what, remedy }
}

/// The alarms about missing masters, and about a group that a single loss can stop.
fn of_availability(status: &GroupStatus, away: &BTreeSet<String>) -> Vec<Alarm> {
    let ((answering, voters), mut alarms) = (status.voters(), Vec::new());
    let silence = |one: &MasterStatus| {
        Some(format!(
            "{} is silent for {}",
            status.name(one),
            span(one.silent_ms?)
        ))
    };
    let of_voters = status.masters.iter().filter(|one| one.role.votes());
    let silent: Vec<String> = of_voters.clone().filter_map(silence).collect();
    let is_missed = |one: &MasterStatus| one.silent_ms.is_some() && !away.contains(&one.machine);
    if of_voters.clone().any(is_missed) {
        let (silent, margin) = (silent.join(", "), status.margin());
        alarms.push(alarm(
            format!(
                "{}{answering} of {voters}; {silent}; {margin}.",
                Alarm::SILENT_MASTERS
            ),
            "Start that master. If its machine is lost, run `sudo dfs invite all` on another \
             master, and paste that line on a new machine.",
        ));
    } else if voters == 2 {
        let what = "Two masters vote, so the loss of either stops the file system.".to_owned();
        alarms.push(alarm(
            what,
            "Add a third with `dfs invite master`, or remove one with `dfs master remove`.",
        ));
    }
    for one in status
        .masters
        .iter()
        .filter(|one| !one.role.votes() && is_missed(one))
    {
        let name = status.name(one);
        alarms.push(match one.role {
            MasterRole::Spare => alarm(
                format!(
                    "The new master {name} cannot be reached at {}.",
                    one.address
                ),
                "Check that it runs, its `listen` and `advertise`, and the firewall.",
            ),
            _ => alarm(
                format!("Master {name} is silent, and has no vote."),
                &format!("Start it, or run `dfs master remove {name}`."),
            ),
        });
    }
    let hosts = of_voters
        .filter_map(|one| socket_of(&one.address))
        .map(|at| at.ip());
    let mut seen = BTreeSet::new();
    if let Some(shared) = hosts
        .filter(|ip| !ip.is_loopback())
        .find(|ip| !seen.insert(*ip))
    {
        let what = format!("Several masters vote on {shared}, and would be lost together.");
        alarms.push(alarm(
            what,
            "Add a master on another machine, then remove one of these.",
        ));
    }
    alarms
}

fn of_disk(state: &MemberState, name: &str) -> Option<Alarm> {
    is_stalled(state).then(|| {
        let what = format!(
            "The disk of master {name} takes {} for a sync.",
            span(state.sync_us / 1000)
        );
        alarm(
            what,
            "Check that disk, or move the master's data to a disk of its own.",
        )
    })
}

impl Member {
    /// The alarms, worst first.
    pub fn alarms(&self, trust: &TrustState) -> Vec<Alarm> {
        let (status, peers) = (self.status(), self.host.group.peers.all());
        // A master that runs behind a broken link needs no start.
        let (mut alarms, mut excused, links) = (self.findings(), trust.away(), self.links());
        let hidden = links
            .half_failures()
            .filter_map(|(_, to, _)| links.membership.members.get(&to));
        excused.extend(hidden.map(|record| record.machine.clone()));
        alarms.extend(of_availability(&status, &excused));
        alarms.extend(self.of_relayed(trust));
        alarms.extend(
            of_disk(&self.state(), &self.host.name).filter(|_| self.host.group.is_replicated()),
        );
        for one in status.masters.iter().filter(|one| one.silent_ms.is_none()) {
            if let Some(peer) = peers.get(&one.member) {
                self.of_peer(peer, &status.name(one), &mut alarms);
                alarms.extend(self.of_watchers(trust, peer, one));
            }
        }
        alarms
    }

    fn of_peer(&self, peer: &Peer, name: &str, alarms: &mut Vec<Alarm>) {
        let (own, theirs) = (self.state(), &peer.state);
        if fate::differ(&own, theirs) {
            let what = format!("The tables of master {name} differ from the leader's.");
            alarms.push(alarm(
                what,
                "Start all masters: the minority then fetches the majority's tables.",
            ));
        }
        if theirs.is_full {
            let what = format!("The disk of master {name} is full.");
            alarms.push(alarm(
                what,
                "Make space on the disk with that master's data.",
            ));
        }
        alarms.extend(of_disk(theirs, name));
        let keys = own.settings.keys().chain(theirs.settings.keys());
        let unequal = keys.filter(|key| own.settings.get(*key) != theirs.settings.get(*key));
        let unequal: BTreeSet<&str> = unequal.map(String::as_str).collect();
        if !unequal.is_empty() {
            let what = format!(
                "Master {name} and the leader differ in {}.",
                Vec::from_iter(unequal).join(", ")
            );
            alarms.push(alarm(
                what,
                "Make master.toml equal on all masters, and restart one at a time.",
            ));
        }
        if peer.clock_lead.abs() > CLOCK_LEAD_MAX_NANOS {
            let lead = u64::try_from(peer.clock_lead.abs() / 1_000_000).unwrap_or(u64::MAX);
            let what = format!(
                "The clocks of master {name} and the leader are {} apart.",
                span(lead)
            );
            alarms.push(alarm(what, "Run an NTP client on all masters."));
        }
    }

    /// The alarm about mounts and minions that reach this leader only through another master.
    fn of_relayed(&self, trust: &TrustState) -> Option<Alarm> {
        let (now, relayed) = (self.now(), self.relayed.lock().clone());
        let names = describe(trust, |identity| {
            relayed
                .get(&identity)
                .is_some_and(|(_, since)| now > *since + SETTLED)
        })
        .join(", ");
        (!names.is_empty()).then(|| alarm(format!("The leader {} cannot be reached by: {names}.", self.host.name), "Check the firewall, the network and its MTU. Another master relays their calls meanwhile."))
    }

    /// The alarm about mounts and minions that would need a relay if a voter led.
    fn of_watchers(&self, trust: &TrustState, peer: &Peer, master: &MasterStatus) -> Option<Alarm> {
        let (now, mut absent) = (self.now(), self.watchers.lock().clone());
        absent
            .retain(|id, (_, since)| now > *since + LINK_TIME && !peer.state.watchers.contains(id));
        // A frozen process polls no master.
        absent.retain(|id, _| {
            self.polled
                .lock()
                .get(id)
                .is_some_and(|at| now < *at + POLLS_WITHIN / 2)
        });
        let names = describe(trust, |identity| absent.contains_key(&identity)).join(", ");
        let is_settled = Duration::from_millis(peer.state.up_ms) > LINK_TIME && master.role.votes();
        (is_settled && !names.is_empty()).then(|| {
            let what = format!(
                "The master at {} cannot be reached by: {names}.",
                master.address
            );
            alarm(
                what,
                "Check the firewall, the MTU and that master's `advertise`.",
            )
        })
    }

    /// The linked mounts and minions that do not ask for the leader, because their build is earlier.
    pub fn unable_to_follow(&self, trust: &TrustState) -> Vec<String> {
        describe(trust, |identity| {
            !self.watchers.lock().contains_key(&identity)
                && !self.relayed.lock().contains_key(&identity)
        })
    }
}

/// Names those of the linked mounts and minions that `is_meant` selects.
fn describe(trust: &TrustState, is_meant: impl Fn(IdentityId) -> bool) -> Vec<String> {
    let described = trust.identities().into_iter().filter_map(|(id, row)| {
        let kind = match row.role {
            Role::Minion => "minion",
            Role::Client if !trust.owners.sessions_of(id).is_empty() => "mount",
            _ => return None,
        };
        (trust.is_valid(id) && trust.links(id) > 0 && is_meant(id))
            .then(|| format!("the {kind} on {}", row.machine))
    });
    described.collect()
}
