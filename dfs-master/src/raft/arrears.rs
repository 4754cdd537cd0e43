//! Tracks which members are behind, and whether they advance (M19). Pure.

use dfs_host::{report::count, settings::show_bytes};
use dfs_proto::service::MemberState;
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// A member keeps up if it has synced and applied each entry this long after its commit.
pub(super) const KEEPS_UP_WITHIN: Duration = Duration::from_secs(3);
/// A transfer without progress for this long has ended.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(60);
/// The lag that is tolerated while the age of the entries is unknown.
pub(super) const LAG_MAX: u64 = 1000;

/// A sync that takes this long counts as a hanging disk.
pub const STALL: Duration = Duration::from_secs(3);

/// Whether a member's disk hangs.
pub fn is_stalled(state: &MemberState) -> bool {
    Duration::from_micros(state.sync_us) >= STALL
}

/// Says why a member's disk takes no new files, as the predicate of a sentence.
pub fn disk_fault(state: &MemberState) -> Option<&'static str> {
    let full = state.is_full.then_some("has a full disk");
    full.or(is_stalled(state).then_some("waits for its disk"))
}

/// The catch-up of one member.
#[derive(Default)]
pub(super) struct CatchUp {
    /// The index of the image that it is receiving, and the bytes that it has acknowledged.
    pub(super) image: Option<(u64, u64)>,
    /// The last entry that it has by its own report, or by an image.
    pub(super) reached: u64,
    /// The failure of the last transfer.
    pub(super) error: Option<String>,
    /// The time of its last progress, unless it has caught up since.
    pub(super) advanced: Option<Duration>,
}

impl CatchUp {
    pub(super) fn advances(&self, now: Duration) -> bool {
        self.advanced.is_some_and(|at| now < at + STALLED_AFTER)
    }
}

/// One master's knowledge of the others' progress.
#[derive(Default)]
pub(super) struct Arrears {
    /// Recent times, each with an index that was committed then.
    commits: VecDeque<(Duration, u64)>,
    members: BTreeMap<u32, CatchUp>,
    /// The end of the purge that the running Raft instance was asked for. No transfer may delay it.
    pub(super) abandoned: u64,
}

impl Arrears {
    pub(super) fn of(&mut self, member: u32) -> &mut CatchUp {
        self.members.entry(member).or_default()
    }

    pub(super) fn retain(&mut self, is_member: impl Fn(&u32) -> bool) {
        self.members.retain(|id, _| is_member(id));
    }

    pub(super) fn committed(&self) -> u64 {
        self.commits.back().map_or(0, |(_, index)| *index)
    }

    pub(super) fn note_commit(&mut self, now: Duration, index: u64) {
        if index > self.committed() {
            self.commits.push_back((now, index));
        }
        while self
            .commits
            .get(1)
            .is_some_and(|(at, _)| *at + 2 * KEEPS_UP_WITHIN < now)
        {
            self.commits.pop_front();
        }
    }

    /// The entry that a member must have at this time.
    fn due(&self, time: Duration) -> u64 {
        let old = self
            .commits
            .iter()
            .rfind(|(at, _)| *at + KEEPS_UP_WITHIN <= time);
        let first = self.commits.front().map_or(0, |(_, index)| *index);
        old.map_or(first.saturating_sub(LAG_MAX), |(_, index)| *index)
    }

    /// Records the last entry that a member has both synced and applied.
    pub(super) fn note_report(&mut self, now: Duration, member: u32, reached: u64) {
        let (due, one) = (self.due(now), self.of(member));
        if reached >= due && one.image.is_none() {
            one.advanced = None;
        } else if reached > one.reached {
            one.advanced = Some(now);
        }
        one.reached = one.reached.max(reached);
    }

    /// Describes a member that had `reached` an entry at the time `heard`, unless it keeps up.
    pub(super) fn describe(
        &mut self,
        member: u32,
        reached: u64,
        heard: Duration,
    ) -> Option<String> {
        let (due, lag) = (self.due(heard), self.committed().saturating_sub(reached));
        let (one, lag) = (
            self.of(member),
            format!("is {} behind", count(lag, "change")),
        );
        match (one.image, &one.error) {
            (Some((_, bytes)), None) => Some(format!(
                "has received {} of an image of the tables",
                show_bytes(bytes)
            )),
            (None, _) if reached >= due => None,
            (_, Some(error)) => Some(format!("{lag}, and its transfer fails: {error}")),
            (None, None) => Some(lag),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn m19_a_member_is_behind_by_the_age_of_its_backlog_and_not_by_its_length() {
        let (mut arrears, at) = (Arrears::default(), Duration::from_secs);
        (1..=20).for_each(|second| arrears.note_commit(at(second), second * 10_000));
        assert_eq!(arrears.describe(2, 180_000, at(20)), None);
        assert!(arrears.describe(2, 160_000, at(20)).is_some());
        arrears.note_commit(at(100), 200_000);
        assert_eq!(
            arrears.describe(2, 199_999, at(100)).unwrap(),
            "is 1 change behind"
        );
    }

    #[test]
    fn a_member_advances_until_it_stalls_or_has_caught_up() {
        let (mut arrears, at) = (Arrears::default(), Duration::from_secs);
        arrears.note_commit(at(0), 100);
        for (second, reached, advances) in [
            (10, 1, true),
            (69, 1, true),
            (70, 1, false),
            (9000, 2, true),
            (9001, 100, false),
        ] {
            arrears.note_report(at(second), 2, reached);
            assert_eq!(arrears.of(2).advances(at(second)), advances, "{second}");
        }
    }
}
