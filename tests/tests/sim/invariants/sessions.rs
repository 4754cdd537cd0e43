//! Checks that fencing is permanent: an ended session never becomes live again.

use crate::world::World;
use dfs_proto::id::SessionId;
use std::collections::BTreeSet;

/// Tracks the sessions whose end is in the synced log.
#[derive(Default)]
pub(crate) struct Ended {
    /// Ended sessions not yet known to be synced, each with the log index at which it was seen.
    fresh: Vec<(u64, SessionId)>,
    sure: BTreeSet<SessionId>,
}

impl Ended {
    /// Checks all sessions.
    pub(crate) fn step(&mut self, world: &World) {
        let Some(leader) = world.masters.leader() else {
            // A master restart may lose unsynced session ends.
            self.fresh.clear();
            return;
        };
        let (_, applied, synced) = leader.host.group.progress();
        let Ok(sessions) = leader.reader.sessions(SessionId(0), 1000) else {
            return;
        };
        let synced = self.fresh.extract_if(.., |(index, _)| *index <= synced);
        self.sure.extend(synced.map(|(_, session)| session));
        for (session, row) in sessions {
            if row.ended {
                self.fresh.push((applied, session));
            } else if self.sure.contains(&session) {
                let wrong = format!("session {session} had ended, and is back");
                world.book().violated(wrong);
            }
        }
    }
}
