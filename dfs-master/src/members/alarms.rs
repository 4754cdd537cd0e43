//! The alarms about the group of masters. Every master can raise those about rollbacks, broken links and
//! clones.

use super::{
    exchange::APPLICANT_TIMEOUT,
    links::Links,
    state::{self, Member, POLLS_WITHIN, millis, socket_of},
};
use crate::{
    raft::{ANSWERS_FOR, Peer, is_stalled},
    trust::TrustState,
};
use dfs_host::report::{Problem, span};
use dfs_proto::service::{
    Alarm, GroupStatus, Holder, LinkFault, MasterRole, MasterStatus, MemberState,
};
use dfs_trust::{IdentityId, Role};
use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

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
        if state::differ(&own, theirs) {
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

/// A fault is named after this time, in which all masters notice a stop or elect a leader.
const SETTLED: Duration = Duration::from_secs(3);

fn name(status: &GroupStatus, id: u32) -> String {
    let found = status.masters.iter().find(|one| one.member == id);
    found.map_or(id.to_string(), |one| status.name(one))
}

fn describe_finding(holder: &Holder) -> String {
    match holder {
        Holder::Master(machine) => dfs_host::report::titled("master", machine),
        Holder::Witness(witness) => witness.clone(),
    }
}

impl Links {
    /// The lasting faults of links to masters that run, each with its two ends.
    pub(super) fn half_failures(&self) -> impl Iterator<Item = (u32, u32, LinkFault)> {
        let runs = |id: u32| match self.reports.get(&id) {
            Some((state, _)) => state.up_ms >= millis(SETTLED),
            None => self.reports.iter().any(|(other, (state, _))| {
                state.up_ms >= millis(SETTLED)
                    && state.membership.members.contains_key(&id)
                    && !self.is_broken(*other, id)
            }),
        };
        let all = self.reports.iter().flat_map(|(from, (_, peer_report))| {
            peer_report
                .broken
                .iter()
                .map(|(to, fault)| (*from, *to, *fault))
        });
        all.filter(move |(_, to, (fault, ms))| {
            *ms >= millis(SETTLED) && (*fault == LinkFault::DropsLarge || runs(*to))
        })
        .map(|(from, to, (fault, _))| (from, to, fault))
    }
}

impl Member {
    /// The alarms, worst first.
    pub fn findings(&self) -> Vec<Alarm> {
        let (status, links) = (self.status(), self.links());
        let mut alarms = Vec::from_iter(self.rollback());
        for (from, to, fault) in links.half_failures() {
            let address = links
                .membership
                .members
                .get(&to)
                .map_or("", |record| &record.address);
            let (from, to) = (name(&status, from), name(&status, to));
            let address = address.to_owned();
            let problem = match fault {
                LinkFault::Silent => Problem::LinkSilent { from, to, address },
                LinkFault::DropsLarge => Problem::LinkDropsLarge { from, to },
            };
            alarms.push(problem.alarm());
        }
        if self.is_kept.load(Ordering::Relaxed) {
            let name = self.host.name.clone();
            alarms.push(Problem::MasterKept { name }.alarm());
        }
        let peers = &self.host.group.peers;
        // An elected master serves only once a majority has its log, which may take an image.
        for one in status.masters.iter().filter(|_| status.leader().is_none()) {
            if let Some(why) = peers.transfer(one.member) {
                let (name, margin) = (status.name(one), "the group has no leader yet".to_owned());
                alarms.push(Problem::MasterBehind { name, why, margin }.alarm());
            }
        }
        let namesakes = peers
            .all()
            .into_values()
            .filter(|peer| peer.answers(self.now()))
            .filter_map(|peer| Some((self.original_of(&peer.state)?, peer.claimed?)));
        for (id, address) in peers.clones(APPLICANT_TIMEOUT).into_iter().chain(namesakes) {
            let name = name(&status, id);
            alarms.push(Problem::MasterCloned { name, address }.alarm());
        }
        alarms
    }

    /// The machine whose state should be kept after a rollback. All masters that meet name the same.
    pub fn newest(&self) -> String {
        if let Some(Holder::Master(machine)) = self.host.group.peers.history.lock().fork() {
            return machine.clone();
        }
        let reports = self.links().reports.into_values();
        let longest = reports.max_by_key(|(state, peer_report)| {
            (
                peer_report.mark.map(|mark| mark.chapter),
                state.synced,
                state.member,
            )
        });
        longest
            .map(|(state, _)| state.record.machine)
            .unwrap_or_default()
    }

    /// Whether a master without a log waits. It asks for a leader, or has found one that has ended since.
    fn is_awaited(&self) -> bool {
        let (group, now) = (&self.host.group, self.now());
        let members = group.latest_membership().members;
        let is_emptied = |peer: &Peer| {
            !members.contains_key(&peer.state.member)
                && (members.values()).any(|record| peer.answers_at(&record.address, now))
        };
        let asked = *self.awaited_at.lock();
        asked.is_some_and(|at| now < at + ANSWERS_FOR) || group.peers.all().values().any(is_emptied)
    }

    /// The alarm about a rollback that has stopped the group.
    pub fn rollback(&self) -> Option<Alarm> {
        let (group, now, last) = (&self.host.group, self.now(), self.host.group.appended());
        // A spare has no state to keep.
        let is_stuck = last > 0 && now > *self.led_at.lock() + SETTLED && !self.has_leader();
        let is_awaited = self.is_awaited();
        let newest = self.newest();
        let (history, own) = (group.peers.history.lock(), &self.host.name);
        let Some(holder) = history
            .fork()
            .or(history.ahead_of(last).filter(|_| is_stuck))
        else {
            return (is_stuck && is_awaited).then(|| Problem::LogsLost { newest }.alarm());
        };
        let problem = Problem::RolledBack {
            behind: history.fork().is_none().then(|| own.clone()),
            holder: describe_finding(holder),
            newer: match history.fork() {
                Some(Holder::Master(machine)) => Some(machine.clone()),
                _ => None,
            },
            newest,
        };
        Some(problem.alarm())
    }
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
