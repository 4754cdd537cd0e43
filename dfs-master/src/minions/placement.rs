//! Replica placement: chooses the minions for a new block.

use dfs_proto::{block::Copies, checksum::mix, error::FsError, id::MinionId, minion::Liveness};

/// A minion that might get a replica.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The minion.
    pub minion: MinionId,
    /// The minion's host.
    pub host: String,
    /// The minion's rack, or empty if it has none.
    pub rack: String,
    /// The largest free space on any one of its disks, in bytes.
    pub free: u64,
    /// The free space on all its disks.
    pub weight: u64,
    /// The minion's liveness.
    pub liveness: Liveness,
}

/// Resolves the copy settings for a cluster of `minions`. The defaults are 3 wanted and 2 required.
/// Wanted copies are capped by the minion count, and required copies by the wanted ones.
pub fn copies(setting: Option<u32>, least: Option<u32>, minions: usize) -> Copies {
    // These are the settings of two servers. With a third, a write finds two although one is down.
    let has_outgrown_pair = (setting, least) == (Some(2), Some(1)) && minions > 2;
    let asked = Copies {
        wanted: setting.unwrap_or(3),
        least: least.filter(|_| !has_outgrown_pair).unwrap_or(2),
    };
    asked.on(minions)
}

/// A writer's placement request.
#[derive(Clone, Debug)]
pub struct Wish<'a> {
    /// Wanted and required copies.
    pub copies: Copies,
    /// Minions to use only if too few others are available.
    pub avoid: &'a [MinionId],
    /// The preferred head of the chain.
    pub near: Option<MinionId>,
    /// Bytes that a minion must have free.
    pub room: u64,
    /// A seed that differs for each block, so that blocks spread.
    pub turn: u64,
}

/// Returns the minions for a block, in chain order.
///
/// Placement prefers distinct hosts, then distinct racks, and is weighted by free space. It fails
/// with `TooFewMinions` or `NoSpace` if the required copies cannot be placed.
pub fn choose(candidates: &[Candidate], wish: &Wish<'_>) -> Result<Vec<MinionId>, FsError> {
    let alive = || candidates.iter().filter(|c| c.liveness == Liveness::Alive);
    let usable: Vec<&Candidate> = alive().filter(|c| c.free >= wish.room).collect();
    let mut chosen = pick(&usable, wish, &[], |c| !wish.avoid.contains(&c.minion));
    let least = usize::try_from(wish.copies.least).unwrap_or(usize::MAX);
    if chosen.len() < least {
        chosen = pick(&usable, wish, &chosen, |_| true);
        chosen.truncate(least);
    }
    if chosen.len() >= least {
        return Ok(chosen.iter().map(|c| c.minion).collect());
    }
    let have = u32::try_from(chosen.len()).unwrap_or(u32::MAX);
    let full = alive().count() - usable.len();
    // If unreachable minions have free space, the writer waits for them instead of failing.
    let roomy = candidates.iter().filter(|c| c.free >= wish.room).count();
    if alive().count() >= least && roomy < least {
        return Err(FsError::NoSpace(format!(
            "{full} of {} minions are full, and {least} are needed for a new block",
            alive().count()
        )));
    }
    Err(FsError::TooFewMinions {
        have,
        need: wish.copies.least,
    })
}

fn pick<'a>(
    usable: &[&'a Candidate],
    wish: &Wish<'_>,
    already: &[&'a Candidate],
    allowed: impl Fn(&Candidate) -> bool,
) -> Vec<&'a Candidate> {
    let mut chosen = already.to_vec();
    let wanted = usize::try_from(wish.copies.wanted).unwrap_or(usize::MAX);
    while chosen.len() < wanted {
        let open = usable
            .iter()
            .filter(|c| allowed(c) && !chosen.iter().any(|o| o.minion == c.minion));
        let best = open.max_by(|a, b| {
            let rank = |c: &Candidate| {
                let near = chosen.is_empty() && wish.near == Some(c.minion);
                let new_host = !chosen.iter().any(|other| other.host == c.host);
                let new_rack = !chosen.iter().any(|other| other.rack == c.rack);
                (near, new_host, new_rack)
            };
            let by_rank = rank(a).cmp(&rank(b));
            by_rank.then_with(|| weight(a, wish.turn).total_cmp(&weight(b, wish.turn)))
        });
        match best {
            Some(best) => chosen.push(best),
            None => break,
        }
    }
    chosen
}

