//! Advances the number of the block keys every hour of the leader's monotonic clock (T7).
//!
//! Minions accept the previous number too, so a capability lasts between one and two hours.

use crate::engine::leader::Leader;
use dfs_proto::error::FsError;
use std::time::Duration;

/// How long one key number signs capabilities.
const PERIOD: Duration = Duration::from_secs(3600);

/// The time of this leader's last rotation.
#[derive(Debug, Default)]
pub(super) struct Rotation(Option<Duration>);

impl Rotation {
    /// Rotates the keys of a secured file system if they are due.
    pub(super) async fn step(&mut self, leader: &Leader, now: Duration) -> Result<(), FsError> {
        if leader.trust.is_secured() && now >= self.0.unwrap_or(leader.since) + PERIOD {
            leader.rotate_block_keys(1).await?;
            self.0 = Some(now);
        }
        Ok(())
    }
}
