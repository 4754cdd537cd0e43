//! Admin requests that set and list the replication policies of directories.

use super::state::Repair;
use crate::{leader_base::paths, space::count_at_once};
use dfs_meta::command::Act;
use dfs_proto::{
    block::Copies,
    error::FsError,
    id::InodeId,
    minion::Liveness,
    service::{POLICIES_PER_ANSWER_MAX, PolicyStatus},
};

/// Sets or removes a directory's own policy. A small tree is updated immediately, a large one in
/// the background. The survey then adds or drops replicas.
pub(crate) async fn set(
    repair: &Repair,
    directory: InodeId,
    copies: Option<Copies>,
) -> Result<(), FsError> {
    repair
        .sessions
        .change_rule(Act::Policy { directory, copies })
        .await?;
    tracing::info!(%directory, ?copies, "a policy was changed");
    count_at_once(&repair.space).await;
    repair.replicas.survey.lock().outdate();
    Ok(())
}

/// A page of all policies.
pub(crate) async fn page(
    repair: &Repair,
    after: InodeId,
    limit: u32,
) -> Result<Vec<PolicyStatus>, FsError> {
    let limit = limit.clamp(1, POLICIES_PER_ANSWER_MAX);
    let limit = usize::try_from(limit).expect("32 bits");
    let (policies, passing_on) = repair
        .scan(move |reader| Ok((reader.policies(after, limit)?, reader.is_counting()?)))
        .await?;
    let directories = policies.iter().map(|(directory, _)| *directory);
    let paths = paths::of_directories(repair, directories.collect()).await?;
    let alive = alive(repair);
    let status = policies.into_iter().map(|(directory, copies)| {
        let now = repair.minions.copies(Some(copies));
        PolicyStatus {
            directory,
            path: paths.get(&directory).cloned().unwrap_or_default(),
            copies,
            now,
            writable: usize::try_from(now.least).is_ok_and(|least| least <= alive),
            passing_on,
        }
    });
    Ok(status.collect())
}

/// Counts the policies, on the first page only, whose minimum copies exceed the live minions.
pub(crate) fn unwritable(repair: &Repair) -> Result<usize, FsError> {
    let limit = usize::try_from(POLICIES_PER_ANSWER_MAX).expect("32 bits");
    let policies = repair.reader.policies(InodeId(0), limit)?;
    let alive = alive(repair);
    let needs = |(_, copies): &(InodeId, Copies)| repair.minions.copies(Some(*copies)).least;
    let beyond = |least| usize::try_from(least).is_ok_and(|least| least > alive);
    Ok(policies
        .iter()
        .map(needs)
        .filter(|least| beyond(*least))
        .count())
}

fn alive(repair: &Repair) -> usize {
    let roster = repair.minions.roster.lock();
    let stay = roster.iter().filter(|(_, member)| !member.drains);
    stay.filter(|(_, member)| member.liveness == Liveness::Alive)
        .count()
}
