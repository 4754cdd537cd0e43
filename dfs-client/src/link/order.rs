//! Ranks a block's replicas for a read by health and locality.

use super::health::State;
use dfs_proto::id::MinionId;
use std::cmp::Reverse;

/// The contiguous bytes that one replica serves. A hard disk takes three seeks' time to read them.
const TURN_BYTES: u32 = 4 << 20;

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
    /// A minion that is not in the roster counts as suspect.
    pub(crate) state: State,
    /// The master is missing its heartbeats.
    pub(crate) late: bool,
    /// The minion runs on this machine.
    pub(crate) near: bool,
    /// The minion is much farther than the nearest one.
    pub(crate) far: bool,
    /// A hash of minion and block. It spreads blocks stably over equal minions, so their caches
    /// stay warm. A local minion has one value for all blocks.
    pub(crate) share: u64,
}

impl Standing {
    /// Latency differences between healthy minions are mostly noise, so they have no part in the rank.
    fn rank(&self) -> [bool; 5] {
        let (is_suspect, is_demoted) = (self.state == State::Suspect, self.state != State::Healthy);
        [is_suspect, self.late, is_demoted, !self.near, self.far]
    }
}

/// Sorts best first: by responsiveness, slowness, locality, then hash.
pub(crate) fn order(standings: &mut [Standing]) {
    standings.sort_by_key(|s| (s.rank(), Reverse(s.share), s.minion));
}

/// Lets the best of the sorted replicas take turns along a block, so that a stream uses all their disks.
/// Each offset has one replica, so the minions' caches hold no byte twice.
pub(crate) fn take_turns(standings: &mut [Standing], offset: u32) {
    let best = standings.partition_point(|one| one.rank() == standings[0].rank());
    let turn = (offset / TURN_BYTES) as usize % best.max(1);
    standings[..best].rotate_left(turn);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn of(minion: u32, state: State) -> Standing {
        Standing {
            minion: MinionId(minion),
            state,
            late: false,
            near: false,
            far: false,
            share: u64::from(minion),
        }
    }

    fn minions(standings: &[Standing]) -> Vec<u32> {
        standings.iter().map(|s| s.minion.0).collect()
    }

    #[test]
    fn a_slow_minion_is_asked_last_also_when_it_is_near() {
        let mut all = [
            of(1, State::Slow),
            of(2, State::Healthy),
            of(3, State::Healthy),
        ];
        all[0].near = true;
        order(&mut all);
        assert_eq!(minions(&all), [3, 2, 1]);
        all[2].state = State::Healthy;
        order(&mut all);
        assert_eq!(minions(&all), [1, 3, 2]);
    }

    #[test]
    fn only_the_best_replicas_take_turns() {
        let firsts = |third| {
            [0, TURN_BYTES - 1, TURN_BYTES, 2 * TURN_BYTES].map(|offset| {
                let mut all = [of(3, State::Healthy), of(2, State::Healthy), third];
                order(&mut all);
                take_turns(&mut all, offset);
                all[0].minion.0
            })
        };
        let healthy = of(1, State::Healthy);
        assert_eq!(firsts(healthy), [3, 3, 2, 1]);
        assert_eq!(firsts(of(1, State::Slow)), [3, 3, 2, 3]);
        assert_eq!(
            firsts(Standing {
                far: true,
                ..healthy
            }),
            [3, 3, 2, 3]
        );
        assert_eq!(
            firsts(Standing {
                near: true,
                ..healthy
            }),
            [1; 4]
        );
    }

    fn standing() -> impl Strategy<Value = Standing> {
        let states = vec![State::Healthy, State::Slow, State::Ejected, State::Suspect];
        let inputs = (prop::sample::select(states), any::<[bool; 3]>(), 0u64..4);
        inputs.prop_map(|(state, [late, near, far], share)| Standing {
            minion: MinionId(0),
            state,
            late,
            near,
            far,
            share,
        })
    }

    /// The oracle: whether `one` must precede `other`; `None` for a tie.
    fn before(one: &Standing, other: &Standing) -> Option<bool> {
        let bad = |s: &Standing| {
            [
                s.state == State::Suspect,
                s.late,
                s.state > State::Healthy,
                !s.near,
                s.far,
            ]
        };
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
            order(&mut all);
            for (index, one) in all.iter().enumerate() {
                for other in &all[index + 1..] {
                    prop_assert_ne!(before(one, other), Some(false));
                }
            }
        }
    }
}
