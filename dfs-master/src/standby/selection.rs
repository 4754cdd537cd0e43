//! Selects the standby minions, which store a copy of the master's log, and tracks their lag.
//!
//! A standby copy is a snapshot plus the log after it; a lost master can be recovered from it.
//! Every minion polls the master and reports the state of its copy. The master selects two, on
//! different hosts and off its own if possible. The selection survives short outages. This module
//! is pure.

use dfs_proto::{
    id::MinionId,
    log::{Kept, StandbyStatus},
    minion::Liveness,
};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// Standby minions per master.
const STANDBYS: usize = 2;
/// A minion is eligible for this long after a poll.
const ELIGIBLE_FOR: Duration = Duration::from_secs(15);
/// A standby counts as following for this long after a poll. A long poll lasts at most 2.5 s.
const FOLLOWING_FOR: Duration = Duration::from_secs(4);
/// For this long after its start, a master waits for the polls of minions that may have a copy.
const STARTUP_WAIT: Duration = Duration::from_secs(3);
/// Grace period before a standby copy counts as missing.
const GRACE: Duration = Duration::from_secs(60);
/// Maximum number of sync times remembered for computing the lag.
const MOMENTS_MAX: usize = 256;
/// A new snapshot is sent once a copy's log exceeds both this size and the snapshot's.
const LOG_BYTES_MIN: u64 = 64 << 20;
/// A new snapshot also requires this many log segments besides the newest.
const SEGMENTS_MIN: u32 = 3;

/// A minion that could store a standby copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StandbyCandidate {
    /// The minion.
    pub minion: MinionId,
    /// The minion's host.
    pub host: String,
    /// Whether the master runs on that host, so that one failure takes both.
    pub is_beside_master: bool,
    /// The minion's liveness.
    pub liveness: Liveness,
}

#[derive(Clone, Debug)]
struct Known {
    heard: Duration,
    have: Option<Kept>,
    /// If the minion needs both log and snapshot data, the next reply carries snapshot data.
    snapshot_next: bool,
}

/// The selected standby minions and the reported state of every copy.
#[derive(Debug)]
pub struct Standbys {
    since: Duration,
    known: BTreeMap<MinionId, Known>,
    chosen: Vec<MinionId>,
    /// Synced log indices, with the time of each sync.
    moments: VecDeque<(u64, Duration)>,
}

/// The key that orders copies by recency: epoch, then log index.
fn reach(have: Option<&Kept>) -> (u64, u64) {
    have.map_or((0, 0), |have| (have.epoch, have.index))
}

impl Standbys {
    /// Creates the state of a master that started at `since`.
    pub fn of(since: Duration) -> Standbys {
        Standbys {
            since,
            known: BTreeMap::new(),
            chosen: Vec::new(),
            moments: VecDeque::new(),
        }
    }

    /// Records a minion's poll and the copy that it reports.
    pub fn hear(&mut self, minion: MinionId, have: Option<Kept>, now: Duration) {
        let snapshot_next = self
            .known
            .get(&minion)
            .is_some_and(|known| known.snapshot_next);
        let heard = now;
        self.known.insert(
            minion,
            Known {
                heard,
                have,
                snapshot_next,
            },
        );
    }

    /// Returns whether to send snapshot data next. Replies alternate while a standby needs both
    /// snapshot and log data.
    pub fn image_is_next(&mut self, minion: MinionId) -> bool {
        let Some(known) = self.known.get_mut(&minion) else {
            return false;
        };
        known.snapshot_next = !known.snapshot_next;
        !known.snapshot_next
    }

    /// Records that the log was synced up to `index`.
    pub fn note_synced(&mut self, index: u64, now: Duration) {
        if self.moments.back().is_some_and(|(last, _)| *last >= index) {
            return;
        }
        if self.moments.len() == MOMENTS_MAX {
            // The oldest entry stays, because it dates the lag of the slowest standby.
            self.moments.remove(1);
        }
        self.moments.push_back((index, now));
        let least = self.chosen.iter().map(|minion| self.have(*minion));
        let least = least.map(|have| have.map_or(0, |have| have.index)).min();
        while self.moments.len() > 1 && least.is_none_or(|least| self.moments[0].0 <= least) {
            self.moments.pop_front();
        }
    }

