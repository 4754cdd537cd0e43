//! The call about volumes.

use super::Master;
use crate::error::Error;
use dfs_proto::{
    error::FsError,
    service::MasterClient,
    volume::{Standing, Tenure, VolumeCall},
    wire::{Revised, VOLUMES_REVISION},
};

impl Master {
    /// Makes the call, and records the volumes that this client owns. Fails with `NotPermitted` until all
    /// masters are upgraded.
    pub(crate) async fn volume(&self, call: VolumeCall) -> Result<Vec<Tenure>, Error> {
        loop {
            let (stamp, session) = (self.lease.stamp(), self.session().await?);
            let id = session.id;
            let send = |Revised { client, revision }: Revised<MasterClient>, context| async move {
                match revision {
                    VOLUMES_REVISION.. => client.volume(context, id, call).await,
                    _ => Ok(Err(FsError::NotPermitted)),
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
