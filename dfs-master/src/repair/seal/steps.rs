//! Drives blocks to a sealed state on all replicas, once no silent minion may hold a longer one.
//!
//! If a block's writer is gone, the master measures the replicas and derives the sealed length from
//! them.

use crate::repair::state::Repair;
use dfs_meta::{
    command::Measured,
    reader::{BlockRow, BlockState, ReplicaHealth},
};
use dfs_proto::{
    error::FsError,
    id::{BlockId, MinionId},
    minion::{Liveness, Task},
};
use std::{collections::BTreeMap, time::Duration};

/// The next step towards a settled block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Settling {
    /// Send this order to these minions.
    Order(Vec<MinionId>, Task),
    /// Seal the block based on these measurements.
    Seal {
        /// The lengths of the replicas that replied.
        measured: Vec<Measured>,
        /// Whether no further replies are expected.
        waited: bool,
    },
    /// Nothing can be done now.
    Wait,
}

/// Returns the next step for a block, given its measured `lengths` and the minions' liveness.
pub(crate) fn next(
    row: &BlockRow,
    writer_gone: bool,
    lengths: &BTreeMap<MinionId, Option<u32>>,
    liveness: impl Fn(MinionId) -> Liveness,
) -> Settling {
    let kept = || {
        row.replicas
            .iter()
            .filter(|(_, health)| *health != ReplicaHealth::Lost)
    };
    match row.state {
        BlockState::Collecting => Settling::Wait,
        BlockState::Open if !writer_gone => Settling::Wait,
        BlockState::Sealed(length) | BlockState::Coded(length, _) => {
            let is_kept = row.is_kept();
            // Until a replica confirms the seal, those that failed are measured and not retried.
            let unsealed = || {
                kept()
                    .filter(|(_, health)| *health == ReplicaHealth::Writing)
                    .map(|(of, _)| *of)
                    .filter(|of| is_kept || !lengths.contains_key(of))
            };
            let ask = unsealed().filter(|of| liveness(*of) == Liveness::Alive);
            let ask: Vec<MinionId> = ask.collect();
            if !ask.is_empty() {
                return Settling::Order(ask, Task::Seal { length });
            }
            match is_kept || unsealed().any(|of| liveness(of) != Liveness::Dead) {
                true => Settling::Wait,
                false => seal(row, lengths),
            }
        }
        BlockState::Open => {
            let silent = || {
                kept()
                    .map(|(of, _)| *of)
                    .filter(|of| !lengths.contains_key(of))
            };
            let ask: Vec<MinionId> = silent()
                .filter(|of| liveness(*of) == Liveness::Alive)
                .collect();
            if !ask.is_empty() {
                return Settling::Order(ask, Task::Measure);
            }
            if silent().any(|of| liveness(of) != Liveness::Dead) {
                return Settling::Wait;
            }
            seal(row, lengths)
        }
    }
}

/// Seals the block from the measurements. If no replica has all synced bytes, waits for minions to
/// return.
fn seal(row: &BlockRow, lengths: &BTreeMap<MinionId, Option<u32>>) -> Settling {
    // A power cut can remove a never-synced block file from every minion.
    let has = |(of, _): &(MinionId, ReplicaHealth)| {
        lengths.get(of).map(|length| Measured {
            minion: *of,
            length: length.unwrap_or(0),
        })
    };
    let measured: Vec<Measured> = row.replicas.iter().filter_map(has).collect();
    match measured.iter().any(|one| one.length >= row.synced) {
        false => Settling::Wait,
        true => Settling::Seal {
            measured,
            waited: true,
        },
    }
}

/// Maximum wait for such a minion. The extra bytes were never synced, and do not justify leaving
/// the block under-replicated forever.
const AWAITED: Duration = Duration::from_secs(3600);

