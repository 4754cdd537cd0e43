//! The calls about snapshots.

use super::Master;
use crate::error::Error;
use dfs_proto::{
    change::Change,
    id::{InodeId, SessionId},
    service::{PastAnswer, PastRequest},
    session::late::Step,
};
use std::collections::BTreeSet;

/// The inode of the last change that may take a permission away.
fn last_restricted<'a>(steps: impl Iterator<Item = &'a Step>) -> Option<InodeId> {
    let (mut made, mut last) = (BTreeSet::new(), None);
    for step in steps {
        // A copy sets the mode of each new file, which has no past.
        let is_old = !made.contains(&step.subject);
        let restricts = match &step.deferred.change {
            Change::Make { .. } => {
                made.insert(step.subject);
                false
            }
            Change::SetAttr { set, .. } => {
                is_old && (set.mode.is_some() || set.uid.or(set.gid).is_some())
            }
            Change::SetXattr { .. } | Change::RemoveXattr { .. } => is_old,
            change => matches!(change, Change::Rename { .. }),
        };
        last = restricts.then_some(step.subject).or(last);
    }
    last
}

impl Master {
    /// Asks about a snapshot. The answer obeys this session's own deferred changes (H6).
    pub(crate) async fn past(&self, request: &PastRequest) -> Result<PastAnswer, Error> {
        let session = self.session().await?;
        let about = match request.asker.is_privileged {
            true => None,
            false => last_restricted(
                session
                    .window
                    .lock()
                    .queue
                    .entries()
                    .map(|entry| &entry.step),
            ),
        };
        let reply = self.ask("a snapshot", about, |client, context, session| {
            let request = request.clone();
            async move { client.past(context, session, request).await }
        });
        Ok(reply.await?.answer)
    }

    /// Replaces the session's pins.
    pub(crate) async fn pin(&self, snapshots: &[u32]) -> Result<SessionId, Error> {
        let id = self.session().await?.id;
        let reply = self.ask("a pin", None, |client, context, session| {
            let snapshots = snapshots.to_vec();
            async move { client.pin(context, session, snapshots).await }
        });
        reply.await.map(|_| id)
    }
}
