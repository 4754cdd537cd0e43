//! The calls about running programs.

use super::Master;
use crate::{error::Error, link::Session};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    service::MasterClient,
    wire::{Revised, VOLUMES_REVISION},
};

impl Master {
    /// Whether another client executes the file. The previous release does not know.
    pub(crate) async fn is_running(&self, inode: InodeId) -> Result<bool, Error> {
        loop {
            let session = self.session().await?;
            let id = session.id;
            let send = |Revised { client, revision }: Revised<MasterClient>, context| async move {
                match revision {
                    VOLUMES_REVISION.. => client.is_running(context, id, inode).await,
                    _ => Ok(Ok(false)),
                }
            };
            match self.until_answered("a running program", None, send).await {
                Err(Error::Refused(FsError::SessionEnded(_))) => self.end(&session),
                answer => return answer,
            }
        }
    }

    /// Reports that this client executes the file.
    pub(crate) async fn note_running(
        &self,
        session: &Session,
        inode: InodeId,
    ) -> Result<(), Error> {
        let id = session.id;
        let send = |Revised { client, revision }: Revised<MasterClient>, context| async move {
            match revision {
                VOLUMES_REVISION.. => client.note_running(context, id, inode).await,
                _ => Ok(Ok(())),
            }
        };
        self.until_answered("a running program", Some(session), send)
            .await
    }
}
