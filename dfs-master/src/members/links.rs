//! Moves the lead to a master that the other machines reach (M17).

use super::{review::is_healthy, state::Member};
use crate::raft::{ANSWERS_FOR, Peers, Term};
use dfs_proto::service::{MemberState, Membership, PeerReport};
use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};
use tokio::time::sleep;

/// The interval between two checks.
const INTERVAL: Duration = Duration::from_millis(125);
/// A new leader asks for the time without a leader after `suspect-after`, and within this further time.
const LEADERLESS_KEPT: Duration = Duration::from_secs(10);
/// A leader without links to a majority resigns after this time.
const CUT_OFF_FOR: Duration = Duration::from_millis(1250);
/// A leader hands over once another voter has had more links for this long.
const OUTDONE_FOR: Duration = Duration::from_secs(10);
/// A master without links to a majority campaigns only after this time without a leader.
const ABSTAIN_FOR: Duration = Duration::from_secs(5);

/// The recent reports of all masters, this one included.
pub(super) struct Links {
    pub(super) membership: Membership,
    pub(super) reports: BTreeMap<u32, (MemberState, PeerReport)>,
}

impl Links {
    pub(super) fn is_broken(&self, from: u32, to: u32) -> bool {
        self.reports
            .get(&from)
            .is_some_and(|(_, peer_report)| peer_report.broken.contains_key(&to))
    }

    /// The voters, itself included, that a master reaches and that reach it.
    fn linked(&self, id: u32) -> usize {
        let voters = self.membership.voters.iter();
        voters
            .filter(|other| !self.is_broken(id, **other) && !self.is_broken(**other, id))
            .count()
    }

    fn has_majority(&self, id: u32) -> bool {
        self.linked(id) >= self.membership.majority()
    }

    /// Whether a master's entries can arrive at a majority.
    fn can_commit(&self, id: u32) -> bool {
        let voters = self.membership.voters.iter();
        voters.filter(|other| !self.is_broken(id, **other)).count() >= self.membership.majority()
    }

    /// The healthy voter with the most links to voters, if it has more than the leader. Links from mounts
    /// and minions break a tie while one of them `needs_relay`. The order is strict, so lasting faults
    /// move the lead only once.
    fn better_than(&self, leader: u32, needs_relay: bool, peers: &Peers) -> Option<u32> {
        let rank = |id: &u32| {
            (
                self.linked(*id),
                self.reports
                    .get(id)
                    .filter(|_| needs_relay)
                    .map(|(state, _)| state.watchers.len()),
            )
        };
        let is_sound = |id: &u32| {
            self.reports
                .get(id)
                .is_some_and(|(state, _)| is_healthy(state) && peers.behind(state, 0).is_none())
        };
        let voters = self.membership.voters.iter().copied();
        let able = voters
            .filter(|id| is_sound(id) && self.has_majority(*id) && !self.is_broken(leader, *id));
        able.max_by_key(rank)
            .filter(|best| rank(best) > rank(&leader))
    }
}

impl Member {
    pub(super) fn links(&self) -> Links {
        let (group, now) = (&self.host.group, self.now());
        let recent = group
            .peers
            .all()
            .into_iter()
            .filter(|(_, peer)| now < peer.heard + ANSWERS_FOR);
        let reports = recent.map(|(id, peer)| (id, (peer.state, peer.report)));
        Links {
            membership: group.latest_membership(),
            reports: reports
                .chain([(self.id(), (self.state(), self.peer_report()))])
                .collect(),
        }
    }

    /// The last time at which this master has seen a leader.
    pub fn led_at(&self) -> Duration {
        *self.led_at.lock()
    }

    /// Decides whether this master campaigns. Never returns.
    pub(super) async fn watch_links(&self) {
        let (group, mut has_logged) = (&self.host.group, false);
        let (mut has_had_leader, mut is_led, mut led_since) = (false, false, Duration::ZERO);
        loop {
            let (now, links) = (self.now(), self.links());
            let was_led = std::mem::replace(&mut is_led, self.has_leader());
            if is_led {
                let gap = now - std::mem::replace(&mut *self.led_at.lock(), now);
                if std::mem::replace(&mut has_had_leader, true) && !was_led {
                    *self.leaderless.lock() = Some(gap);
                    led_since = now;
                } else if now > led_since + self.host.settings.suspect_after + LEADERLESS_KEPT {
                    // A later leader must not take this time for the outage before its own election.
                    *self.leaderless.lock() = None;
                }
            }
            let is_clone = group.peers.is_copy.load(Ordering::Relaxed);
            let is_cut_off =
                !links.has_majority(self.id()) && now < *self.led_at.lock() + ABSTAIN_FOR;
            // A master that starts from an image needs a moment to meet the witnesses (M16).
            let is_early = now < self.host.started + ANSWERS_FOR
                && links.reports.len() < links.membership.voters.len();
            group
                .peers
                .abstains
                .store(is_cut_off || is_early || is_clone, Ordering::Relaxed);
            if group.peers.history.lock().fork().is_some()
                && !std::mem::replace(&mut has_logged, true)
            {
                tracing::error!(
                    "masters were put back to an earlier state, and none serves; `dfs status` names the remedy"
                );
            }
            sleep(2 * INTERVAL).await;
        }
    }
}

/// Returns the reason once this leader should make way. A better voter then takes over at once.
pub async fn stay_useful(member: &Member, term: &Term) -> &'static str {
    let (id, mut best_at, mut linked_at) = (member.id(), member.now(), member.now());
    while member.host.group.may_lead() {
        let (now, links) = (member.now(), member.links());
        let better = links.better_than(
            id,
            !member.relayed.lock().is_empty(),
            &member.host.group.peers,
        );
        if better.is_none() {
            best_at = now;
        }
        if links.has_majority(id) || links.can_commit(id) && better.is_none() {
            linked_at = now;
        }
        if now > linked_at + CUT_OFF_FOR || now > best_at + OUTDONE_FOR {
            better.inspect(|successor| term.resign(*successor));
            return "links to it are broken";
        }
        sleep(if member.host.group.is_replicated() {
            INTERVAL
        } else {
            CUT_OFF_FOR
        })
        .await;
    }
    "its log lacks committed entries"
}
