//! Advances the number of the block keys every hour of a master's monotonic clock (T7).
//!
//! Minions accept the previous number too, so a capability lasts between one and two hours.

use super::state::TrustState;
use dfs_meta::command::Act;
use dfs_proto::error::FsError;
use std::{sync::atomic::Ordering, time::Duration};

/// How long one key number signs capabilities.
const PERIOD: Duration = Duration::from_secs(3600);

impl TrustState {
    /// Rotates the keys of a secured file system if they are due. The timer outlives a leadership.
    pub(crate) async fn rotate_if_due(&self, now: Duration) -> Result<(), FsError> {
        let since = self.secrets.key_number_since(self.key_number(), now);
        if self.is_secured() && now >= since + PERIOD {
            self.rotate_block_keys(1).await?;
            self.secrets.key_number_since(self.key_number(), now);
        }
        Ok(())
    }

    /// The number of the block keys that sign capabilities now.
    pub fn key_number(&self) -> u64 {
        self.key_number.load(Ordering::Relaxed)
    }

    /// Advances the block keys. Two steps expire all capabilities with each minion's next heartbeat.
    pub async fn rotate_block_keys(&self, steps: u64) -> Result<(), FsError> {
        self.act(Act::RotateKeys { steps }).await?;
        self.key_number
            .fetch_max(self.reader.key_number()?, Ordering::Relaxed);
        Ok(())
    }
}