    /// Updates the selection. A standby is replaced if it dies, stops polling, or needlessly shares
    /// a host with the other one or with the master.
    pub fn choose(&mut self, all: &[StandbyCandidate], now: Duration) {
        let of = |minion: MinionId| all.iter().find(|one| one.minion == minion);
        self.known.retain(|minion, _| of(*minion).is_some());
        let known = &self.known;
        let asks = |one: &&StandbyCandidate| {
            let heard = known.get(&one.minion).map(|known| known.heard);
            let recently = heard.is_some_and(|heard| now < heard + ELIGIBLE_FOR);
            one.liveness == Liveness::Alive && recently
        };
        let mut asking: Vec<&StandbyCandidate> = all.iter().filter(asks).collect();
        asking.sort_by_key(|one| {
            let have = known.get(&one.minion).and_then(|known| known.have.as_ref());
            (std::cmp::Reverse(reach(have)), one.minion)
        });
        let early = self.is_early(all, now);
        let mut chosen: Vec<&StandbyCandidate> = Vec::new();
        for one in self.chosen.iter().filter_map(|minion| of(*minion)) {
            let elsewhere = |other: &&&StandbyCandidate| other.host != one.host;
            let shares = chosen.iter().any(|other| other.host == one.host);
            let shared_in_vain = shares && asking.iter().any(|other| elsewhere(&other));
            // A live minion that does not poll has no free space or no disk.
            let takes_nothing = !early && one.liveness == Liveness::Alive && !asks(&one);
            let another = |other: &&StandbyCandidate| !self.chosen.contains(&other.minion);
            let idle = takes_nothing && asking.iter().any(another);
            let apart = |other: &&StandbyCandidate| another(other) && !other.is_beside_master;
            let beside_in_vain = one.is_beside_master && asking.iter().any(apart);
            if one.liveness != Liveness::Dead && !shared_in_vain && !beside_in_vain && !idle {
                chosen.push(one);
            }
        }
        while chosen.len() < STANDBYS {
            let free = |one: &&&StandbyCandidate| !chosen.iter().any(|c| c.minion == one.minion);
            let has = |one: &&&StandbyCandidate| {
                let known = known.get(&one.minion);
                !early || known.is_some_and(|known| known.have.is_some())
            };
            let exposure = |one: &&&StandbyCandidate| {
                let shares = chosen.iter().any(|c| c.host == one.host);
                (shares, one.is_beside_master)
            };
            match asking.iter().filter(free).filter(has).min_by_key(exposure) {
                Some(best) => chosen.push(best),
                None => break,
            }
        }
        self.chosen = chosen.iter().map(|one| one.minion).collect();
    }

    /// Whether a minion with a copy may still be about to send its first poll.
    fn is_early(&self, all: &[StandbyCandidate], now: Duration) -> bool {
        let is_awaited = |one: &StandbyCandidate| !self.known.contains_key(&one.minion);
        now < self.since + STARTUP_WAIT && all.iter().any(is_awaited)
    }

    fn have(&self, minion: MinionId) -> Option<&Kept> {
        self.known.get(&minion)?.have.as_ref()
    }

    /// Whether a minion is selected as a standby.
    pub fn is_chosen(&self, minion: MinionId) -> bool {
        self.chosen.contains(&minion)
    }

    /// Whether all standbys have a complete copy, so that other minions may delete theirs.
    pub fn suffice(&self) -> bool {
        let whole = |minion: &MinionId| self.have(*minion).is_some_and(is_whole);
        self.chosen.len() == STANDBYS && self.chosen.iter().all(whole)
    }

    /// Decides whether a minion may discard its copy to start a new one, and records it if so.
    ///
    /// A complete copy stays while another following standby has none, and during the startup wait.
    pub fn begins_anew(&mut self, minion: MinionId, now: Duration) -> bool {
        let whole = |known: &Known| known.have.as_ref().is_some_and(is_whole);
        let others = self.chosen.iter().filter(|other| **other != minion);
        let follows = |known: &&Known| now < known.heard + FOLLOWING_FOR;
        let mut others = others.filter_map(|other| self.known.get(other));
        let may = now >= self.since + STARTUP_WAIT
            && others.all(|other| !follows(&other) || whole(other));
        let Some(known) = self.known.get_mut(&minion) else {
            return true;
        };
        let begins = may || !whole(known);
        if begins {
            known.have = None;
        }
        begins
    }