/// Weighted rendezvous hashing: each minion wins in proportion to its free space. This is the
/// logarithm of u^(1/w) (Efraimidis and Spirakis 2006, A-Res).
#[expect(
    clippy::cast_precision_loss,
    reason = "a weight needs no more than 53 bits"
)]
fn weight(candidate: &Candidate, turn: u64) -> f64 {
    let mixed = mix(turn ^ mix(u64::from(candidate.minion.0)));
    let uniform = ((mixed >> 11) as f64 + 0.5) / (1u64 << 53) as f64;
    uniform.ln() / (candidate.weight.max(1) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn candidate(minion: u32, host: u32, rack: u32, free: u64, liveness: Liveness) -> Candidate {
        let (host, rack) = (format!("h{host}"), format!("r{rack}"));
        Candidate {
            minion: MinionId(minion),
            host,
            rack,
            free,
            weight: free,
            liveness,
        }
    }

    fn wish(wanted: u32, least: u32, avoid: &[MinionId], turn: u64) -> Wish<'_> {
        Wish {
            copies: Copies { wanted, least },
            avoid,
            near: None,
            room: 10,
            turn,
        }
    }

    fn candidates() -> impl Strategy<Value = Vec<Candidate>> {
        let one = (0u32..5, 0u32..3, 0u64..30, 0u8..4).prop_map(|(host, rack, free, state)| {
            let liveness = match state {
                0 => Liveness::Suspect,
                1 => Liveness::Dead,
                _ => Liveness::Alive,
            };
            candidate(0, host, rack, free, liveness)
        });
        prop::collection::vec(one, 0..9).prop_map(|mut all| {
            for (number, one) in (1..).zip(&mut all) {
                one.minion = MinionId(number);
            }
            all
        })
    }

    proptest! {
        #[test]
        fn placements_keep_the_rules(
            all in candidates(),
            wanted in 1u32..5,
            least in 1u32..4,
            avoid in prop::collection::vec((1u32..9).prop_map(MinionId), 0..4),
            near in (1u32..9).prop_map(MinionId),
            turn: u64,
        ) {
            let least = least.min(wanted);
            let wish = Wish { near: Some(near), ..wish(wanted, least, &avoid, turn) };
            let usable: Vec<&Candidate> = all.iter()
                .filter(|c| c.liveness == Liveness::Alive && c.free >= 10).collect();
            let good: Vec<_> = usable.iter().filter(|c| !avoid.contains(&c.minion)).collect();
            match choose(&all, &wish) {
                Err(_) => prop_assert!(usable.len() < least as usize),
                Ok(chosen) => {
                    let unique: BTreeSet<_> = chosen.iter().collect();
                    prop_assert_eq!(unique.len(), chosen.len());
                    let expected = if good.len() >= least as usize {
                        good.len().min(wanted as usize)
                    } else {
                        least as usize
                    };
                    prop_assert_eq!(chosen.len(), expected);
                    let of = |m: &MinionId| usable.iter().find(|c| c.minion == *m).expect("usable");
                    // Avoided minions are used only when the others do not suffice.
                    let avoided = chosen.iter().filter(|m| avoid.contains(m)).count();
                    prop_assert_eq!(avoided, (least as usize).saturating_sub(good.len()));
                    // The replicas cover as many hosts as possible.
                    if avoided == 0 {
                        let hosts: BTreeSet<_> = good.iter().map(|c| &c.host).collect();
                        let used: BTreeSet<_> = chosen.iter().map(|m| &of(m).host).collect();
                        prop_assert_eq!(used.len(), hosts.len().min(chosen.len()));
                    }
                    if good.iter().any(|c| c.minion == near) {
                        prop_assert_eq!(chosen[0], near);
                    }
                }
            }
        }
    }

    #[test]
    fn blocks_spread_by_free_space() {
        let all = [
            candidate(1, 1, 0, 1000, Liveness::Alive),
            candidate(2, 2, 0, 1000, Liveness::Alive),
            // Two disks.
            Candidate {
                weight: 2000,
                ..candidate(3, 3, 0, 1000, Liveness::Alive)
            },
        ];
        let mut counts = [0u32; 4];
        for turn in 0..4000 {
            let chosen = choose(&all, &wish(1, 1, &[], turn)).expect("enough");
            counts[chosen[0].0 as usize] += 1;
        }
        assert!(
            (900..1100).contains(&counts[1]) && (900..1100).contains(&counts[2]),
            "{counts:?}"
        );
        assert!((1850..2150).contains(&counts[3]), "{counts:?}");
    }

    #[test]
    fn errors_distinguish_full_from_dead_minions() {
        let full = [
            candidate(1, 1, 0, 5, Liveness::Alive),
            candidate(2, 2, 0, 50, Liveness::Alive),
        ];
        assert!(matches!(
            choose(&full, &wish(2, 2, &[], 0)),
            Err(FsError::NoSpace(_))
        ));
        let dead = [
            candidate(1, 1, 0, 50, Liveness::Dead),
            candidate(2, 2, 0, 50, Liveness::Alive),
        ];
        let few = FsError::TooFewMinions { have: 1, need: 2 };
        assert_eq!(choose(&dead, &wish(2, 2, &[], 0)), Err(few));
    }

    #[test]
    fn copies_are_capped_by_the_minion_count() {
        let of = |setting, least, minions| {
            let possible = copies(setting, least, minions);
            (possible.wanted, possible.least)
        };
        assert_eq!(of(None, None, 0), (1, 1));
        assert_eq!(of(None, None, 2), (2, 2));
        assert_eq!(of(None, None, 9), (3, 2));
        assert_eq!(of(Some(1), None, 9), (1, 1));
        assert_eq!(of(Some(4), Some(3), 9), (4, 3));
        assert_eq!(of(Some(3), Some(3), 2), (2, 2));
    }

    #[test]
    fn a_pair_accepts_one_copy_only_until_a_third_minion_joins() {
        let least = |minions| copies(Some(2), Some(1), minions).least;
        assert_eq!([2, 3, 9].map(least), [1, 2, 2]);
        assert_eq!(copies(None, Some(1), 3).least, 1);
    }
}
