//! Drains and removes minions. Every removal first finds the data that would leave the cluster with them.
//!
//! A lost or damaged replica counts as a copy, because its disk may return or its other pieces be intact.

use super::{state::Repair, survey::Survey};
use crate::{
    leader_base::paths,
    minions::{self, Member, Roster},
    paged,
};
use dfs_host::report::{last_copies_lines, printable};
use dfs_meta::{cold::Form, command::Act, reader::ReplicaHealth, snapshots::space::path_of};
use dfs_proto::{
    error::FsError,
    id::{BlockId, InodeId, MinionId},
    minion::Liveness,
    service::LastCopies,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep};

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
        refuse_loss(repair, &[minion]).await?;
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

/// Maximum files named.
const FILES_MAX: usize = 20;
/// Maximum entries that are searched for a name while the applier waits.
pub(crate) const NAMES_MAX: usize = 32_768;

/// A minion reports the losses of a failed disk within a few heartbeats.
const LOSSES_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The live minions whose losses are in the tables, each with whether it has a failed disk. Also
/// returns whether those are all live ones.
fn settled(repair: &Repair) -> (BTreeMap<MinionId, bool>, bool) {
    let roster = repair.minions.roster.lock();
    let live = roster
        .iter()
        .filter(|(_, one)| one.liveness == Liveness::Alive);
    let (owing, settled): (Vec<_>, Vec<_>) =
        live.partition(|(_, one)| one.owes_losses || one.report_wanted);
    let has_failed = |(minion, one): (MinionId, &Member)| {
        (minion, one.disks.iter().any(|disk| disk.failed.is_some()))
    };
    (
        settled.into_iter().map(has_failed).collect(),
        owing.is_empty(),
    )
}

/// Whether these minions have a replica or shard, and those that `stay` cannot restore the block.
fn depends_on(
    repair: &Repair,
    form: &Form,
    minions: &[MinionId],
    stay: &BTreeMap<MinionId, bool>,
) -> bool {
    let is_held = form.files().any(|(_, of, _)| minions.contains(&of));
    // Only its seal reveals that an open block was on a disk that is missing since the start.
    let is_doubtful = |minion| {
        form.row
            .replicas
            .contains(&(minion, ReplicaHealth::Writing))
    };
    let remains = |file, minion| {
        stay.get(&minion)
            .is_some_and(|has_failed| !(*has_failed && is_doubtful(minion)))
            && !repair.replicas.is_damaged(file, minion)
    };
    let found = repair
        .replicas
        .findings
        .lock()
        .results
        .get(&form.block)
        .cloned();
    is_held && form.copies(remains) == 0 && !found.is_some_and(|found| found.is_spent())
}

/// The data that only these minions have. Unless they `leave`, only the data that they cannot pass on.
pub(crate) async fn last_copies(
    repair: &Repair,
    minions: &[MinionId],
    leave: bool,
) -> Result<LastCopies, FsError> {
    let beside = async |mut stay: BTreeMap<MinionId, bool>| {
        stay.retain(|minion, _| !(leave && minions.contains(minion)));
        scan(repair, minions, &stay).await
    };
    let (stay, is_complete) = settled(repair);
    let found = beside(stay).await?;
    if is_complete || found.blocks == 0 {
        return Ok(found);
    }
    let deadline = Instant::now() + LOSSES_WAIT;
    while !settled(repair).1 && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    beside(settled(repair).0).await
}

async fn scan(
    repair: &Repair,
    minions: &[MinionId],
    stay: &BTreeMap<MinionId, bool>,
) -> Result<LastCopies, FsError> {
    let (mut after, mut blocks, mut files) = (BlockId(0), 0, BTreeSet::new());
    loop {
        let page = repair.forms_after(after).await?;
        let Some(last) = page.last() else { break };
        after = last.block;
        for one in &page {
            if depends_on(repair, one, minions, stay) && repair.is_used(one.block).await? {
                blocks += 1;
                if files.len() <= FILES_MAX {
                    files.extend(repair.reader.users(one.block, FILES_MAX + 1)?);
                }
            }
        }
        tokio::task::yield_now().await;
    }
    Ok(LastCopies {
        blocks,
        has_more: files.len() > FILES_MAX,
        files: names(repair, files.into_iter().take(FILES_MAX).collect()).await?,
    })
}

/// The longest search for the names in a refusal. It gives the other files by their inodes.
const SEARCH_MAX: Duration = Duration::from_secs(60);

async fn names(repair: &Repair, files: Vec<InodeId>) -> Result<Vec<String>, FsError> {
    let stored = BTreeMap::from_iter(paths::of_within(repair, files.clone(), SEARCH_MAX).await?);
    let mut names = Vec::new();
    for inode in files {
        // The scan misses new and removed files.
        let path = match stored.get(&inode) {
            Some(path) => Some(path.clone()),
            None => {
                paged::query(&repair.reader, move |reader| {
                    Ok(path_of(&reader.view_tables(), inode, NAMES_MAX)?)
                })
                .await?
            }
        };
        let name = path.map_or(format!("inode {inode}"), |path| printable(&path));
        let row = repair.reader.getattr(inode);
        names.push(match row.is_ok_and(|found| found.answer.links > 0) {
            true => name,
            false => format!("{name} (removed)"),
        });
    }
    names.sort();
    Ok(names)
}

/// Fails with the names of the files if these minions have a last copy.
pub(crate) async fn refuse_loss(repair: &Repair, minions: &[MinionId]) -> Result<(), FsError> {
    let last = last_copies(repair, minions, true).await?;
    match last.blocks {
        0 => Ok(()),
        _ => Err(FsError::Invalid(format!(
            "nothing was removed: it has {}\nStart the silent minions, return their failed disks, \
             and drain this one. To give that data up instead, use --lose-blocks",
            last_copies_lines(&last)
        ))),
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
            &[Form {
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