    /// Whether a standby has the log up to `index`, or no standby follows that is worth waiting
    /// for.
    pub fn has(&self, index: u64, now: Duration) -> bool {
        let mut follow = self.chosen.iter().filter_map(|minion| {
            let known = self.known.get(minion)?;
            let have = known.have.as_ref().filter(|have| is_whole(have))?;
            (now < known.heard + FOLLOWING_FOR).then_some(have.index)
        });
        let first = follow.next();
        match first {
            // Existing standbys poll soon after the master starts.
            None => now >= self.since + STARTUP_WAIT,
            Some(first) => first >= index || follow.any(|other| other >= index),
        }
    }

    /// The last index that a standby has of this `epoch`'s log, or `None` if no copy is expected.
    ///
    /// A copy on the master's machine counts only if no other machine has one.
    pub fn covered(&self, all: &[StandbyCandidate], epoch: u64, now: Duration) -> Option<u64> {
        let chosen = all.iter().filter(|one| self.is_chosen(one.minion));
        let copies = chosen.filter_map(|one| {
            let have = self.have(one.minion).filter(|have| is_whole(have))?;
            Some((
                !one.is_beside_master,
                if have.epoch == epoch { have.index } else { 0 },
            ))
        });
        let is_expected = self.is_early(all, now) || !self.chosen.is_empty();
        let best = copies.max().map(|(_, index)| index);
        best.or(is_expected.then_some(0))
    }

    /// Returns the oldest log segment that a standby may still need.
    pub fn hold(&self, now: Duration) -> u32 {
        if now < self.since + GRACE && self.chosen.len() < STANDBYS {
            return 0;
        }
        let next = |minion: &MinionId| self.have(*minion).map(|have| have.end.segment);
        self.chosen
            .iter()
            .filter_map(next)
            .min()
            .unwrap_or(u32::MAX)
    }

    /// Returns the number of missing complete copies in a cluster of `minions`. Returns 0 during
    /// the grace period.
    pub fn missing(&self, minions: usize, now: Duration) -> usize {
        let whole = self.chosen.iter().filter(|minion| {
            let known = self.known.get(minion);
            known.is_some_and(|known| {
                now < known.heard + GRACE && known.have.as_ref().is_some_and(is_whole)
            })
        });
        match now < self.since + GRACE {
            true => 0,
            false => minions.min(STANDBYS).saturating_sub(whole.count()),
        }
    }

    /// Returns the location of each copy and its lag behind index `synced`.
    pub fn status(
        &self,
        all: &[StandbyCandidate],
        synced: u64,
        now: Duration,
    ) -> Vec<StandbyStatus> {
        let status = self.known.iter().filter_map(|(minion, known)| {
            let have = known.have.as_ref()?;
            let host = all.iter().find(|one| one.minion == *minion)?.host.clone();
            let behind = synced.saturating_sub(have.index);
            let since = self.moments.iter().find(|(index, _)| *index > have.index);
            let waited = since.map_or(Duration::ZERO, |(_, since)| now.saturating_sub(*since));
            Some(StandbyStatus {
                minion: *minion,
                host,
                whole: is_whole(have),
                behind,
                behind_ms: match behind {
                    0 => 0,
                    _ => u64::try_from(waited.as_millis()).unwrap_or(u64::MAX),
                },
                bytes: have.snapshot_bytes.saturating_add(have.log_bytes),
            })
        });
        status.collect()
    }
}

/// Whether the copy is complete enough to recover a master from.
fn is_whole(have: &Kept) -> bool {
    have.snapshot > 0
}

