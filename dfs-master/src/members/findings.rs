//! The alarms that every master can raise, even without a leader: rollbacks, broken links and clones.

use super::{
    exchange::APPLICANT_TIMEOUT,
    links::Links,
    state::{Member, millis},
};
use crate::raft::ANSWERS_FOR;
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
        let all = self.reports.iter().flat_map(|(from, (_, sight))| {
            sight.broken.iter().map(|(to, fault)| (*from, *to, *fault))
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
            alarms.push(match fault {
                LinkFault::Silent => Alarm {
                    what: format!("Master {from} cannot reach master {to} at {address}, although {to} runs."),
                    remedy: format!("Check the firewalls of both, and the network between {from} and {to}."),
                },
                LinkFault::DropsLarge => Alarm {
                    what: format!("Large packets from {from} to {to} are lost, while small ones arrive."),
                    remedy: format!("Check the MTU of {from}, of {to}, and of the switches and tunnels between them."),
                },
            });
        }
        if self.is_kept.load(Ordering::Relaxed) {
            alarms.push(Alarm {
                what: format!(
                    "Only master {} votes since `dfs master keep`.",
                    self.host.name
                ),
                remedy: "Start the other masters, or add new ones with `sudo dfs invite master`."
                    .to_owned(),
            });
        }
        let peers = &self.host.group.peers;
        let namesakes = peers
            .all()
            .into_values()
            .filter(|peer| peer.answers(self.now()))
            .filter_map(|peer| Some((self.original_of(&peer.state)?, peer.claimed?)));
        for (id, address) in peers.clones(APPLICANT_TIMEOUT).into_iter().chain(namesakes) {
            alarms.push(Alarm {
                what: format!(
                    "A clone of master {} runs at {address}, and is refused.",
                    name(&status, id)
                ),
                remedy: "Switch the clone off. If it replaces a lost original, reboot it."
                    .to_owned(),
            });
        }
        alarms
    }

    /// The machine whose state should be kept after a rollback. All masters that meet name the same.
    pub fn newest(&self) -> String {
        if let Some(Holder::Master(machine)) = self.host.group.peers.history.lock().fork() {
            return machine.clone();
        }
        let reports = self.links().reports.into_values();
        let longest = reports.max_by_key(|(state, sight)| {
            (
                sight.mark.map(|mark| mark.chapter),
                state.synced,
                state.member,
            )
        });
        longest
            .map(|(state, _)| state.record.machine)
            .unwrap_or_default()
    }

    /// The alarm about a rollback that has stopped the group.
    pub fn rollback(&self) -> Option<Alarm> {
        let (group, now, last) = (&self.host.group, self.now(), self.host.group.appended());
        // A spare has no state to keep.
        let is_stuck = last > 0 && now > *self.led_at.lock() + SETTLED && !self.has_leader();
        let is_awaited = self
            .awaited_at
            .lock()
            .is_some_and(|at| now < at + ANSWERS_FOR);
        let newest = self.newest();
        let (history, own) = (group.peers.history.lock(), &self.host.name);
        let Some(holder) = history
            .fork()
            .or(history.ahead_of(last).filter(|_| is_stuck))
        else {
            return (is_stuck && is_awaited ).then(|| Alarm {
                what: "Too few masters still have their logs: one or more were emptied or put back to an earlier state.".to_owned(),
                remedy: format!("Start any master that is off. If none is, run on {newest}: sudo dfs master keep"),
            });
        };
        let what = match history.fork() {
            Some(_) => format!(
                "Masters were put back to an earlier state, and have continued without changes that {} knows.",
                describe(holder)
            ),
            None => format!(
                "Master {own} lacks changes that {} knows: it was off, or put back to an earlier state.",
                describe(holder)
            ),
        };
        let remedy = match (holder, history.fork()) {
            (Holder::Master(machine), Some(_)) => format!(
                "To keep those changes, and lose the ones since the rollback, run on {machine}: sudo dfs master keep"
            ),
            _ => format!(
                "Start the masters that are off. Only if none has those changes, give them up on {newest}: sudo dfs master keep"
            ),
        };
        Some(Alarm { what, remedy })
    }
}
