//! Chooses the leader's next change of the membership (M9). Pure.

use crate::raft::MemberChange;
use dfs_proto::service::{MemberRecord, Membership};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum voters and learners together.
pub(super) const MEMBERS_MAX: usize = 9;

/// A master, as the leader sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Standing {
    /// It answers, and has this record. It is ready once its log has caught up on a healthy disk.
    Answers {
        record: MemberRecord,
        is_ready: bool,
    },
    /// It has not answered for a short time.
    Silent,
    /// It has not answered for long enough to be replaced.
    Lost,
    /// Another master answers at its address.
    Superseded,
}

/// Returns the next change. `all` has the members, and the masters that apply to become one.
pub(super) fn next(membership: &Membership, all: &BTreeMap<u32, Standing>) -> Option<MemberChange> {
    let Membership {
        members, voters, ..
    } = membership;
    let answering = || {
        all.iter().filter_map(|(id, standing)| match standing {
            Standing::Answers { record, is_ready } => Some((*id, record, *is_ready)),
            _ => None,
        })
    };
    let applicants = answering()
        .filter(|(id, ..)| !members.contains_key(id))
        .count();
    // A second master alone would slow the first, and survive no loss.
    let grows = applicants > 0 && members.len() + applicants > 2 && members.len() < MEMBERS_MAX;
    let outdated = answering().filter(|(id, record, _)| match members.get(id) {
        Some(recorded) => recorded != *record && (members.len() > 1 || grows),
        None => grows,
    });
    if let Some((id, record, _)) = outdated.min_by_key(|(id, ..)| !members.contains_key(id)) {
        return Some(MemberChange::Record(id, record.clone()));
    }
    let is_learner = |id: &u32| members.contains_key(id) && !voters.contains(id);
    let is = |id: &u32, wanted: &[Standing]| all.get(id).is_some_and(|one| wanted.contains(one));
    if let Some(id) = members
        .keys()
        .find(|id| is_learner(id) && is(id, &[Standing::Superseded]))
    {
        return Some(MemberChange::Remove(*id));
    }
    let ready = answering().filter(|(id, _, is_ready)| *is_ready && is_learner(id));
    let ready: Vec<u32> = ready.map(|(id, ..)| id).collect();
    let mut next: BTreeSet<u32> = voters.clone();
    match voters
        .iter()
        .find(|id| is(id, &[Standing::Lost, Standing::Superseded]))
    {
        Some(lost) => {
            next.remove(lost);
            next.insert(*ready.first()?);
        }
        None => {
            let wanted = [3, 5].into_iter().find(|wanted| *wanted > voters.len())?;
            next.extend(ready.get(..wanted - voters.len())?);
        }
    }
    Some(MemberChange::Voters(next))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies changes until none is left. Each letter is a master: `v` a voter, `l` a learner, `a` an
    /// applicant, `b` a learner that lags; `s` a silent, `x` a lost and `r` a superseded voter.
    fn settled(masters: &str) -> (Vec<u32>, Vec<u32>) {
        let (mut membership, mut all) = (Membership::default(), BTreeMap::new());
        for (id, letter) in (1..).zip(masters.chars()) {
            let record = MemberRecord::default();
            if letter != 'a' {
                membership.members.insert(id, record.clone());
            }
            membership
                .voters
                .extend("vsxr".contains(letter).then_some(id));
            let standing = match letter {
                's' => Standing::Silent,
                'x' => Standing::Lost,
                'r' => Standing::Superseded,
                _ => Standing::Answers {
                    record,
                    is_ready: letter != 'b',
                },
            };
            all.insert(id, standing);
        }
        while let Some(change) = next(&membership, &all) {
            match change {
                MemberChange::Record(id, record) => drop(membership.members.insert(id, record)),
                MemberChange::Voters(voters) => membership.voters = voters,
                MemberChange::Remove(id) => drop(membership.members.remove(&id)),
                MemberChange::Finish => unreachable!(),
            }
        }
        let learners = membership
            .members
            .keys()
            .filter(|id| !membership.voters.contains(id));
        (
            membership.voters.iter().copied().collect(),
            learners.copied().collect(),
        )
    }

    #[test]
    fn voters_grow_only_to_three_or_five_and_are_replaced_only_when_lost() {
        for (masters, voters, learners) in [
            ("va", &[1][..], &[][..]),
            ("vaa", &[1, 2, 3], &[]),
            ("vlb", &[1], &[2, 3]),
            ("vva", &[1, 2, 3], &[]),
            ("vvva", &[1, 2, 3], &[4]),
            ("vvvaa", &[1, 2, 3, 4, 5], &[]),
            ("vvvvvaa", &[1, 2, 3, 4, 5], &[6, 7]),
            ("vvsa", &[1, 2, 3], &[4]),
            ("vvx", &[1, 2, 3], &[]),
            ("vvxa", &[1, 2, 4], &[3]),
            ("vvra", &[1, 2, 4], &[]),
        ] {
            assert_eq!(
                settled(masters),
                (voters.to_vec(), learners.to_vec()),
                "{masters}"
            );
        }
    }
}
