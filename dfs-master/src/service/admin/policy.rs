//! Admin requests that set and list the replication policies of directories.

use super::paths;
use crate::engine::{command::Act, leader::Leader, ticks};
use dfs_proto::{
    block::Copies,
    error::FsError,
    id::InodeId,
    minion::Liveness,
    service::{POLICIES_PER_ANSWER_MAX, PolicyStatus},
};

/// Sets or removes a directory's own policy. A small tree is updated immediately, a large one in
/// the background. The survey then adds or drops replicas.
pub(super) async fn set(
    leader: &Leader,
    directory: InodeId,
    copies: Option<Copies>,
) -> Result<(), FsError> {
    leader
        .change_rule(Act::Policy { directory, copies })
        .await?;
    tracing::info!(%directory, ?copies, "a policy was changed");
    ticks::count_at_once(leader).await;
    leader.replicas.survey.lock().restart();
    Ok(())
}

/// A page of all policies.
pub(super) async fn page(
    leader: &Leader,
    after: InodeId,
    limit: u32,
) -> Result<Vec<PolicyStatus>, FsError> {
    let limit = limit.clamp(1, POLICIES_PER_ANSWER_MAX);
    let limit = usize::try_from(limit).expect("32 bits");
    let policies = leader.reader.policies(after, limit)?;
    let directories = policies.iter().map(|(directory, _)| *directory);
    let paths = paths::of_directories(leader, directories.collect()).await?;
    let alive = alive(leader);
    let passing_on = leader.reader.is_counting()?;
    let status = policies.into_iter().map(|(directory, copies)| {
        let now = leader.copies(Some(copies));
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
pub(super) fn unwritable(leader: &Leader) -> Result<usize, FsError> {
    let limit = usize::try_from(POLICIES_PER_ANSWER_MAX).expect("32 bits");
    let policies = leader.reader.policies(InodeId(0), limit)?;
    let alive = alive(leader);
    let needs = |(_, copies): &(InodeId, Copies)| leader.copies(Some(*copies)).least;
    let beyond = |least| usize::try_from(least).is_ok_and(|least| least > alive);
    Ok(policies
        .iter()
        .map(needs)
        .filter(|least| beyond(*least))
        .count())
}

fn alive(leader: &Leader) -> usize {
    let roster = leader.roster.lock();
    let stay = roster.iter().filter(|(_, member)| !member.drains);
    stay.filter(|(_, member)| member.liveness == Liveness::Alive)
        .count()
}
