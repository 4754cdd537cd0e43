//! Reads snapshots: single questions, and open files. They take no lease and log no open.

use super::{
    core::Core,
    load::{fetch_all, fetch_exactly, unit_of},
    seek::Seek,
    state::{
        Content,
        content::{Unplanned, plan_of},
    },
};
use crate::{
    cache::Part,
    error::Error,
    read::{Plan, Window, gather},
};
use bytes::Bytes;
use dfs_proto::{
    attr::Attr,
    extent::FileRange,
    service::{SnapshotAnswer, SnapshotQuery, SnapshotRequest},
    view::View,
};
use parking_lot::Mutex;
use std::{fmt, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// An open file of a snapshot. Its bytes never change, but their blocks may move.
pub struct SnapshotFile {
    core: Arc<Core>,
    request: SnapshotRequest,
    attr: Attr,
    content: Mutex<Content>,
    window: Mutex<Window>,
}

impl fmt::Debug for SnapshotFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "inode {} in snapshot {}",
            self.attr.inode, self.request.snapshot
        )
    }
}

async fn view(core: &Core, request: &SnapshotRequest, query: SnapshotQuery) -> Result<View, Error> {
    match core
        .master
        .past(&SnapshotRequest {
            query,
            ..request.clone()
        })
        .await?
    {
        SnapshotAnswer::View(view) => Ok(view),
        _ => Err(Error::Unfitting("to a view of the past".to_owned())),
    }
}

impl SnapshotFile {
    pub(crate) async fn open(
        core: &Arc<Core>,
        request: SnapshotRequest,
    ) -> Result<SnapshotFile, Error> {
        let View { attr, content } = view(core, &request, SnapshotQuery::Open).await?;
        Ok(SnapshotFile {
            window: core.window(),
            content: Mutex::new(Content::of(content, &attr)),
            core: core.clone(),
            request,
            attr,
        })
    }

    /// The attributes in the snapshot.
    pub fn attr(&self) -> &Attr {
        &self.attr
    }

    async fn locate(&self, from: u64) -> Result<(), Error> {
        let more = view(&self.core, &self.request, SnapshotQuery::View(from))
            .await?
            .content;
        match (&mut *self.content.lock(), more) {
            (Content::Extents(known), dfs_proto::view::Content::Extents(layout))
                if layout.until > from =>
            {
                known.learn(layout, Some(&self.attr));
                Ok(())
            }
            _ => Err(Error::Unfitting("to a layout of the past".to_owned())),
        }
    }

    async fn plan(&self, range: FileRange) -> Result<Plan, Error> {
        loop {
            let planned = plan_of(&self.content.lock(), range, self.core.fetcher.has_disk());
            match planned {
                Ok(plan) => return Ok(plan),
                Err(Unplanned::Unknown(from)) => self.locate(from).await?,
                Err(Unplanned::Moved) => unreachable!("a content alone is never stale"),
            }
        }
    }

    /// Reads `len` bytes, or fewer at the end of the file.
    pub async fn read(&self, offset: u64, len: u32) -> Result<Bytes, Error> {
        let (size, fetcher) = (self.attr.size, &self.core.fetcher);
        let range = FileRange::of(offset, len.into()).overlap(FileRange::of(0, size));
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let reach = self.core.minions.fetched_at_once().unwrap_or(u64::MAX);
        let ahead = self.window.lock().read(range, size, reach);
        let (ahead, sequential) = (ahead.range, ahead.is_stream);
        let planned = |ahead| plan_of(&self.content.lock(), ahead, fetcher.has_disk()).ok();
        if let Some(plan) = ahead.and_then(planned) {
            fetcher.read_ahead(
                plan.spans
                    .iter()
                    .filter_map(|span| unit_of(span, sequential)),
            );
        }
        let until = Instant::now() + self.core.settings.operation_timeout;
        let (mut wait, mut was_final) = (Duration::from_millis(10), false);
        loop {
            let plan = self.plan(range).await?;
            let fetched = match was_final {
                true => Box::pin(fetch_exactly(fetcher, &plan)).await,
                false => fetch_all(fetcher, &plan, sequential).await,
            };
            let (block, unread) = match fetched {
                Ok(parts) => return Ok(gather(parts)),
                Err(failure) => failure,
            };
            if unread.for_good && was_final || Instant::now() + wait >= until {
                return Err(Error::NoReplica {
                    block,
                    why: unread.why,
                });
            }
            // Blocks move, and capabilities expire.
            (*self.content.lock(), was_final) = (Content::unknown(), unread.for_good);
            sleep(wait).await;
            wait = (wait * 2).min(Duration::from_secs(1));
        }
    }

    /// The first matching offset from `at` on; `None` at or beyond the end of the file.
    pub async fn seek(&self, mut at: u64, what: Seek) -> Result<Option<u64>, Error> {
        let size = self.attr.size;
        if at >= size {
            return Ok(None);
        }
        while at < size {
            let (is_data, end) = match &*self.content.lock() {
                Content::Inline(bytes) if at < bytes.len() as u64 => {
                    (Some(true), bytes.len() as u64)
                }
                Content::Inline(_) => (Some(false), size),
                Content::Extents(extents) => match extents.part(at, size) {
                    Part::Unknown(_) => (None, at),
                    part => (Some(matches!(part, Part::Stored(_))), part.range().end),
                },
            };
            match is_data {
                None => self.locate(at).await?,
                Some(is_data) if is_data == (what == Seek::Data) => return Ok(Some(at)),
                Some(_) => at = end,
            }
        }
        Ok((what == Seek::Hole).then_some(size))
    }
}
