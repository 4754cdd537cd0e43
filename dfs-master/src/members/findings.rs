//! The alarms that every master can raise, even without a leader: rollbacks, broken links and clones.

use super::{
    exchange::APPLICANT_TIMEOUT,
    links::Links,
    state::{Member, millis},
};
use crate::raft::{ANSWERS_FOR, Peer};
use dfs_host::report::Problem;
use dfs_proto::service::{Alarm, GroupStatus, Holder, LinkFault};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A fault is named after this time, in which all masters notice a stop or elect a leader.
pub(super) const SETTLED: Duration = Duration::from_secs(3);

fn name(status: &GroupStatus, id: u32) -> String {
    let found = status.masters.iter().find(|one| one.member == id);
    found.map_or(id.to_string(), |one| status.name(one))
}

fn describe(holder: &Holder) -> String {
    match holder {
        Holder::Master(machine) => format!("master {machine}"),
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
            holder: describe(holder),
            newer: match history.fork() {
                Some(Holder::Master(machine)) => Some(machine.clone()),
                _ => None,
            },
            newest,
        };
        Some(problem.alarm())
    }
}
