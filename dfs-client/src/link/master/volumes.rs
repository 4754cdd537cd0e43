//! The call about volumes.

use super::{Master, MasterLink};
use crate::error::Error;
use dfs_proto::{
    error::FsError,
    volume::{Standing, Tenure, VolumeCall},
};

impl Master {
    /// Makes the call, and records the volumes that this client owns. Fails with `NotPermitted` until all
    /// masters are upgraded.
    pub(crate) async fn volume(&self, call: VolumeCall) -> Result<Vec<Tenure>, Error> {
        loop {
            let (stamp, session) = (self.lease.stamp(), self.session().await?);
            let id = session.id;
            let send = |link: MasterLink, context| async move {
                match link.is_previous {
                    false => link.volume(context, id, call).await,
                    true => Ok(Err(FsError::NotPermitted)),
                }
            };
            let answer = match self.until_answered("a volume", None, send).await {
                Err(Error::Refused(FsError::SessionEnded(_))) => {
                    self.end(&session);
                    continue;
                }
                answer => self.reply(answer?, stamp).answer,
            };
            let mut owned = self.owned.lock();
            for one in &answer {
                match one.standing {
                    Standing::Owned => owned.insert(one.volume),
                    _ => owned.remove(&one.volume),
                };
            }
            return Ok(answer);
        }
    }
}
