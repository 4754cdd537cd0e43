//! The calls that must end in an outage: statfs, and the questions whether the master answers.

use super::Dfs;
use crate::error::Error;
use dfs_host::task;
use dfs_proto::{error::FsError, id::InodeId, view::Space};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long statfs(2) waits before it uses an earlier result.
const STATFS_WAIT: Duration = Duration::from_millis(500);

/// The time for which its request continues, to update that result.
const STATFS_MAX: Duration = Duration::from_secs(15);

/// Maximum cached statfs(2) results.
const SPACES_MAX: usize = 64;

const CATCH_UP_POLL: Duration = Duration::from_millis(5);

impl Dfs {
    /// Whether the lease has expired, and the master seems unreachable. Never waits.
    pub fn is_cut_off(&self) -> bool {
        self.core.master.is_silent()
    }

    /// A number that grows whenever data moves to or from a minion. It distinguishes a slow call from a stalled one.
    pub fn traffic(&self) -> u64 {
        self.core.minions.traffic()
    }

    /// Waits until the cache holder has the invalidations that a gap has delayed. Returns whether it waited.
    ///
    /// After a gap, a reply can overtake them. The kernel would discard its size at the next one.
    pub async fn catch_up(&self) -> bool {
        let (master, began, mut waited) = (&self.core.master, self.now(), false);
        // A new session has a lease at once, but its first round invalidates the pages.
        let is_behind = || !master.lease.has_heard_until(began) || master.backlog.is_interrupted();
        while is_behind() && !*master.is_denied.borrow() && !master.stopped.is_cancelled() {
            waited = true;
            sleep(CATCH_UP_POLL).await;
        }
        waited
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