/// Whether a standby needs a new snapshot, because it has none or its log has grown large.
pub(super) fn wants_image(have: &Kept) -> bool {
    let much = have.log_bytes > LOG_BYTES_MIN.max(have.snapshot_bytes);
    // With only a few segments, a new snapshot would not shorten the log.
    let segments = have.end.segment.saturating_sub(have.oldest);
    have.snapshot == 0 || much && segments >= SEGMENTS_MIN
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::log::record::Spot;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn candidate(minion: u32, host: &str, liveness: Liveness) -> StandbyCandidate {
        StandbyCandidate {
            minion: MinionId(minion),
            host: host.to_owned(),
            is_beside_master: host == "master",
            liveness,
        }
    }

    fn three(states: [Liveness; 3]) -> Vec<StandbyCandidate> {
        let hosts = ["a", "a", "b"];
        let all = (1..).zip(hosts).zip(states);
        all.map(|((minion, host), state)| candidate(minion, host, state))
            .collect()
    }

    fn kept(epoch: u64, index: u64) -> Option<Kept> {
        Some(Kept {
            epoch,
            index,
            snapshot: 1,
            end: Spot {
                segment: u32::try_from(index).expect("small"),
                offset: 64,
            },
            ..Kept::default()
        })
    }

    const ALIVE: [Liveness; 3] = [Liveness::Alive; 3];

    fn chosen(standbys: &Standbys) -> Vec<u32> {
        standbys.chosen.iter().map(|minion| minion.0).collect()
    }

    fn asked(now: u64) -> Standbys {
        let mut standbys = Standbys::of(at(0));
        for minion in 1..=3 {
            standbys.hear(MinionId(minion), None, at(now));
        }
        standbys
    }

    #[test]
    fn two_standbys_are_chosen_on_different_hosts_and_stay_until_dead() {
        let mut standbys = Standbys::of(at(0));
        standbys.hear(MinionId(2), None, at(1));
        standbys.choose(&three(ALIVE), at(1));
        assert!(chosen(&standbys).is_empty(), "another may have a copy");
        standbys = asked(1);
        standbys.choose(&three(ALIVE), at(1));
        assert_eq!(chosen(&standbys), [1, 3]);
        let suspect = [Liveness::Suspect, Liveness::Alive, Liveness::Alive];
        standbys.choose(&three(suspect), at(5));
        assert_eq!(chosen(&standbys), [1, 3]);
        let dead = [Liveness::Dead, Liveness::Alive, Liveness::Alive];
        standbys.choose(&three(dead), at(6));
        assert_eq!(chosen(&standbys), [3, 2]);
        standbys.choose(&three(ALIVE), at(7));
        assert_eq!(
            chosen(&standbys),
            [3, 2],
            "a returning minion is not reselected"
        );
        let two = &three(ALIVE)[..2];
        standbys.choose(two, at(8));
        assert_eq!(chosen(&standbys), [2, 1], "one was taken out");
        standbys.choose(&three(ALIVE), at(9));
        assert_eq!(chosen(&standbys), [2, 1], "the third has not asked");
        standbys.hear(MinionId(3), None, at(9));
        standbys.choose(&three(ALIVE), at(9));
        assert_eq!(chosen(&standbys), [2, 3], "they need not share a machine");
    }

    #[test]
    fn a_copy_leaves_the_masters_host_for_a_host_without_one() {
        let on = |hosts: &[&str]| -> Vec<_> {
            let all = (1..).zip(hosts);
            all.map(|(minion, host)| candidate(minion, host, Liveness::Alive))
                .collect()
        };
        let mut standbys = asked(1);
        standbys.hear(MinionId(1), kept(4, 90), at(3));
        standbys.hear(MinionId(2), kept(4, 90), at(3));
        for _ in 0..3 {
            standbys.choose(&on(&["master", "b", "b"]), at(3));
            assert!(standbys.is_chosen(MinionId(1)) && standbys.is_chosen(MinionId(2)));
        }
        standbys.choose(&on(&["master", "b", "c"]), at(4));
        assert_eq!(chosen(&standbys), [2, 3]);
        assert!(!standbys.suffice(), "the old copy stays for now");
    }

    #[test]
    fn minions_with_a_copy_are_preferred() {
        let mut standbys = asked(1);
        standbys.hear(MinionId(2), kept(4, 90), at(1));
        standbys.hear(MinionId(3), kept(4, 80), at(1));
        standbys.choose(&three(ALIVE), at(1));
        assert_eq!(chosen(&standbys), [2, 3]);
        assert!(standbys.suffice());
    }

    #[test]
    fn only_one_copy_is_restarted_at_a_time() {
        let mut standbys = asked(1);
        let [one, other] = [1, 3].map(MinionId);
        for minion in [one, other] {
            standbys.hear(minion, kept(4, 90), at(1));
        }
        standbys.choose(&three(ALIVE), at(1));
        assert_eq!(chosen(&standbys), [1, 3]);
        assert!(!standbys.begins_anew(one, at(2)), "another may have more");
        assert!(standbys.begins_anew(one, at(3)));
        assert!(!standbys.begins_anew(other, at(3)), "it has the only one");
        assert!(standbys.begins_anew(one, at(3)), "it has nothing to lose");
        // A standby without free space polls rarely, and the master does not wait for it.
        assert!(standbys.begins_anew(other, at(9)));
    }

    #[test]
    fn the_lag_of_each_standby_is_tracked() {
        let mut standbys = asked(1);
        standbys.choose(&three(ALIVE), at(3));
        assert!(standbys.has(100, at(3)), "no standby follows");
        standbys.hear(MinionId(1), kept(5, 90), at(10));
        for index in 80..=100 {
            standbys.note_synced(index, at(index - 70));
        }
        standbys.hear(MinionId(1), kept(5, 90), at(30));
        standbys.hear(MinionId(3), kept(5, 100), at(30));
        assert!(standbys.has(100, at(31)));
        assert!(!standbys.has(101, at(31)));
        assert!(standbys.has(101, at(35)), "no standby has polled recently");
        assert_eq!(standbys.hold(at(70)), 90);
        let status = standbys.status(&three(ALIVE), 100, at(32));
        let lag: Vec<_> = status
            .iter()
            .map(|one| (one.minion.0, one.behind, one.behind_ms))
            .collect();
        assert_eq!(lag, [(1, 10, 11_000), (3, 0, 0)]);
        assert_eq!(standbys.missing(3, at(31)), 0, "too early");
        assert_eq!(standbys.missing(3, at(80)), 0);
        assert_eq!(standbys.missing(3, at(100)), 2);
        assert_eq!(standbys.missing(1, at(100)), 1);
    }

    #[test]
    fn only_a_whole_copy_of_this_epoch_covers_a_sync_and_a_distant_one_comes_first() {
        let all = [(1, "master"), (2, "b")]
            .map(|(minion, host)| candidate(minion, host, Liveness::Alive));
        let mut standbys = Standbys::of(at(0));
        assert_eq!(
            standbys.covered(&all, 5, at(1)),
            Some(0),
            "nobody has polled"
        );
        assert_eq!(standbys.covered(&all, 5, at(3)), None);
        standbys.hear(MinionId(2), None, at(3));
        standbys.choose(&all, at(3));
        assert_eq!(standbys.covered(&all, 5, at(3)), Some(0), "a copy is due");
        standbys.hear(MinionId(1), kept(5, 100), at(3));
        standbys.choose(&all, at(3));
        assert_eq!(standbys.covered(&all, 5, at(3)), Some(100));
        standbys.hear(MinionId(2), kept(5, 90), at(3));
        assert_eq!(standbys.covered(&all, 5, at(3)), Some(90));
        assert_eq!(standbys.covered(&all, 6, at(3)), Some(0));
    }

    #[test]
    fn a_new_snapshot_is_sent_when_the_log_outgrows_the_old_one() {
        let with = |snapshot, snapshot_bytes, log_bytes| {
            wants_image(&Kept {
                snapshot,
                snapshot_bytes,
                log_bytes,
                end: Spot {
                    segment: 3,
                    offset: 64,
                },
                ..Kept::default()
            })
        };
        assert!(with(0, 0, 0));
        assert!(!with(5, 10, 64 << 20));
        assert!(with(5, 10, (64 << 20) + 1));
        assert!(!with(5, 1 << 30, 1 << 30));
    }
}
