//! Decides from the states of other masters whether this one must stop. Pure.

use dfs_proto::service::{MemberState, Membership};

/// The reason why a master cannot continue with its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fate {
    /// A committed membership no longer names it.
    Removed,
    /// A recovery at this epoch has replaced its group.
    Replaced(u64),
    /// It must fetch everything again from the masters at these addresses, as a new member (M8).
    Rejoin(&'static str, Vec<String>),
    /// Like `Rejoin`, but its stores may have changes that the group lacks, and are set aside.
    Yield(&'static str, Vec<String>),
}

/// Judges by one other master. `latest` is the last membership in this master's log, and `admitted`
/// the index of a committed one that named it.
pub(super) fn judge(
    own: &MemberState,
    (latest, admitted): (&Membership, Option<u64>),
    other: &MemberState,
) -> Option<Fate> {
    let theirs = &other.membership;
    let rejoin = |why| Some(Fate::Rejoin(why, theirs.addresses()));
    // A later log of this master has another member id.
    let is_named = theirs
        .members
        .values()
        .any(|record| match own.record.identity {
            Some(_) => record.identity == own.record.identity,
            None => latest
                .members
                .get(&own.member)
                .is_some_and(|own| !own.address.is_empty() && own.address == record.address),
        });
    if other.lineage > own.lineage {
        return match own.synced {
            0 => rejoin("the file system was recovered"),
            _ if is_named && theirs.voters.len() > 1 => Some(Fate::Yield(
                "its data folder predates a recovery",
                theirs.addresses(),
            )),
            _ => Some(Fate::Replaced(other.lineage)),
        };
    }
    if other.lineage < own.lineage {
        return None;
    }
    // The only voter has every committed entry.
    if latest.voters.iter().eq([&own.member]) && theirs.index > latest.index {
        return rejoin("its data folder was set back to an earlier state");
    }
    let is_later = admitted.is_some_and(|admitted| theirs.index > admitted);
    match is_later && !theirs.members.contains_key(&own.member) {
        true if is_named => rejoin("a later log of this master has replaced its log"),
        is_absent => is_absent.then_some(Fate::Removed),
    }
}

/// Whether two masters have changed their tables differently with the same entries.
pub(super) fn differ(one: &MemberState, other: &MemberState) -> bool {
    let mut digests = one.digests.iter();
    digests.any(|(index, digest)| {
        other
            .digests
            .get(index)
            .is_some_and(|theirs| theirs != digest)
    })
}

/// Whether a majority of the voters agree on a digest that differs from this master's.
pub(super) fn is_outvoted(own: &MemberState, others: &[&MemberState]) -> bool {
    let voters = || {
        others
            .iter()
            .filter(|one| own.membership.voters.contains(&one.member))
    };
    own.digests.iter().any(|(index, digest)| {
        let theirs = || voters().filter_map(|one| one.digests.get(index));
        let is_common =
            |one: &u32| theirs().filter(|other| *other == one).count() >= own.membership.majority();
        theirs().any(|one| one != digest && is_common(one))
    })
}
