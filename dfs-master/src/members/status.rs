//! Describes the group for `dfs status`, the page and the metrics. Every master can.

use super::{
    exchange::APPLICANT_TIMEOUT,
    state::{Member, is_wildcard, millis},
};
use crate::raft::{Peer, disk_fault};
use dfs_proto::service::Membership;
use dfs_proto::service::{GroupStatus, MasterRole, MasterStatus, MemberState};
use std::collections::{BTreeMap, BTreeSet};

impl Member {
    /// All members and spares. This alone decides which voters count (M19).
    pub fn status(&self) -> GroupStatus {
        let mut status = self.progress();
        if status.voters().1 < 2 {
            return status;
        }
        let mut disks = (self.host.group.peers).answering(|one| (one.member, disk_fault(one)));
        disks.push((self.id(), disk_fault(&self.state())));
        for one in status.masters.iter_mut().filter(|one| one.keeps_up()) {
            let disk = disks.iter().find(|(id, _)| *id == one.member);
            one.behind = disk.and_then(|(_, fault)| fault.map(str::to_owned));
        }
        // Two voters without a link form no majority, so only one of them counts.
        for (from, to, _) in self.links().half_failures() {
            let all = &status.masters;
            let counts = |one: &MasterStatus| one.role.votes() && one.keeps_up();
            let find = |id| all.iter().position(|one| one.member == id && counts(one));
            let (other, unlinked) = match find(from).zip(find(to)) {
                Some((from, to)) if all[to].role == MasterRole::Leader => (to, from),
                Some(ends) => ends,
                None => continue,
            };
            let why = format!("has a broken link with {}", status.name(&all[other]));
            status.masters[unlinked].behind = Some(why);
        }
        status
    }

    /// Like [`Member::status`], but only a lack of entries puts a master behind.
    pub fn progress(&self) -> GroupStatus {
        let (own, now) = (self.state(), self.now());
        let (peers, mut membership) = (self.host.group.peers.all(), self.known_membership());
        let answering = peers.values().filter(|peer| peer.answers(now));
        let states: Vec<&MemberState> = answering.map(|peer| &peer.state).chain([&own]).collect();
        let leader = states
            .iter()
            .filter(|state| state.epoch.is_some())
            .max_by_key(|state| state.epoch);
        let committed = states.iter().map(|state| state.applied).max().unwrap_or(0);
        if let Some(later) = states
            .iter()
            .find(|state| state.membership.index > membership.index)
        {
            membership = later.membership.clone();
        }
        let ids = self.listed(&membership, &peers);
        let described = ids.into_iter().map(|id| {
            let (peer, recorded) = (peers.get(&id), membership.members.get(&id));
            let state = peer
                .map(|peer| &peer.state)
                .or((id == own.member).then_some(&own));
            let stated = state.map(|state| &state.record);
            let record = recorded.filter(|record| !record.address.is_empty());
            let claimed = peer
                .and_then(|peer| peer.claimed.clone())
                .filter(|_| record.is_none());
            let record = record.or(stated).cloned().unwrap_or_default();
            let answered = peer
                .and_then(|peer| peer.answered_at)
                .unwrap_or(self.host.started);
            let answers = states.iter().any(|state| state.member == id);
            let synced = state.map_or(0, |state| state.synced).max(self.matched(id));
            let follows =
                answers && recorded.is_some() && leader.is_some_and(|one| one.member != id);
            let following = state.filter(|_| follows);
            MasterStatus {
                member: id,
                machine: record.machine,
                address: match claimed.unwrap_or(record.address) {
                    stated if id == own.member => self.dialed_address(stated),
                    address => address,
                },
                identity: record.identity,
                role: match recorded {
                    _ if leader.is_some_and(|leader| leader.member == id) => MasterRole::Leader,
                    Some(_) if membership.voters.contains(&id) => MasterRole::Follower,
                    Some(_) => MasterRole::Learner,
                    None => MasterRole::Spare,
                },
                silent_ms: (!answers).then(|| millis(now.saturating_sub(answered))),
                pid: state.map(|state| state.pid),
                build: state.map(|state| state.build.clone()).unwrap_or_default(),
                // A spare receives no entries.
                lag: recorded.map_or(0, |_| committed.saturating_sub(synced)),
                behind: following.and_then(|state| self.host.group.peers.behind(state, synced)),
                sync_us: state.map_or(0, |state| state.sync_us),
                page: state.and_then(|state| state.page.clone()),
            }
        });
        let mut masters: Vec<MasterStatus> = described.collect();
        masters.sort_by(|a, b| (&a.machine, &a.address).cmp(&(&b.machine, &b.address)));
        GroupStatus {
            masters,
            settings: own.settings.clone(),
        }
    }

    /// Replaces this master's wildcard address with the one that another master has dialed last.
    fn dialed_address(&self, stated: String) -> String {
        let dialed = self.dialed.lock();
        match dialed.iter().max_by_key(|(_, at)| **at) {
            Some((address, _)) if is_wildcard(&stated) => address.clone(),
            _ => stated,
        }
    }

    /// The sorted ids of the members, the spares and this master.
    fn listed(&self, membership: &Membership, peers: &BTreeMap<u32, Peer>) -> BTreeSet<u32> {
        let now = self.now();
        let applies =
            |peer: &Peer| !peer.state.was_admitted && now < peer.heard + APPLICANT_TIMEOUT;
        let spares = peers.iter().filter(|(_, peer)| applies(peer));
        let all = membership.members.keys().chain(spares.map(|(id, _)| id));
        all.copied().chain([self.id()]).collect()
    }

    /// A restarted master applies its log only once there is a leader.
    fn known_membership(&self) -> Membership {
        match self.has_leader() {
            true => self.host.group.membership(),
            false => self.host.group.latest_membership(),
        }
    }

    /// The last entry that a member has acknowledged, if this master leads. Its own report is older.
    fn matched(&self, id: u32) -> u64 {
        let serving = self.trust.borrow();
        let matched = serving
            .as_ref()
            .and_then(|trust| trust.term.replication().matched.remove(&id));
        matched.unwrap_or(0)
    }

    /// The addresses of the group's masters, the leader's first, for a caller that needs the leader.
    pub fn redirection(&self) -> Vec<String> {
        let mut masters = self.progress().masters;
        masters.retain(|one| one.member != self.id() && one.role.votes());
        masters.sort_by_key(|one| (one.role, one.silent_ms));
        let peers = &self.host.group.peers;
        masters
            .iter()
            .flat_map(|one| {
                let first = peers.address(one.member, &one.address);
                [first]
                    .into_iter()
                    .chain(self.further_addresses(one.member))
            })
            .collect()
    }
}
