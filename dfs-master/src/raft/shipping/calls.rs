//! The calls of the facade that serve standby copies. Only a lone voter makes them.

use super::ranges::{Kinship, Stretch};
use crate::raft::{
    fault::{GroupError, stopped},
    group::Group,
};
use bytes::Bytes;
use dfs_host::threads;
use dfs_proto::log::{LogEnd, record::Spot};

impl Group {
    /// Compares a standby copy with this log.
    pub fn kinship(&self, copy: &LogEnd) -> Result<Kinship, GroupError> {
        let LogEnd {
            end, chain, index, ..
        } = *copy;
        let kinship = self
            .shared
            .journal
            .with(|log| log.kinship(end, chain, index));
        kinship.map_err(stopped)
    }

    /// The synced end of the log, for the leader of `epoch`.
    pub fn synced_end(&self, epoch: u64) -> Result<Option<LogEnd>, GroupError> {
        // Read first: a later index could lie beyond the position.
        let index = *self.shared.journal.synced().borrow();
        let synced = self.shared.journal.with(|log| log.synced_chain());
        Ok(synced.map_err(stopped)?.map(|(end, chain)| LogEnd {
            epoch,
            end,
            chain,
            index,
        }))
    }

    /// Reads at most `most` synced bytes at `from`, and returns them with their position. Returns
    /// `None` if they are not yet synced or already purged.
    pub async fn stretch(
        &self,
        from: Spot,
        most: u32,
    ) -> Result<Option<(Spot, Bytes)>, GroupError> {
        let there = self.shared.journal.with(|log| Ok(log.stretch(from)));
        let Some(Stretch { at, bytes, file }) = there.map_err(stopped)? else {
            return Ok(None);
        };
        let read = move || {
            let mut part = vec![0; usize::try_from(bytes.min(most)).expect("32 bits")];
            let read = file.read_at(&mut part, u64::from(at.offset));
            read.map(|read| (read == part.len()).then_some(part))
        };
        // An old segment may not be in the page cache.
        let read = threads::blocking(read).await.map_err(stopped)?;
        let Some(part) = read.map_err(stopped)? else {
            return Ok(None);
        };
        let is_still = self
            .shared
            .journal
            .with(|log| Ok(log.has_segment(at.segment)));
        Ok(is_still.map_err(stopped)?.then(|| (at, part.into())))
    }

    /// The segment of the log with the entry after `index`; the newest if there is none yet.
    pub async fn segment_after(&self, index: u64) -> Result<u32, GroupError> {
        let found = self
            .shared
            .journal
            .with_free(move |log| Ok(log.segment_after(index)));
        found.await.map_err(stopped)
    }

    /// Retains segments from `from` on for standby minions, up to 64 MiB.
    pub fn hold(&self, from: u32) -> Result<(), GroupError> {
        let held = self.shared.journal.with(|log| {
            log.hold(from);
            Ok(())
        });
        held.map_err(stopped)
    }
}
