//! Sessions that may have acknowledged a recall without committing their mapped pages.
//!
//! A session does so only during its own change of the file (L3). It remains a holder after that change,
//! so the next writer recalls it again. Its pages then cannot replace that writer's bytes.

use super::{Begun, Leases};
use dfs_proto::id::{InodeId, SessionId};

impl Leases {
    /// The session of a change, and the number of the last event with which another pending change has
    /// recalled `file` from it.
    pub fn crossing_recall(&self, begun: &Begun, file: InodeId) -> Option<(SessionId, u64)> {
        let mut recalls = self.held(file)?.recalled_from.iter();
        let (session, number) = recalls.rfind(|(one, _)| *one == begun.session)?;
        Some((*session, number.unwrap_or(u64::MAX)))
    }

    /// Retains `session` as a holder beyond the pending changes of `file`, which include its own.
    pub fn note_withheld(&mut self, session: SessionId, file: InodeId) {
        self.edit(file, |held| {
            if !held.withholders.contains(&session) {
                held.withholders.push(session);
            }
        });
    }
}
