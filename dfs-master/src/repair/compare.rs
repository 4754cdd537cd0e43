//! Reconciles a replica in a minion's report with the block's row, and decides on an action.

use dfs_meta::{
    command::ReplicaNews,
    reader::{BlockRow, BlockState, ReplicaHealth},
};
use dfs_proto::{block::ReplicaState, id::MinionId, minion::Task};

/// The action to take for a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Remedy {
    /// The replica is correct, or its state is not final yet.
    Nothing,
    /// Preserve the replica, regardless of the row.
    Spare,
    /// Record this update in the row.
    Record(ReplicaNews),
    /// Send this order to the minion.
    Order(Task),
    /// Resend the latest punch order, because the replica has missed some.
    Punch,
    /// Have the writer seal the block soon, which determines the valid replicas.
    End,
}

/// Returns the action for a replica that a minion reports.
pub(super) fn remedy(minion: MinionId, held: &ReplicaState, row: Option<&BlockRow>) -> Remedy {
    let Some(row) = row else {
        // A row is created before its replicas and removed after them, so this is an orphan.
        return Remedy::Order(Task::Drop {
            placement: u32::MAX,
        });
    };
    let Some((_, health)) = row.replicas.iter().find(|(of, _)| *of == minion) else {
        return match row.state {
            // The replica was removed from the row, or its minion died before reporting the copy.
            // The other replicas may have died since, so it is verified and counts if intact. Any
            // surplus is dropped later.
            BlockState::Sealed(length) | BlockState::Coded(length, _)
                if held.sealed && held.length == length && !held.damaged =>
            {
                verify_first(row, length)
            }
            // Only the upkeep of a stripe knows when the remains of a copy can go.
            BlockState::Coded(..) => Remedy::Record(ReplicaNews::Worthless),
            // The block was sealed and moved here in a lost part of the log. The locations in the
            // row may be stale.
            BlockState::Open if held.sealed => Remedy::Spare,
            _ => Remedy::Order(Task::Drop {
                placement: row.placement,
            }),
        };
    };
    match row.state {
        BlockState::Collecting => Remedy::Order(Task::Drop {
            placement: row.placement,
        }),
        // The replica lost synced bytes, or the report predates the last sync.
        BlockState::Open if held.length < row.synced => Remedy::End,
        // The minion's disk is back, and no other replica has the data.
        BlockState::Open if row.counting().count() == 0 => Remedy::Order(Task::Measure),
        BlockState::Open => Remedy::Nothing,
        BlockState::Sealed(length) | BlockState::Coded(length, _) if held.length < length => {
            match health {
                ReplicaHealth::Whole => Remedy::Record(ReplicaNews::Worthless),
                // This replica is needed if no other one reaches the sealed length.
                _ if !row.is_kept_beside(minion) => Remedy::Order(Task::Seal { length }),
                ReplicaHealth::Writing => Remedy::Record(ReplicaNews::Worthless),
                // The replica is a valid prefix. It serves as a source until there are enough copies,
                // and is removed then.
                ReplicaHealth::Lost => Remedy::Nothing,
            }
        }
        BlockState::Sealed(length) | BlockState::Coded(length, _) if !held.sealed => {
            Remedy::Order(Task::Seal { length })
        }
        BlockState::Sealed(length) | BlockState::Coded(length, _) if held.length > length => {
            match health {
                // The block was sealed shorter without this replica, whose own seal is final.
                ReplicaHealth::Lost => Remedy::Nothing,
                _ => Remedy::Record(ReplicaNews::Worthless),
            }
        }
        BlockState::Sealed(length) | BlockState::Coded(length, _) => match health {
            // A damaged replica is not punched, because its intact pieces may still be needed.
            ReplicaHealth::Whole if held.punched < row.punched && !held.damaged => Remedy::Punch,
            ReplicaHealth::Whole => Remedy::Nothing,
            ReplicaHealth::Writing => Remedy::Record(ReplicaNews::Sealed { length }),
            ReplicaHealth::Lost if held.damaged => Remedy::Nothing,
            // The replica is back, perhaps from a failed disk. It must be verified before it
            // counts.
            ReplicaHealth::Lost => verify_first(row, length),
        },
    }
}