/// Whether files reference bytes beyond the measured lengths, and a silent minion may hold them.
/// The block is not truncated while that minion is registered and may return.
pub(super) fn may_be_longer(
    repair: &Repair,
    block: BlockId,
    measured: &[Measured],
) -> Result<bool, FsError> {
    let longest = measured.iter().map(|one| one.length).max();
    if longest.unwrap_or(0) >= repair.reader.named_end(block)? {
        return Ok(false);
    }
    let (row, now) = (repair.reader.block(block)?, repair.now());
    let roster = repair.minions.roster.lock();
    let answered = |minion| measured.iter().any(|one| one.minion == minion);
    let mut counting = row.iter().flat_map(BlockRow::counting);
    let is_awaited = counting.any(|(minion, _)| {
        let member = roster.get(*minion).filter(|_| !answered(*minion));
        member.is_some_and(|member| now < member.heard + AWAITED)
    });
    // The tables may come from a backup, so other minions may hold replicas made since.
    let mut others = roster.iter();
    let may_report = others.any(|(_, one)| one.report_wanted && one.liveness != Liveness::Dead);
    Ok(is_awaited || may_report || repair.replicas.is_spared(block))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_meta::reader::Wants;
    use dfs_proto::id::SessionId;

    const A: MinionId = MinionId(1);
    const B: MinionId = MinionId(2);

    fn row(state: BlockState) -> BlockRow {
        let replicas = vec![(A, ReplicaHealth::Writing), (B, ReplicaHealth::Writing)];
        BlockRow {
            session: SessionId(1),
            replicas,
            placement: 1,
            state,
            synced: 0,
            punched: 0,
            wants: Wants::of(None),
            outgrown: false,
        }
    }

    #[test]
    fn a_block_without_a_writer_is_measured_on_live_minions() {
        let open = row(BlockState::Open);
        let mut lengths = BTreeMap::new();
        let all_alive = |_| Liveness::Alive;
        assert_eq!(next(&open, false, &lengths, all_alive), Settling::Wait);
        let both = Settling::Order(vec![A, B], Task::Measure);
        assert_eq!(next(&open, true, &lengths, all_alive), both);

        lengths.insert(A, Some(10));
        let late = |of| {
            if of == B {
                Liveness::Suspect
            } else {
                Liveness::Alive
            }
        };
        assert_eq!(next(&open, true, &lengths, late), Settling::Wait);
        let dead = |of| {
            if of == B {
                Liveness::Dead
            } else {
                Liveness::Alive
            }
        };
        let measured = vec![Measured {
            minion: A,
            length: 10,
        }];
        let seal = Settling::Seal {
            measured: measured.clone(),
            waited: true,
        };
        assert_eq!(next(&open, true, &lengths, dead), seal);

        lengths.insert(B, None);
        let nothing = Measured {
            minion: B,
            length: 0,
        };
        let measured = [measured, vec![nothing]].concat();
        assert_eq!(
            next(&open, true, &lengths, all_alive),
            Settling::Seal {
                measured,
                waited: true
            }
        );
    }

    #[test]
    fn a_seal_that_no_replica_reaches_is_shortened() {
        let mut sealed = row(BlockState::Sealed(7));
        let alive = |_| Liveness::Alive;
        let mut lengths = BTreeMap::from([(A, Some(5))]);
        let rest = Settling::Order(vec![B], Task::Seal { length: 7 });
        assert_eq!(next(&sealed, false, &lengths, alive), rest);
        lengths.insert(B, Some(3));
        let measured = [(A, 5), (B, 3)].map(|(minion, length)| Measured { minion, length });
        let shorter = Settling::Seal {
            measured: measured.to_vec(),
            waited: true,
        };
        assert_eq!(next(&sealed, false, &lengths, alive), shorter);
        // The seal never drops below the synced length, and stays once a replica has confirmed it.
        sealed.synced = 6;
        assert_eq!(next(&sealed, false, &lengths, alive), Settling::Wait);
        sealed.replicas[0].1 = ReplicaHealth::Whole;
        assert_eq!(next(&sealed, false, &lengths, alive), rest);
    }

    #[test]
    fn a_sealed_block_is_sealed_on_its_replicas() {
        let sealed = row(BlockState::Sealed(7));
        let dead = |of| {
            if of == B {
                Liveness::Dead
            } else {
                Liveness::Alive
            }
        };
        let order = Settling::Order(vec![A], Task::Seal { length: 7 });
        assert_eq!(next(&sealed, false, &BTreeMap::new(), dead), order);
    }
}
