//! Admin requests that drain and remove minions.

use super::{last_copies, state::Repair, survey::Survey};
use crate::minions::{self, Roster};
use dfs_meta::command::Act;
use dfs_proto::{error::FsError, id::MinionId, minion::Liveness};

/// Starts or stops draining a minion.
pub(crate) async fn drain(repair: &Repair, minion: MinionId, drains: bool) -> Result<(), FsError> {
    if drains {
        may_drain(
            &repair.minions.roster.lock(),
            minion,
            (repair.host.settings.copies, repair.host.settings.copies_min),
        )?;
    }
    repair.act(Act::DrainMinion { minion, drains }).await?;
    repair.minions.roster.lock().drain(minion, drains);
    // The previous survey may have missed a block just placed on this minion.
    *repair.replicas.survey.lock() = Survey::default();
    tracing::info!(%minion, drains, "minion drain state changed");
    Ok(())
}

fn may_drain(
    roster: &Roster,
    minion: MinionId,
    (copies, least): (Option<u32>, Option<u32>),
) -> Result<(), FsError> {
    if roster.get(minion).is_none() {
        return Err(FsError::UnknownMinion(minion));
    }
    if roster.drains(minion) {
        return Ok(());
    }
    let left = roster.staying() - 1;
    let least = minions::copies(copies, least, roster.staying()).least;
    match left >= usize::try_from(least).unwrap_or(usize::MAX) {
        true => Ok(()),
        false => Err(FsError::Invalid(format!(
            "{left} of {} minions would be left, and a new block needs {least}: add a minion first, \
             or lower --copies-min of the master",
            roster.staying()
        ))),
    }
}

/// Removes a minion from the cluster.
pub(crate) async fn remove(repair: &Repair, minion: MinionId, lose: bool) -> Result<(), FsError> {
    may_remove(
        &repair.minions.roster.lock(),
        &repair.replicas.survey.lock(),
        minion,
        lose,
    )?;
    if !lose {
        last_copies::refuse_loss(repair, &[minion]).await?;
    }
    forget(repair, minion).await?;
    if lose {
        // The last round may have ended while the minion still counted.
        repair.replicas.survey.lock().outdate();
    }
    Ok(())
}

/// Removes a minion unconditionally; its replicas no longer count.
pub(crate) async fn forget(repair: &Repair, minion: MinionId) -> Result<(), FsError> {
    repair.act(Act::RemoveMinion { minion }).await?;
    repair.minions.roster.lock().remove(minion);
    repair.minions.trust.owners.remove_minion(minion);
    repair
        .replicas
        .damaged
        .lock()
        .retain(|(_, of)| *of != minion);
    repair.replicas.survey.lock().restart();
    repair.minions.broadcast_roster();
    tracing::info!(%minion, "minion was removed");
    Ok(())
}

fn may_remove(
    roster: &Roster,
    survey: &Survey,
    minion: MinionId,
    lose: bool,
) -> Result<(), FsError> {
    let Some(member) = roster.get(minion) else {
        return Err(FsError::UnknownMinion(minion));
    };
    let refuse = |why: &str| Err(FsError::Invalid(why.to_owned()));
    let Some(tally) = survey.last() else {
        return refuse("the master is still counting replicas: try again soon");
    };
    let replicas = tally.replicas.get(&minion).copied().unwrap_or(0);
    let drained = member.drains && replicas == 0;
    match member.liveness {
        Liveness::Alive if drained => refuse(
            "the minion is drained but was running seconds ago: stop it first, and try again \
             after a few seconds",
        ),
        Liveness::Alive => refuse(&format!(
            "the minion is running and has {replicas} replicas: `dfs minion drain {minion}` first"
        )),
        _ if drained || lose => Ok(()),
        Liveness::Suspect => {
            refuse("the minion is not known to be dead yet: wait, or start it and drain it")
        }
        Liveness::Dead => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{minions::LivenessTimeouts, repair::survey::Use};
    use dfs_meta::reader::{BlockRow, BlockState, ReplicaHealth, Wants};
    use dfs_proto::{
        id::{BlockId, SessionId},
        minion::Registration,
    };
    use std::time::Duration;

    const ONE: MinionId = MinionId(1);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn roster(minions: u32) -> Roster {
        let mut roster = Roster::default();
        for number in 1..=minions {
            let registration = Registration {
                filesystem: None,
                minion: None,
                addresses: Vec::new(),
                host: format!("h{number}"),
                rack: String::new(),
                build: String::new(),
                disks: Vec::new(),
            };
            roster.register(MinionId(number), registration, 1, at(0));
        }
        roster
    }

    /// Returns a finished survey of one block with replicas on these minions.
    fn survey(roster: &Roster, on: &[u32]) -> Survey {
        let replicas = on.iter().map(|n| (MinionId(*n), ReplicaHealth::Whole));
        let row = BlockRow {
            session: SessionId(1),
            replicas: replicas.collect(),
            placement: 1,
            state: BlockState::Sealed(1),
            synced: 1,
            punched: 0,
            wants: Wants::of(None),
            outgrown: false,
        };
        let mut survey = Survey::default();
        survey.page(
            &[dfs_meta::cold::Form {
                block: BlockId(1),
                row,
                stripe: None,
            }],
            (2, 3),
            |_, of| roster.is_alive(of),
            |_, _| Use::Present,
        );
        survey.page(
            &[],
            (2, 3),
            |_, of| roster.is_alive(of),
            |_, _| Use::Present,
        );
        survey
    }

    fn refusal(outcome: Result<(), FsError>) -> String {
        outcome.expect_err("refused").to_string()
    }

    #[test]
    fn a_drain_must_leave_enough_minions_for_new_blocks() {
        let mut roster = roster(3);
        assert_eq!(may_drain(&roster, ONE, (None, None)), Ok(()));
        roster.drain(ONE, true);
        assert_eq!(may_drain(&roster, ONE, (None, None)), Ok(()), "again");
        let said = refusal(may_drain(&roster, MinionId(2), (None, None)));
        assert!(said.contains("1 of 2 minions would be left"), "{said}");
        assert_eq!(may_drain(&roster, MinionId(2), (None, Some(1))), Ok(()));
        let unknown = may_drain(&roster, MinionId(7), (None, None));
        assert_eq!(unknown, Err(FsError::UnknownMinion(MinionId(7))));
    }

    #[test]
    fn only_a_drained_or_dead_minion_can_be_removed() {
        let mut roster = roster(3);
        let remove = |roster: &Roster, survey: &Survey, lose| may_remove(roster, survey, ONE, lose);
        let said = refusal(remove(&roster, &Survey::default(), true));
        assert!(said.contains("still counting"), "{said}");
        let full = survey(&roster, &[1, 2]);
        let said = refusal(remove(&roster, &full, true));
        assert!(said.contains("`dfs minion drain 1` first"), "{said}");
        roster.drain(ONE, true);
        let said = refusal(remove(&roster, &survey(&roster, &[2, 3]), false));
        assert!(said.contains("stop it"), "{said}");

        let patience = LivenessTimeouts::default();
        for minion in [2, 3] {
            roster.heartbeat(MinionId(minion), 1, Vec::new(), at(28));
        }
        roster.judge(&patience, at(29));
        let said = refusal(remove(&roster, &full, false));
        assert!(said.contains("not known to be dead"), "{said}");
        assert_eq!(remove(&roster, &survey(&roster, &[2, 3]), false), Ok(()));

        roster.judge(&patience, at(30));
        assert_eq!(remove(&roster, &survey(&roster, &[1, 2]), false), Ok(()));
    }
}
