//! The clients' calls about snapshots.

use super::caller::MasterService;
use crate::{paged, snapshots::pins};
use dfs_meta::snapshots::read;
use dfs_proto::{
    change::Logged,
    error::FsError,
    id::SessionId,
    service::{SnapshotAnswer, SnapshotQuery, SnapshotRequest},
    view::Content,
};

impl MasterService {
    /// Answers after the deferred changes of the present inodes that decide the permission.
    pub(super) async fn read_past(
        &self,
        session: SessionId,
        request: SnapshotRequest,
    ) -> Result<Logged<SnapshotAnswer>, FsError> {
        let answered = self.read(
            session,
            |view| read::answer(view, &request),
            |(_, consulted)| consulted.clone(),
        );
        let Logged {
            index,
            leased,
            writes,
            quota,
            answer: (answer, _),
        } = answered.await?;
        let logged = Logged {
            index,
            leased,
            writes,
            quota,
            answer,
        };
        if let (SnapshotQuery::Open, SnapshotAnswer::View(view)) = (&request.query, &logged.answer)
            && let Content::Extents(layout) = &view.content
        {
            let (mut counted, mut from) = (read::stored_in(layout), layout.until);
            while from < u64::MAX {
                let (snapshot, inode) = (request.snapshot, view.attr.inode);
                let (bytes, until) = paged::query(&self.leader.reader, move |reader| {
                    read::count(&reader.view_tables(), snapshot, inode, from)
                })
                .await?;
                (counted, from) = (counted + bytes, until);
                tokio::task::yield_now().await;
            }
            read::require_whole(view, counted)?;
        }
        Ok(logged)
    }

    pub(super) async fn pin_snapshots(
        &self,
        session: SessionId,
        numbers: Vec<u32>,
    ) -> Result<Logged<()>, FsError> {
        self.check(session).await?;
        pins::read(&self.leader.snapshots, session, numbers).await?;
        self.read(session, |_| Ok(()), |()| []).await
    }
}
