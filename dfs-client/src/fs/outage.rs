//! The calls that must end in an outage: statfs, and the questions whether the master answers.

use super::Dfs;
use crate::error::Error;
use dfs_host::task;
use dfs_proto::{error::FsError, id::InodeId, view::Space};
use std::time::Duration;
use tokio::time::timeout;

/// How long statfs(2) waits before it uses an earlier result.
const STATFS_WAIT: Duration = Duration::from_millis(500);

/// The time for which its request continues, to update that result.
const STATFS_MAX: Duration = Duration::from_secs(15);

/// Maximum cached statfs(2) results.
const SPACES_MAX: usize = 64;

impl Dfs {
    /// Whether the master replies to a non-blocking request within this time.
    pub async fn is_heard(&self, within: Duration) -> bool {
        let asked = self.core.master.statfs(InodeId::ROOT, within).await;
        asked.is_some()
    }

    /// Whether the lease has expired, and the master seems unreachable. Never waits.
    pub fn is_cut_off(&self) -> bool {
        self.core.master.is_silent()
    }

    /// Returns space and inode counts, limited by the quotas above `inode`. If the master takes
    /// over 500 ms, returns the last result for the inode. In an outage, that of the root serves too.
    pub async fn statfs(&self, inode: InodeId) -> Result<Space, Error> {
        let dfs = self.clone();
        let mut asking = task::spawn_on(&self.core.runtime, async move {
            // Deferred changes count if they arrive soon.
            let _ = timeout(STATFS_WAIT, dfs.core.master.drain_current()).await;
            dfs.ask_space(inode).await
        });
        loop {
            let answer = timeout(STATFS_WAIT, &mut asking).await.ok();
            let is_over = answer.is_some();
            if let Some(Ok(Some(answer))) = answer {
                return Ok(answer?);
            }
            let known = self.space.lock();
            match (known.get(&inode), is_over || self.is_cut_off()) {
                (Some(space), _) => return Ok(*space),
                (None, false) => {}
                (None, true) => {
                    return known.get(&InodeId::ROOT).copied().ok_or(Error::TimedOut {
                        waited_for: "the free space from the master".to_owned(),
                        after: STATFS_WAIT,
                    });
                }
            }
        }
    }

    /// Asks the master once, and remembers the result.
    pub(super) async fn ask_space(&self, inode: InodeId) -> Option<Result<Space, FsError>> {
        let answer = self.core.master.statfs(inode, STATFS_MAX).await?;
        if let Ok(space) = answer {
            let mut known = self.space.lock();
            if known.len() >= SPACES_MAX {
                known.retain(|known, _| *known == InodeId::ROOT);
            }
            known.insert(inode, space);
        }
        Some(answer)
    }

    /// Invalidates the cache holder's view of an inode that a [withdrawn](crate::Call) call may have
    /// changed, and all `names` if it had sent a change.
    pub async fn forget_unanswered(&self, inode: InodeId, names: bool) {
        self.core.cache_holder.forget_attributes(inode);
        self.core.cache_holder.forget_content(inode);
        if names {
            self.core.forget_names().await;
        }
    }
}
