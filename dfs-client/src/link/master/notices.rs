//! The call for the changes that watchers wait for.

use super::{Master, MasterLink};
use crate::error::Error;
use dfs_proto::session::{Notices, Watch};

impl Master {
    pub(crate) async fn watch(&self, request: &Watch) -> Result<Option<Notices>, Error> {
        let session = self.session().await?;
        let id = session.id;
        let send = |link: MasterLink, context| async move {
            link.watch(context, id, request.clone()).await
        };
        self.until_answered("changes for watchers", Some(&session), send)
            .await
    }
}
