//! Checks the replicas of every block, and scans the minions for stray replicas. Suspected faults
//! are rechecked, because concurrent activity causes transient ones.

use super::{
    asker::Asker,
    judge::{self, Fault, Seen},
    minions::Minions,
};
use crate::shared::{
    admin::{Admin, ask_patiently},
    failure::Failure,
};
use dfs_host::progress::{Progress, Unit};
use dfs_proto::{
    block::ReplicaState,
    id::{BlockId, MinionId},
    service::{BLOCKS_PER_ANSWER_MAX, BlockRecord, Standing},
};
use futures::{StreamExt, stream};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::sleep;

/// Consecutive observations that confirm a fault.
const LOOKS: usize = 4;
/// Delay between rechecks: two heartbeats, so that a minion can receive its orders.
const RECHECK_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of replicas inspected concurrently.
const AT_ONCE: usize = 64;

/// Totals of a block check.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Tally {
    pub(super) blocks: u64,
    pub(super) replicas: u64,
    /// Replicas that could not be inspected.
    pub(super) unseen: u64,
    /// Payload bytes that were read.
    pub(super) bytes: u64,
}

/// A check of blocks.
pub(super) struct Blocks<'a> {
    pub(super) minions: &'a Minions<'a>,
    /// Whether replica data is read and verified.
    pub(super) read: bool,
    pub(super) tally: Tally,
    /// The blocks and shards that may lack bytes of their files.
    pub(super) doubtful: BTreeSet<BlockId>,
}

/// Blocks to recheck, each with whether its data must be read again. Damage needs no second read,
/// because the minion remembers it.
pub(super) type Suspects = BTreeMap<BlockId, bool>;

/// Marks the fault's block for a recheck.
pub(super) fn suspect(suspects: &mut Suspects, fault: &Fault) {
    let reads = suspects.entry(fault.block).or_default();
    *reads |= fault.wrong == judge::FaultKind::Differs;
}

type Key = (BlockId, Option<MinionId>, judge::FaultKind);

