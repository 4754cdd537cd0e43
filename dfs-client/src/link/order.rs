//! Ranks a block's replicas for a read by health, latency and locality.

use dfs_proto::id::MinionId;
use std::{cmp::Reverse, time::Duration};

/// Multiple of its peers' latency at which a minion becomes slow.
const SLOW_TIMES: u32 = 4;

/// Multiple below which a slow minion has recovered.
const SOUND_TIMES: u32 = 2;

/// Minimum latency difference that justifies another replica: half the minimum hedge delay.
const SLOW_BY: Duration = Duration::from_micros(2500);

/// The replica ranking for one read.
#[derive(Debug)]
pub(crate) struct Order {
    /// The replicas, the best first.
    pub(crate) replicas: Vec<MinionId>,
    /// A demoted replica to probe as well, so that it can regain its rank.
    pub(crate) trial: Option<MinionId>,
}

/// The ranking inputs for one replica's minion. Pure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) minion: MinionId,
    /// The minion failed recently or is not in the roster.
    pub(crate) suspect: bool,
    /// The master is missing its heartbeats.
    pub(crate) late: bool,
    /// The minion is unresponsive or ejected.
    pub(crate) silent: bool,
    /// The minion runs on this machine.
    pub(crate) near: bool,
    /// The recent median latency for reads of this size.
    pub(crate) lately: Option<Duration>,
    /// The minion was slow at the last ranking.
    pub(crate) was_slow: bool,
    /// A hash of minion and block. It spreads blocks stably over equal minions, so their caches
    /// stay warm. A local minion has one value for all blocks.
    pub(crate) share: u64,
}

/// Whether `own` is slow, with hysteresis: from four times the upper median of `others` until below
/// twice.
pub(crate) fn is_slow(
    own: Option<Duration>,
    others: impl IntoIterator<Item = Duration>,
    was_slow: bool,
    by: Duration,
) -> bool {
    let mut others: Vec<Duration> = others.into_iter().collect();
    let Some(own) = own.filter(|_| !others.is_empty()) else {
        return false;
    };
    let usual = upper_median(&mut others);
    match was_slow {
        true => own >= usual * SOUND_TIMES && own >= usual + by / 2,
        false => own >= usual * SLOW_TIMES && own >= usual + by,
    }
}

/// The median; the larger one where there are two.
pub(crate) fn upper_median(values: &mut [Duration]) -> Duration {
    let middle = values.len() / 2;
    *values.select_nth_unstable(middle).1
}

/// Marks the slow minions and sorts best first: by responsiveness, slowness, locality, then hash.
pub(crate) fn order(standings: &mut [Standing]) {
    let known: Vec<Option<Duration>> = standings.iter().map(|s| s.lately).collect();
    for (index, standing) in standings.iter_mut().enumerate() {
        let others = known
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != index);
        let others = others.filter_map(|(_, lately)| *lately);
        standing.was_slow = is_slow(standing.lately, others, standing.was_slow, SLOW_BY);
    }
    // Ignore smaller latency differences. They are mostly noise, and switching replicas wastes the
    // minions' caches.
    standings.sort_by_key(|s| {
        let behind = s.silent || s.was_slow;
        (
            s.suspect,
            s.late,
            behind,
            !s.near,
            Reverse(s.share),
            s.minion,
        )
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn of(minion: u32, lately_ms: Option<u64>) -> Standing {
        Standing {
            minion: MinionId(minion),
            suspect: false,
            late: false,
            silent: false,
            near: false,
            lately: lately_ms.map(Duration::from_millis),
            was_slow: false,
            share: u64::from(minion),
        }
    }

    fn minions(standings: &[Standing]) -> Vec<u32> {
        standings.iter().map(|s| s.minion.0).collect()
    }

    #[test]
    fn a_slow_minion_is_asked_last_also_when_it_is_near() {
        let mut all = [of(1, Some(40)), of(2, Some(2)), of(3, Some(3))];
        all[0].near = true;
        order(&mut all);
        assert_eq!(minions(&all), [3, 2, 1]);
        // The minion stays last until it is much faster.
        all[2].lately = Some(Duration::from_millis(7));
        order(&mut all);
        assert_eq!(minions(&all), [3, 2, 1]);
        all[2].lately = Some(Duration::from_millis(5));
        order(&mut all);
        assert_eq!(minions(&all), [1, 3, 2]);
    }

    #[test]
    fn equally_slow_minions_are_not_demoted() {
        let mut all = [of(1, Some(300)), of(2, Some(400)), of(3, Some(600))];
        order(&mut all);
        assert!(all.iter().all(|s| !s.was_slow));
        let mut alone = [of(1, Some(300))];
        order(&mut alone);
        assert!(!alone[0].was_slow);
    }

    #[test]
    fn unmeasured_minions_rank_normally_and_silent_ones_last() {
        let mut all = [of(1, Some(9)), of(2, None), of(3, Some(9)), of(4, None)];
        all[0].silent = true;
        all[3].suspect = true;
        order(&mut all);
        assert_eq!(minions(&all), [3, 2, 1, 4]);
    }

    fn standing() -> impl Strategy<Value = Standing> {
        let flags = prop::collection::vec(any::<bool>(), 5);
        (flags, prop::option::of(1u64..100_000), 0u64..4).prop_map(|(flags, lately, share)| {
            Standing {
                minion: MinionId(0),
                suspect: flags[0],
                late: flags[1],
                silent: flags[2],
                near: flags[3],
                was_slow: flags[4],
                lately: lately.map(Duration::from_micros),
                share,
            }
        })
    }

    /// The oracle: whether `one` must precede `other`; `None` for a tie.
    fn before(one: &Standing, other: &Standing) -> Option<bool> {
        let bad = |s: &Standing| [s.suspect, s.late, s.silent || s.was_slow, !s.near];
        for (one, other) in bad(one).into_iter().zip(bad(other)) {
            if one != other {
                return Some(!one);
            }
        }
        (one.share != other.share).then_some(one.share > other.share)
    }

    proptest! {
        #[test]
        fn the_order_breaks_no_rule(mut all in prop::collection::vec(standing(), 1..6)) {
            for (number, standing) in (0..).zip(&mut all) {
                standing.minion = MinionId(number);
            }
            let given = all.clone();
            order(&mut all);
            for standing in &all {
                let was = given.iter().find(|g| g.minion == standing.minion).unwrap();
                let mut others: Vec<Duration> = given
                    .iter()
                    .filter(|g| g.minion != standing.minion)
                    .filter_map(|g| g.lately)
                    .collect();
                others.sort();
                let slow = match (standing.lately, others.get(others.len() / 2)) {
                    (Some(own), Some(usual)) if was.was_slow =>
                        own >= *usual * 2 && own >= *usual + SLOW_BY / 2,
                    (Some(own), Some(usual)) => own >= *usual * 4 && own >= *usual + SLOW_BY,
                    _ => false,
                };
                prop_assert_eq!(standing.was_slow, slow);
            }
            for (index, one) in all.iter().enumerate() {
                for other in &all[index + 1..] {
                    prop_assert_ne!(before(one, other), Some(false));
                }
            }
        }
    }
}
