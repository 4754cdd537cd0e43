//! Drops expired leases and those of ended sessions, one shard at a time.

use super::{Leases, SHARDS};
use dfs_proto::id::SessionId;
use std::{collections::BTreeSet, time::Duration};

/// How long the counts of a directory's recalls outlast the last one.
const COUNTED_FOR: Duration = Duration::from_secs(60);

impl Leases {
    /// Advances to the next shard and returns all sessions that may hold leases there.
    pub fn holders_to_sweep(&mut self) -> BTreeSet<SessionId> {
        self.swept = (self.swept + 1) % SHARDS;
        let held = self.shards[self.swept].values();
        let writers = held.filter_map(|held| Some(held.writer?.session));
        writers.chain(self.sessions()).collect()
    }

    /// Drops the current shard's expired leases and those of ended sessions.
    pub fn sweep(&mut self, now: Duration, is_open: impl Fn(SessionId) -> bool) {
        self.readers.sweep(self.swept, now, &is_open);
        self.permitted.sweep(self.swept, now, &is_open);
        self.shards[self.swept].retain(|_, held| {
            held.writer = held.writer.filter(|writer| is_open(writer.session));
            if now > held.recalled + COUNTED_FOR {
                held.quick_recalls = 0;
            }
            !held.is_idle()
        });
    }
}
