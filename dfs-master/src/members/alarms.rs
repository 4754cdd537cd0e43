//! The leader's alarms about the group of masters.

use super::findings::SETTLED;
use super::state::POLLS_WITHIN;
use super::{
    fate,
    state::{Member, socket_of},
};
use crate::{
    raft::{Peer, is_stalled},
    trust::TrustState,
};
use dfs_host::report::{Problem, span};
use dfs_proto::service::MemberState;
use dfs_proto::service::{Alarm, GroupStatus, MasterRole, MasterStatus};
use dfs_trust::{IdentityId, Role};
use std::{collections::BTreeSet, time::Duration};

/// The largest tolerated difference between two wall clocks.
const CLOCK_LEAD_MAX_NANOS: i128 = 1_000_000_000;
/// The time in which a mount or minion links to a master that it has learned of.
const LINK_TIME: Duration = Duration::from_secs(10);

/// The alarms about missing masters, and about a group that a single loss can stop.
fn of_availability(status: &GroupStatus, margin: &str, away: &BTreeSet<String>) -> Vec<Problem> {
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
        let (silent, margin) = (silent.join(", "), margin.to_owned());
        alarms.push(Problem::MastersSilent {
            answering,
            voters,
            silent,
            margin,
        });
    } else if voters == 2 {
        alarms.push(Problem::TwoVoters {});
    }
    for one in status.masters.iter().filter(|one| is_missed(one)) {
        let (name, address) = (status.name(one), one.address.clone());
        alarms.push(match one.role {
            // Such a master calls the others, but they refuse its handshake.
            _ if dfs_host::version::is_too_old(&one.build) => Problem::MasterTooOld { name },
            role if role.votes() => continue,
            MasterRole::Spare => Problem::SpareUnreachable { name, address },
            _ => Problem::LearnerSilent { name },
        });
    }
    for one in status
        .masters
        .iter()
        .filter(|one| (one.role.votes() || answering < voters) && !away.contains(&one.machine))
    {
        alarms.extend(one.behind.clone().map(|why| Problem::MasterBehind {
            name: status.name(one),
            why,
            margin: margin.to_owned(),
        }));
    }
    let hosts = of_voters
        .filter_map(|one| socket_of(&one.address))
        .map(|at| at.ip());
    let mut seen = BTreeSet::new();
    if let Some(shared) = hosts
        .filter(|ip| !ip.is_loopback())
        .find(|ip| !seen.insert(*ip))
    {
        let address = shared.to_string();
        alarms.push(Problem::VotersShareHost { address });
    }
    alarms
}

fn of_disk(state: &MemberState, name: &str) -> Option<Problem> {
    is_stalled(state).then(|| Problem::MasterDiskSlow {
        name: name.to_owned(),
        sync_ms: state.sync_us / 1000,
    })
}

impl Member {
    /// The alarms, worst first.
    pub fn alarms(&self, trust: &TrustState) -> Vec<Alarm> {
        let (status, peers) = (self.status(), self.host.group.peers.all());
        // A master that runs behind a broken link needs no start.
        let (mut excused, links) = (trust.away(), self.links());
        let hidden = links
            .half_failures()
            .filter_map(|(_, to, _)| links.membership.members.get(&to));
        excused.extend(hidden.map(|record| record.machine.clone()));
        // Disks and links have their own alarms.
        let mut alarms = of_availability(&self.progress(), &status.margin(), &excused);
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
        let mut all = self.findings();
        all.extend(alarms.into_iter().map(Problem::alarm));
        all
    }

    fn of_peer(&self, peer: &Peer, name: &str, alarms: &mut Vec<Problem>) {
        let (own, theirs, named) = (self.state(), &peer.state, || name.to_owned());
        if fate::differ(&own, theirs) {
            alarms.push(Problem::TablesDiffer { name: named() });
        }
        if theirs.is_full {
            alarms.push(Problem::MasterDiskFull { name: named() });
        } else if let Some(&bytes) = self.shortages.lock().get(&theirs.member) {
            alarms.push(Problem::MasterFilling {
                name: named(),
                bytes,
            });
        }
        alarms.extend(of_disk(theirs, name));
        let keys = own.settings.keys().chain(theirs.settings.keys());
        let unequal = keys.filter(|key| own.settings.get(*key) != theirs.settings.get(*key));
        let unequal: BTreeSet<&str> = unequal.map(String::as_str).collect();
        if !unequal.is_empty() {
            alarms.push(Problem::SettingsDiffer {
                name: named(),
                keys: Vec::from_iter(unequal).join(", "),
            });
        }
        if peer.clock_lead.abs() > CLOCK_LEAD_MAX_NANOS {
            alarms.push(Problem::ClocksDiffer {
                name: named(),
                gap_ms: u64::try_from(peer.clock_lead.abs() / 1_000_000).unwrap_or(u64::MAX),
            });
        }
    }

    /// The alarm about mounts and minions that reach this leader only through another master.
    fn of_relayed(&self, trust: &TrustState) -> Option<Problem> {
        let (now, relayed) = (self.now(), self.relayed.lock().clone());
        let names = describe(trust, |identity| {
            relayed
                .get(&identity)
                .is_some_and(|(_, since)| now > *since + SETTLED)
        })
        .join(", ");
        (!names.is_empty()).then(|| Problem::LeaderUnreachable {
            name: self.host.name.clone(),
            callers: names,
        })
    }

    /// The alarm about mounts and minions that would need a relay if a voter led.
    fn of_watchers(
        &self,
        trust: &TrustState,
        peer: &Peer,
        master: &MasterStatus,
    ) -> Option<Problem> {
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
        (is_settled && !names.is_empty()).then(|| Problem::FollowerUnreachable {
            address: master.address.clone(),
            callers: names,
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

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::report::kind;

    #[test]
    fn a_silent_spare_is_blamed_on_its_release_before_the_firewall() {
        for (build, expected) in [
            ("0.5.0", kind::MASTER_TOO_OLD),
            ("0.6.0", kind::SPARE_UNREACHABLE),
        ] {
            let spare = MasterStatus {
                member: 2,
                machine: "beta".to_owned(),
                address: "beta:7400".to_owned(),
                identity: None,
                role: MasterRole::Spare,
                silent_ms: Some(9000),
                pid: None,
                build: build.to_owned(),
                lag: 0,
                sync_us: 0,
                page: None,
                behind: None,
            };
            let status = GroupStatus {
                masters: vec![spare],
                ..GroupStatus::default()
            };
            let found = of_availability(&status, "", &BTreeSet::new());
            let kinds = found.into_iter().map(|one| one.alarm().label.kind);
            assert_eq!(Vec::from_iter(kinds), [expected]);
        }
    }
}
