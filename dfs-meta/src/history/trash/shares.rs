//! Divides the rate and the room of the trash, so that a build exhausts only its own share. Pure.
//!
//! Each origin has a share. Within it, a removal that differs from a flood in its command, directory or
//! name has a higher limit, and its claim is displaced later.

use crate::tables::rows::Claim;
use dfs_proto::time::Timestamp;
use std::{cmp::Reverse, collections::BTreeMap};

/// The most claims, and the most of one origin.
pub(super) const CLAIMS_MAX: usize = 384;
const OF_ORIGIN_MAX: usize = 96;
/// The period of the rates. No claim is displaced within it.
const PERIOD_SECONDS: u64 = 60;
/// An origin's claims in one period that may have at least 0, 1, 2 and 3 traits of a new one.
const RATES: [usize; 4] = [64, 48, 32, 16];
/// An origin's rate for claims that no file needs yet.
const RATE_MIN: usize = 8;
/// The rate of all origins. None takes more than it leaves, so some is left for a newcomer.
const RATE_OF_ALL: usize = 256;
/// The refusals that are recorded.
const REFUSED_MAX: usize = 64;

/// The number of traits that two claims share.
fn likeness(a: &Claim, b: &Claim) -> usize {
    let traits = [
        a.command == b.command,
        a.entry.0 == b.entry.0,
        a.entry.1 == b.entry.1,
    ];
    traits.into_iter().map(usize::from).sum()
}

/// Decides whether a `new` claim may be made, and displaces another if it needs the room.
pub(super) fn admit(claims: &mut Vec<Claim>, new: &Claim, now: Timestamp) -> bool {
    let is_recent = |one: &Claim| {
        one.charged
            .is_some_and(|at| at.abs_diff(now.seconds) < PERIOD_SECONDS)
    };
    let of = |origin| claims.iter().filter(move |one| one.origin == origin);
    let alike = |traits| {
        of(new.origin)
            .filter(|one| is_recent(one) && likeness(one, new) >= traits)
            .count()
    };
    let left = RATE_OF_ALL.saturating_sub(claims.iter().filter(|one| is_recent(one)).count());
    if alike(0) >= left
        || !new.is_needed && alike(0) >= RATE_MIN
        || (0..).zip(RATES).any(|(traits, rate)| alike(traits) >= rate)
    {
        return false;
    }
    let is_own_full = of(new.origin).count() >= OF_ORIGIN_MAX;
    if !is_own_full && claims.len() < CLAIMS_MAX {
        return true;
    }
    let mut counts = BTreeMap::new();
    for one in claims.iter().chain([new]) {
        *counts.entry(one.origin).or_insert(0_usize) += 1;
    }
    let may_yield = |one: &Claim| !is_recent(one) && counts[&one.origin] >= counts[&new.origin];
    let rank = |at: &usize| {
        let one = &claims[*at];
        let likeness: usize = of(one.origin).map(|other| likeness(one, other)).sum();
        (counts[&one.origin], !one.is_needed, likeness, Reverse(*at))
    };
    let displaced = (0..claims.len())
        .filter(|at| may_yield(&claims[*at]))
        .max_by_key(rank);
    displaced.map(|at| claims.remove(at)).is_some()
}

/// Records a refusal in place of its process's last one. A flood displaces its own records.
pub(super) fn note_refusal(refused: &mut Vec<Claim>, new: Claim) {
    refused.retain(|one| (one.command, one.began) != (new.command, new.began));
    refused.push(new);
    if refused.len() > REFUSED_MAX {
        let count = |at: &usize| {
            refused
                .iter()
                .filter(|one| one.origin == refused[*at].origin)
                .count()
        };
        let oldest = (0..REFUSED_MAX).rev().max_by_key(count);
        refused.remove(oldest.unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::id::InodeId;

    /// Tries a claim with an origin, a command, a directory and a name.
    fn claim(
        claims: &mut Vec<Claim>,
        seconds: u16,
        [origin, command, directory, name]: [u16; 4],
    ) -> Option<Claim> {
        let began = Timestamp {
            seconds: seconds.into(),
            nanos: 0,
        };
        let new = Claim {
            snapshot: 0,
            origin: (0, Some(origin)),
            command: command.into(),
            began,
            entry: (InodeId(directory.into()), name),
            charged: Some(began.seconds),
            is_needed: true,
        };
        admit(claims, &new, began).then(|| claims.push(new))?;
        Some(new)
    }

    #[test]
    fn three_builds_leave_a_person_the_whole_rate() {
        let claims = &mut Vec::new();
        (1..900).for_each(|n| _ = claim(claims, 0, [1 + n % 3, n, 0, n]));
        assert!((0..48).all(|n| claim(claims, 0, [0, n, 0, n]).is_some()));
    }

    #[test]
    fn a_flood_takes_neither_the_rate_nor_the_room_of_a_removal_that_differs() {
        let floods: [fn(u16) -> [u16; 4]; 5] = [
            |n| [1, n, n, n],
            |n| [1 + n % 12, n, 0, n],
            |n| [0, 1, 0, n],
            |n| [0, n, 1, n],
            |_| [0, 0, 0, 1],
        ];
        for flood in floods {
            let (mut claims, mut persons, mut admitted) = (Vec::new(), Vec::new(), 0);
            for n in 1..4800 {
                admitted += claim(&mut claims, n / 10, flood(n)).iter().count();
                if n % 1100 == 0 {
                    persons.push(claim(&mut claims, n / 10, [0; 4]).expect("has rate"));
                }
                assert!(claims.len() <= CLAIMS_MAX);
            }
            assert!(
                persons.iter().all(|one| claims.contains(one)),
                "{:?}",
                flood(9)
            );
            assert!((claims.len() + 1..8 * CLAIMS_MAX).contains(&admitted));
        }
    }
}
