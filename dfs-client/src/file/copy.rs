//! copy_file_range: clones extents where possible, and otherwise copies a minimum of data.

use super::{load::Use, send::ignore_quota_error, state::File};
use crate::{error::Error, link::Reply, write::OTHERS_SYNC};
use dfs_proto::{
    change::{Change, Changed},
    error::FsError,
    extent::FileRange,
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Bytes per call that are copied through the client when cloning fails. Enough to move inline data
/// to a block, so that the rest can be cloned.
const COPY_BYTES: u64 = 1 << 20;

/// Maximum wait of a clone for block syncs. A live session syncs within a second or two. A dead one
/// must expire first, and copying is faster than that.
const SYNC_WAIT: Duration = Duration::from_secs(3);

/// The source offset, target offset and length of a copy.
#[derive(Clone, Copy)]
struct Part {
    from: u64,
    at: u64,
    len: u64,
    kill_privileges: bool,
}

impl File {
    /// Copies up to `len` bytes from `source` at `from` to this file at `at`, after all earlier
    /// writes to either file. Returns the count, which may be short, and is zero at the end of the
    /// source.
    pub(crate) async fn copy_from(
        self: &Arc<Self>,
        source: &Arc<File>,
        (from, at, len): (u64, u64, u64),
        kill_privileges: bool,
    ) -> Result<u64, Error> {
        self.settled().await?;
        ignore_quota_error(source.flush().await)?;
        if !source.is_leased() {
            // Makes other writers of the source flush.
            source.refresh().await?;
        }
        self.await_withheld().await?;
        let mut copied = 0;
        while copied < len {
            let part = Part {
                from: from + copied,
                at: at + copied,
                len: len - copied,
                kill_privileges,
            };
            match self.clone_part(source, part).await {
                Ok(0) => break,
                Ok(bytes) => copied += bytes,
                // The call for the remainder reports the error.
                Err(_) if copied > 0 => break,
                Err(Error::Refused(
                    FsError::Inline(_) | FsError::SyncFirst(_) | FsError::CrossesQuota,
                )) => {
                    return self.copy_part(source, part).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(copied)
    }

    /// Clones extents at the master, syncing blocks first where required (D3). The sync runs
    /// outside the turn, so that it does not block writers.
    async fn clone_part(self: &Arc<Self>, source: &Arc<File>, part: Part) -> Result<u64, Error> {
        let until = Instant::now() + SYNC_WAIT;
        let session = self.session();
        let change = Change::CloneRange {
            source: source.inode,
            from: part.from,
            inode: self.inode,
            at: part.at,
            len: part.len,
            kill_privileges: part.kill_privileges,
        };
        loop {
            let turn = self.in_order().await?;
            let changed = turn.change(change.clone()).await;
            let cloned = changed.and_then(|(reply, _lane)| self.cloned(reply, part.at));
            drop(turn);
            match cloned {
                Err(Error::Refused(FsError::SyncFirst(blocks))) if Instant::now() < until => {
                    let own = &self.core.blocks;
                    own.sync_first(&session, blocks, OTHERS_SYNC).await?;
                }
                cloned => return cloned,
            }
        }
    }

    /// Applies the reply to a clone. The caller holds the lane.
    fn cloned(&self, Reply { source, answer, .. }: Reply<Changed>, at: u64) -> Result<u64, Error> {
        let Changed::Cloned {
            attr,
            bytes,
            unsynced,
        } = answer
        else {
            return Err(Error::Unfitting("to CloneRange".to_owned()));
        };
        self.changed((&attr, true), source, |committed| {
            committed.doubt_range(FileRange::of(at, bytes))
        });
        self.state.lock().durability.add_unsynced(unsynced);
        Ok(bytes)
    }

    /// Copies by reading and writing.
    async fn copy_part(self: &Arc<Self>, source: &Arc<File>, part: Part) -> Result<u64, Error> {
        let range = FileRange::of(part.from, part.len.min(COPY_BYTES));
        let bytes = source.read(range, Use::Once, false).await?;
        if !bytes.is_empty() {
            let how = (part.kill_privileges, false);
            self.write(Some(part.at), &bytes, how, &|| false).await?;
            // Make the copy visible to other clients at once, like a clone.
            self.flush().await?;
        }
        Ok(bytes.len() as u64)
    }
}
