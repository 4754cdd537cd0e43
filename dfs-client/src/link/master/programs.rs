//! The calls about running programs.

use super::{Master, MasterLink};
use crate::{error::Error, link::Session};
use dfs_proto::{error::FsError, id::InodeId};

impl Master {
    /// Whether another client executes the file. The previous release does not know.
    pub(crate) async fn is_running(&self, inode: InodeId) -> Result<bool, Error> {
        loop {
            let session = self.session().await?;
            let id = session.id;
            let send = |link: MasterLink, context| async move {
                match link.is_previous {
                    false => link.is_running(context, id, inode).await,
                    true => Ok(Ok(false)),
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
        let send = |link: MasterLink, context| async move {
            match link.is_previous {
                false => link.note_running(context, id, inode).await,
                true => Ok(Ok(())),
            }
        };
        self.until_answered("a running program", Some(session), send)
            .await
    }
}
