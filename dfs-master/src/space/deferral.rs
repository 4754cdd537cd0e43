//! Keeps deferred creations within the quotas of inodes (W5). Space grants do the same for bytes.
//!
//! A session creates at most its leased ids before it asks again. Write leases below a quota
//! therefore last only while the ids of all sessions would fit.

use super::state::SpaceState;
use dfs_proto::{error::FsError, id::InodeId, session::batch::LEASED_IDS_MAX};

impl SpaceState {
    /// Whether a session may get write leases below `quota`. If so, the quota is watched from now on.
    pub(crate) fn admits_deferral(&self, quota: InodeId) -> Result<bool, FsError> {
        // The second margin prevents a recall right after the grant.
        let admits = self.has_margin(quota, 2)?;
        self.deferring.lock().extend(admits.then_some(quota));
        Ok(admits)
    }

    /// Ends write-behind if a watched quota is nearly full: that of a `directory`, or any for `None`.
    pub(crate) async fn review_deferral(&self, directory: Option<InodeId>) -> Result<(), FsError> {
        let is_watching = !self.deferring.lock().is_empty();
        if !is_watching || directory.map_or(Ok(false), |one| self.has_margin(one, 1))? {
            return Ok(());
        }
        let (watched, mut tight) = (self.deferring.lock().clone(), Vec::new());
        for quota in watched {
            tight.extend((!self.has_margin(quota, 1)?).then_some(quota));
        }
        if !tight.is_empty() {
            let _no_new_leases = self.sessions.rule_changes.clone();
            self.sessions.stop_deferring().await?;
            self.deferring.lock().retain(|quota| !tight.contains(quota));
        }
        Ok(())
    }

    /// Whether each quota above a directory holds, and has room for all leased ids so many `times`.
    fn has_margin(&self, directory: InodeId, times: u64) -> Result<bool, FsError> {
        let margin = times * LEASED_IDS_MAX * self.sessions.table.lock().len() as u64;
        let quotas = match self.reader.quotas_of(directory) {
            Err(FsError::Stale(_)) => {
                self.deferring.lock().remove(&directory);
                Vec::new()
            }
            quotas => quotas?,
        };
        Ok(quotas.iter().all(|(_, row)| {
            row.limits
                .inodes
                .is_none_or(|limit| row.counted.inodes + margin < limit)
                && row
                    .limits
                    .bytes
                    .is_none_or(|limit| row.counted.bytes <= limit)
        }))
    }
}