impl Blocks<'_> {
    /// Checks all blocks and returns the confirmed faults.
    pub(super) async fn check(
        &mut self,
        asker: &mut Asker<'_>,
        about: u64,
    ) -> Result<Vec<Fault>, Failure> {
        let mut faults: BTreeMap<Key, Fault> = BTreeMap::new();
        let mut suspects = Suspects::new();
        let progress = Progress::begin("blocks", Unit::Items, Some(about));
        let mut after = BlockId(0);
        loop {
            let most = BLOCKS_PER_ANSWER_MAX;
            let page =
                asker.ask(async |admin| ask_patiently!(admin, "blocks", blocks(after, most)).await);
            let page = page.await?;
            let Some(last) = page.last() else { break };
            after = last.block;
            let all = |_| self.read;
            for (record, seen) in self.look(&page, all, Some(&progress)).await {
                self.count(&record, &seen);
                if judge::is_doubtful(&record, &seen) {
                    self.doubtful.insert(record.block);
                }
                for fault in judge::judge(&record, &seen) {
                    match fault.is_certain() {
                        true => drop(faults.insert(fault.key(), fault)),
                        false => suspect(&mut suspects, &fault),
                    }
                }
            }
        }
        drop(progress);
        let strays = self.strays(asker).await?;
        let confirm = self.confirm(asker, &suspects, &strays).await?;
        faults.extend(confirm.into_iter().map(|fault| (fault.key(), fault)));
        Ok(faults.into_values().collect())
    }

    /// Inspects the replicas of these blocks.
    async fn look(
        &self,
        records: &[BlockRecord],
        reads: impl Fn(BlockId) -> bool,
        progress: Option<&Progress>,
    ) -> Vec<(BlockRecord, BTreeMap<MinionId, Seen>)> {
        let mut found: Vec<(BlockRecord, BTreeMap<MinionId, Seen>)> = records
            .iter()
            .map(|record| (record.clone(), BTreeMap::new()))
            .collect();
        let looks = records.iter().enumerate();
        let looks =
            looks.flat_map(|(n, record)| counting(record).map(move |of| (n, of, record.block)));
        let looking = looks.map(async |(n, minion, block)| {
            let looked = self.minions.look(minion, block, reads(block));
            (n, minion, looked.await)
        });
        let mut left: Vec<usize> = records
            .iter()
            .map(|record| counting(record).count())
            .collect();
        let mut looked = stream::iter(looking).buffer_unordered(AT_ONCE);
        while let Some((n, minion, seen)) = looked.next().await {
            found[n].1.insert(minion, seen);
            left[n] -= 1;
            if let Some(progress) = progress.filter(|_| left[n] == 0) {
                progress.more(1);
            }
        }
        drop(looked);
        found
    }

    fn count(&mut self, record: &BlockRecord, seen: &BTreeMap<MinionId, Seen>) {
        self.tally.blocks += u64::from(!record.block.is_shard());
        for seen in seen.values() {
            self.tally.replicas += 1;
            match seen {
                Seen::There(looked) if self.read => {
                    self.tally.bytes += u64::from(looked.replica.length);
                }
                Seen::Unseen if !record.goes => self.tally.unseen += 1,
                _ => {}
            }
        }
    }

    /// Returns suspected strays: replicas that minions hold but the master does not count.
    async fn strays(
        &self,
        asker: &mut Asker<'_>,
    ) -> Result<BTreeSet<(MinionId, BlockId)>, Failure> {
        let mut strays = BTreeSet::new();
        for minion in self.minions.numbers() {
            let mut after = BlockId(0);
            while let Some(held) = self.minions.held(minion, after).await {
                let Some(last) = held.last() else { break };
                after = last.block;
                for part in held.chunks(BLOCKS_PER_ANSWER_MAX as usize) {
                    let faults = compare(asker, minion, part).await?;
                    strays.extend(faults.iter().map(|fault| (minion, fault.block)));
                }
            }
        }
        Ok(strays)
    }

    /// Rechecks suspects and strays repeatedly, and returns the faults that persist.
    async fn confirm(
        &self,
        asker: &mut Asker<'_>,
        suspects: &Suspects,
        strays: &BTreeSet<(MinionId, BlockId)>,
    ) -> Result<Vec<Fault>, Failure> {
        let mut last: Option<BTreeMap<Key, Fault>> = None;
        for _ in 1..LOOKS {
            if last.as_ref().is_some_and(BTreeMap::is_empty)
                || (suspects.is_empty() && strays.is_empty())
            {
                return Ok(Vec::new());
            }
            sleep(RECHECK_DELAY).await;
            let now = self.once_more(asker, suspects, strays).await?;
            let now: BTreeMap<Key, Fault> =
                now.into_iter().map(|fault| (fault.key(), fault)).collect();
            last = Some(match last {
                None => now,
                Some(before) => {
                    let stays = |key: &Key| before.contains_key(key);
                    now.into_iter().filter(|(key, _)| stays(key)).collect()
                }
            });
        }
        Ok(last.unwrap_or_default().into_values().collect())
    }

    /// Rechecks the given blocks and stray replicas once.
    pub(super) async fn once_more(
        &self,
        asker: &mut Asker<'_>,
        blocks: &Suspects,
        strays: &BTreeSet<(MinionId, BlockId)>,
    ) -> Result<Vec<Fault>, Failure> {
        let mut faults = Vec::new();
        let all: Vec<BlockId> = blocks.keys().copied().collect();
        let reads = |block| blocks.get(&block).copied().unwrap_or(false);
        for part in all.chunks(BLOCKS_PER_ANSWER_MAX as usize) {
            let records = asker.records(part).await?;
            for (record, seen) in self.look(&records, reads, None).await {
                faults.extend(judge::judge(&record, &seen));
            }
        }
        for (minion, block) in strays {
            if let Some(held) = self.minions.measure(*minion, *block).await {
                faults.extend(compare(asker, *minion, &[held]).await?);
            }
        }
        Ok(faults)
    }
}

/// Returns the minions whose replica of the block is not marked lost.
fn counting(record: &BlockRecord) -> impl Iterator<Item = MinionId> {
    let replicas = record.replicas.iter();
    let counting = replicas.filter(|of| of.standing != Standing::Lost);
    counting.map(|of| of.minion)
}

/// Returns a fault for each of these replicas that the minion should not hold.
async fn compare(
    asker: &mut Asker<'_>,
    minion: MinionId,
    held: &[ReplicaState],
) -> Result<Vec<Fault>, Failure> {
    let ids: Vec<BlockId> = held.iter().map(|replica| replica.block).collect();
    let records = asker.records(&ids).await?;
    let of = |block| {
        records
            .iter()
            .find(|record: &&BlockRecord| record.block == block)
    };
    let spares_before = match records.len() < held.len() {
        true => asker.ask(Admin::fleet).await?.spares_before,
        false => 0,
    };
    let faults = held
        .iter()
        .filter(|replica| of(replica.block).is_some() || replica.block.epoch() >= spares_before)
        .filter_map(|replica| judge::held(minion, replica, of(replica.block)));
    Ok(faults.collect())
}
