//! The distances that sessions have reported, and the decisions that follow from them. Pure.

use dfs_proto::{
    id::{InodeId, MinionId, SessionId},
    session::acquire::{Distances, NAMED_MAX},
};
use std::{collections::BTreeMap, time::Duration};

/// Recalls of two files within this time reveal a program that changes many.
const SERIES_PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Remote {
    distances: Distances,
    /// The last recalled file, and the time.
    recalled: Option<(InodeId, Duration)>,
}

/// The reports, by session.
#[derive(Debug, Default)]
pub(crate) struct Remotes(BTreeMap<SessionId, Remote>);

impl Remotes {
    pub(crate) fn set(&mut self, session: SessionId, mut distances: Distances) {
        distances.far.truncate(NAMED_MAX);
        distances.far.shrink_to_fit();
        self.0.entry(session).or_default().distances = distances;
    }

    pub(crate) fn retain(&mut self, is_open: impl Fn(SessionId) -> bool) {
        self.0.retain(|session, _| is_open(*session));
    }

    /// Moves the far minions to the end, so that the data crosses their link once. A chosen `head` stays.
    pub(crate) fn order_chain(
        &self,
        session: SessionId,
        chain: &mut [MinionId],
        head: Option<MinionId>,
    ) {
        if let Some(remote) = self.0.get(&session) {
            chain.sort_by_key(|minion| {
                Some(*minion) != head && remote.distances.far.contains(minion)
            });
        }
    }

    /// Records a recall of a file. Returns whether it continues a series for a distant session.
    pub(crate) fn is_series(&mut self, session: SessionId, inode: InodeId, now: Duration) -> bool {
        let remote = self
            .0
            .get_mut(&session)
            .filter(|remote| remote.distances.is_distant);
        let last = remote.and_then(|remote| remote.recalled.replace((inode, now)));
        last.is_some_and(|(other, at)| other != inode && now <= at + SERIES_PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn far_minions_end_a_chain_unless_one_must_be_its_head() {
        let (mut remotes, session) = (Remotes::default(), SessionId(1));
        remotes.set(
            session,
            Distances {
                is_distant: false,
                far: vec![MinionId(3)],
            },
        );
        for (head, expected) in [(None, [2, 1, 3]), (Some(MinionId(3)), [3, 2, 1])] {
            let mut chain = [3, 2, 1].map(MinionId);
            remotes.order_chain(session, &mut chain, head);
            assert_eq!(chain, expected.map(MinionId));
        }
    }
}
