//! Marks a subtree for limited clients, and guards its border against links and clones.

use super::{quotas::count_at_once, state::SpaceState};
use dfs_meta::{
    command::{Act, QuotaRuleChange},
    quota::defaults,
};
use dfs_proto::{
    change::{Change, Ticket},
    error::FsError,
    id::InodeId,
    view::Limits,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest wait for a mark to reach all inodes: enough for about 35 million.
const MARK_WAIT: Duration = Duration::from_secs(540);
/// The pause between two checks of that wait.
const MARK_POLL: Duration = Duration::from_millis(50);

impl SpaceState {
    /// Gives a directory a quota unless it has one, and waits until all inodes below are counted in
    /// it. Returns the subtree for an identity's rights; the whole file system needs no mark.
    pub async fn mark_subtree(&self, directory: InodeId) -> Result<Option<InodeId>, FsError> {
        if directory == InodeId::ROOT {
            return Ok(None);
        }
        let until = Instant::now() + MARK_WAIT;
        while Instant::now() < until {
            let quotas = self.scan(move |reader| reader.quotas_of(directory)).await?;
            let is_unmarked = self.scan(move |reader| {
                let view = reader.view_tables();
                Ok(defaults::concerns(&view, directory)?
                    && !defaults::rule(&view, directory)?.is_mark)
            });
            if is_unmarked.await? {
                let mark = Act::QuotaRule(directory, QuotaRuleChange::Mark);
                self.sessions.change_rule(mark).await?;
                continue;
            }
            match quotas.first().filter(|(own, _)| *own == directory) {
                Some((_, row)) if row.counted.uncounted == 0 => return Ok(Some(directory)),
                Some(_) => sleep(MARK_POLL).await,
                None => {
                    let limits = Some(Limits::default());
                    self.sessions
                        .change_rule(Act::Quota { directory, limits })
                        .await?;
                    count_at_once(self).await;
                }
            }
        }
        Err(FsError::Unavailable(
            "the subtree is still being marked; retry when `dfs quota list` has counted it".into(),
        ))
    }

    /// Rejects any client's link or clone across the border of a subtree. A clone would share whole
    /// pieces, and quotas allow links across their border while they count.
    pub(crate) fn check_border(&self, ticket: Ticket, change: &Change) -> Result<(), FsError> {
        let (from, to) = match change {
            Change::CloneRange { source, inode, .. } => (*source, *inode),
            Change::Link { inode, parent, .. } | Change::LinkUnnamed { inode, parent, .. } => {
                (*inode, *parent)
            }
            Change::Rename { parent, .. } if let Some(inode) = change.renames_unnamed() => {
                (inode, *parent)
            }
            _ => return Ok(()),
        };
        if !self.trust.is_secured() || self.reader.has_answered(ticket)? {
            return Ok(());
        }
        match self.subtree_of(from)? == self.subtree_of(to)? {
            true => Ok(()),
            false => Err(FsError::CrossesQuota),
        }
    }

    /// The nearest directory above an inode to which a client is limited.
    fn subtree_of(&self, inode: InodeId) -> Result<Option<InodeId>, FsError> {
        let quotas = self.reader.quotas_of(inode)?;
        let mut directories = quotas.into_iter().map(|(directory, _)| directory);
        Ok(directories.find(|directory| self.trust.uses_subtree(*directory)))
    }
}
