//! The call for the changes that watchers wait for.

use super::{Master, change::outdated};
use crate::error::Error;
use dfs_proto::{
    service::MasterClient,
    session::watch::{Notices, Watch},
    wire::{Revised, WATCH_REVISION},
};

impl Master {
    pub(crate) async fn watch(&self, request: &Watch) -> Result<Option<Notices>, Error> {
        let session = self.session().await?;
        let id = session.id;
        let send = |Revised { client, revision }: Revised<MasterClient>, context| async move {
            match revision {
                WATCH_REVISION.. => client.watch(context, id, request.clone()).await,
                _ => Ok(Err(outdated())),
            }
        };
        self.until_answered("changes for watchers", Some(&session), send)
            .await
    }
}