/// Orders the minion to verify its replica, which counts again if intact.
fn verify_first(row: &BlockRow, length: u32) -> Remedy {
    Remedy::Order(Task::Copy {
        session: row.session,
        length,
        urgent: true,
        sources: Vec::new(),
    })
}

/// Returns the action for a replica that is missing from a minion's report.
///
/// A replica that the minion had confirmed as whole is lost. Otherwise the minion is asked again,
/// because the report may predate the block.
pub fn missing(minion: MinionId, row: &BlockRow) -> Remedy {
    let health = row
        .replicas
        .iter()
        .find(|(of, _)| *of == minion)
        .map(|(_, health)| *health);
    match (row.state, health) {
        (_, None | Some(ReplicaHealth::Lost)) => Remedy::Nothing,
        (BlockState::Open, _) if row.synced > 0 => Remedy::End,
        (BlockState::Open, _) => Remedy::Nothing,
        (BlockState::Collecting, _) => Remedy::Record(ReplicaNews::Dropped {
            placement: row.placement,
        }),
        (BlockState::Sealed(_) | BlockState::Coded(..), Some(ReplicaHealth::Whole)) => {
            Remedy::Record(ReplicaNews::Lost)
        }
        (
            BlockState::Sealed(length) | BlockState::Coded(length, _),
            Some(ReplicaHealth::Writing),
        ) => Remedy::Order(Task::Seal { length }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_meta::reader::Wants;
    use dfs_proto::id::{BlockId, SessionId};

    const US: MinionId = MinionId(1);

    fn row(state: BlockState, health: ReplicaHealth) -> BlockRow {
        let replicas = vec![(US, health)];
        BlockRow {
            session: SessionId(1),
            replicas,
            placement: 3,
            state,
            synced: 0,
            punched: 0,
            wants: Wants::of(None),
            outgrown: false,
        }
    }

    fn held(length: u32, sealed: bool) -> ReplicaState {
        ReplicaState {
            block: BlockId(1),
            length,
            synced: length,
            sealed,
            damaged: false,
            punched: 0,
        }
    }

    #[test]
    fn reported_replicas_are_reconciled_with_their_rows() {
        use ReplicaHealth::{Lost, Whole, Writing};
        let sealed = |health| row(BlockState::Sealed(100), health);
        let kept_beside = |health| {
            let mut row = sealed(health);
            row.replicas.push((MinionId(9), Whole));
            row
        };
        let drop = |placement| Remedy::Order(Task::Drop { placement });
        let seal = Remedy::Order(Task::Seal { length: 100 });
        let recorded = Remedy::Record(ReplicaNews::Sealed { length: 100 });
        let verified = Remedy::Order(Task::Copy {
            session: SessionId(1),
            length: 100,
            urgent: true,
            sources: Vec::new(),
        });
        let cases = [
            (held(5, false), None, drop(u32::MAX)),
            (
                held(5, false),
                Some(row(BlockState::Open, Writing)),
                Remedy::Nothing,
            ),
            (
                held(5, true),
                Some(row(BlockState::Collecting, Whole)),
                drop(3),
            ),
            (held(100, true), Some(sealed(Whole)), Remedy::Nothing),
            (held(100, true), Some(sealed(Writing)), recorded),
            (held(100, true), Some(sealed(Lost)), verified.clone()),
            (held(120, false), Some(sealed(Writing)), seal.clone()),
            (
                held(90, false),
                Some(kept_beside(Writing)),
                Remedy::Record(ReplicaNews::Worthless),
            ),
            (held(90, false), Some(kept_beside(Lost)), Remedy::Nothing),
            // The short replica may be the best one left.
            (held(90, false), Some(sealed(Writing)), seal.clone()),
            (held(90, false), Some(sealed(Lost)), seal),
            (
                held(90, false),
                Some(sealed(Whole)),
                Remedy::Record(ReplicaNews::Worthless),
            ),
        ];
        for (held, row, expected) in cases {
            assert_eq!(
                remedy(US, &held, row.as_ref()),
                expected,
                "{held:?} {row:?}"
            );
        }
        let stranger = |held: &ReplicaState, row| remedy(MinionId(2), held, Some(&row));
        assert_eq!(stranger(&held(5, true), sealed(Whole)), drop(3));
        assert_eq!(stranger(&held(100, true), sealed(Whole)), verified);
        assert_eq!(stranger(&held(100, false), sealed(Whole)), drop(3));
        let goes = row(BlockState::Collecting, Whole);
        assert_eq!(stranger(&held(100, true), goes), drop(3));
        let damaged = ReplicaState {
            damaged: true,
            ..held(100, true)
        };
        assert_eq!(stranger(&damaged, sealed(Whole)), drop(3));
    }

    #[test]
    fn replicas_that_contradict_the_log_cause_no_loss_or_endless_orders() {
        use ReplicaHealth::{Lost, Writing};
        let of = |minion, held, row| remedy(minion, &held, Some(&row));
        let sealed = |health| row(BlockState::Sealed(100), health);
        let worthless = Remedy::Record(ReplicaNews::Worthless);
        assert_eq!(of(US, held(120, true), sealed(Writing)), worthless);
        assert_eq!(of(US, held(120, true), sealed(Lost)), Remedy::Nothing);
        let open = |health| row(BlockState::Open, health);
        let measured = Remedy::Order(Task::Measure);
        assert_eq!(of(US, held(5, false), open(Lost)), measured);
        let stranger = MinionId(2);
        let dropped = Remedy::Order(Task::Drop { placement: 3 });
        assert_eq!(of(stranger, held(5, false), open(Writing)), dropped);
        assert_eq!(of(stranger, held(5, true), open(Writing)), Remedy::Spare);
    }

    #[test]
    fn a_block_is_sealed_when_an_open_replica_loses_synced_bytes() {
        for (synced, expected) in [(5, Remedy::Nothing), (6, Remedy::End)] {
            let row = BlockRow {
                synced,
                ..row(BlockState::Open, ReplicaHealth::Writing)
            };
            assert_eq!(remedy(US, &held(5, false), Some(&row)), expected);
            assert_eq!(missing(US, &row), Remedy::End);
        }
    }

    #[test]
    fn a_replica_that_missed_punch_orders_gets_the_latest() {
        let row = BlockRow {
            punched: 2,
            ..row(BlockState::Sealed(100), ReplicaHealth::Whole)
        };
        let cases = [
            (0, false, Remedy::Punch),
            (1, false, Remedy::Punch),
            (1, true, Remedy::Nothing),
            (2, false, Remedy::Nothing),
        ];
        for (punched, damaged, expected) in cases {
            let held = ReplicaState {
                punched,
                damaged,
                ..held(100, true)
            };
            assert_eq!(remedy(US, &held, Some(&row)), expected, "{held:?}");
        }
    }

    #[test]
    fn an_unreported_replica_is_queried_or_marked_lost() {
        use ReplicaHealth::{Lost, Whole, Writing};
        let sealed = |health| row(BlockState::Sealed(100), health);
        let seal = Remedy::Order(Task::Seal { length: 100 });
        assert_eq!(missing(US, &sealed(Writing)), seal);
        let lost = Remedy::Record(ReplicaNews::Lost);
        assert_eq!(missing(US, &sealed(Whole)), lost);
        assert_eq!(missing(US, &sealed(Lost)), Remedy::Nothing);
        assert_eq!(
            missing(US, &row(BlockState::Open, Writing)),
            Remedy::Nothing
        );
        let dropped = Remedy::Record(ReplicaNews::Dropped { placement: 3 });
        assert_eq!(missing(US, &row(BlockState::Collecting, Whole)), dropped);
    }
}
