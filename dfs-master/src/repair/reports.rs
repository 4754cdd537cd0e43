//! Acts on what minions report: finished orders, and the replicas that they hold or lack.

use super::{
    cold,
    compare::{Remedy, missing, remedy},
    jobs::FollowUp,
    state::{PAGE, Repair},
};
use crate::paged;
use dfs_meta::{
    cold::form,
    command::ReplicaNews,
    reader::{BlockRow, BlockState, Holes, ReplicaHealth},
    tables::{rows::StripeRow, txn::Rows},
};
use dfs_proto::{
    block::ReplicaState,
    error::FsError,
    id::{BlockId, MinionId},
    minion::{Finished, Task},
};

pub(super) type News = Vec<(BlockId, MinionId, ReplicaNews)>;

impl Repair {
    /// Processes an order's result. A failure is logged, and the next scan of the block reissues
    /// the order.
    pub(crate) fn finish(&self, minion: MinionId, finished: &Finished, news: &mut News) {
        let Some((task, follow_up)) = self.jobs.lock().finish(minion, finished, self.now()) else {
            return;
        };
        let block = finished.block;
        let mut log = |change| news.push((block, minion, change));
        match follow_up {
            FollowUp::Log(change) => {
                if matches!(
                    task,
                    Task::Drop { .. } | Task::Copy { .. } | Task::Rebuild { .. }
                ) {
                    self.replicas.damaged.lock().remove(&(block, minion));
                }
                log(change);
            }
            FollowUp::Unsealed { ordered, found } if ordered > 0 && self.may_be_the_best(block) => {
                // Possibly no replica reaches the sealed length. Record this one, even if it is
                // missing.
                self.jobs.lock().record_length(block, minion, found);
            }
            FollowUp::Unsealed { found: Some(_), .. } => log(ReplicaNews::Worthless),
            FollowUp::Unsealed { found: None, .. } => log(ReplicaNews::Lost),
            // A pending seal blocks re-replication.
            FollowUp::Stuck if self.is_replaceable(block, minion) => log(ReplicaNews::Worthless),
            FollowUp::Stuck | FollowUp::Nothing => {}
        }
        match &finished.outcome {
            Ok(Some(state)) if state.damaged && self.is_listed(block, minion) => {
                self.replicas.note_damaged(block, minion);
            }
            Ok(_) => {}
            // The block keeps its form, and may have been removed meanwhile.
            Err(why) if block.is_shard() && self.cold.lock().fail_order(minion, block) => {
                tracing::info!(%block, %minion, task = task.name(), "a conversion is abandoned: {why}");
            }
            Err(why) => tracing::warn!(%block, %minion, task = task.name(), "order failed: {why}"),
        }
    }

    /// Counts the damaged replicas, and drops the marks that a late report has set on removed ones.
    pub(crate) fn count_damaged(&self) -> u64 {
        let mut damaged = self.replicas.damaged.lock();
        damaged.retain(|(block, minion)| self.is_listed(*block, *minion));
        // No read of a present file meets the remains of a salvaged block.
        let is_salvaged = |block: BlockId| {
            let found = self.replicas.findings.lock().results.get(&block).cloned();
            found.is_some_and(|found| found.is_spoiled)
                && self.reader.is_present(block) == Ok(false)
        };
        let block_of = |file| self.block_of(file).unwrap_or(file);
        damaged
            .iter()
            .filter(|(file, _)| !is_salvaged(block_of(*file)))
            .count() as u64
    }

    /// The block of a replica or shard.
    fn block_of(&self, file: BlockId) -> Option<BlockId> {
        let view = self.reader.view_tables();
        let of_stripe = |(id, _)| Some(view.row::<StripeRow>(id).ok()??.outline.block);
        file.as_shard().map_or(Some(file), of_stripe)
    }

    /// Whether a block's form lists the replica or shard. No repair clears the damage of an unlisted replica.
    fn is_listed(&self, block: BlockId, minion: MinionId) -> bool {
        let form = self
            .block_of(block)
            .and_then(|owner| form(&self.reader.view_tables(), owner).ok()?);
        form.is_some_and(|form| {
            form.files()
                .any(|(file, of, _)| (file, of) == (block, minion))
        })
    }

    /// Whether another live minion holds a whole replica.
    fn is_replaceable(&self, block: BlockId, minion: MinionId) -> bool {
        let row = self.reader.block(block).ok().flatten();
        let roster = self.minions.roster.lock();
        let mut replicas = row.iter().flat_map(|row| &row.replicas);
        replicas.any(|(of, health)| {
            *of != minion && *health == ReplicaHealth::Whole && roster.is_alive(*of)
        })
    }

    /// Whether no replica is whole, so that measured lengths may decide the block's length. An
    /// unreadable row counts as a missing block: replica news changes neither.
    fn may_be_the_best(&self, block: BlockId) -> bool {
        let row = self.reader.block(block).ok().flatten();
        row.is_some_and(|row| !row.is_kept())
    }

    pub(crate) fn act_on(
        &self,
        minion: MinionId,
        block: BlockId,
        remedy: Remedy,
        news: &mut News,
    ) -> Result<(), FsError> {
        // Such a replica counts until a seal, which never comes if all replicas are like it.
        if matches!(remedy, Remedy::End | Remedy::Order(Task::Seal { .. })) {
            let mut findings = self.replicas.findings.lock();
            match self.recovered.is_some_and(|one| block.epoch() < one.epoch) {
                true => findings.distrust(block),
                false => findings.doubt(block),
            }
        }
        match remedy {
            Remedy::Nothing => {}
            Remedy::Spare => self.replicas.spare(block, minion),
            Remedy::Record(what) => news.push((block, minion, what)),
            Remedy::Order(task) => {
                let mut jobs = self.jobs.lock();
                // The minion deletes an unfinished copy itself, and a finished one is compared on
                // completion.
                let is_copied = jobs.orders.copies(minion, block);
                let goes = !is_copied || !matches!(task, Task::Drop { .. });
                if goes {
                    jobs.orders.issue_or_have_reported(minion, block, task);
                }
            }
            Remedy::End => {
                self.ending.lock().insert(block);
            }
            Remedy::Punch => {
                // The ticks order a pending punch after the readers' grace period.
                let holes = self.reader.holes(block)?;
                let due = !self.reader.has_pending_punch(block)?;
                let mut jobs = self.jobs.lock();
                // A running copy is compared on completion.
                let due = due && !jobs.orders.copies(minion, block);
                if let Some(Holes { count, ranges }) = holes.filter(|_| due) {
                    jobs.orders.issue_or_have_reported(
                        minion,
                        block,
                        Task::Punch { count, ranges },
                    );
                }
            }
        }
        Ok(())
    }

    pub(crate) fn compare(
        &self,
        minion: MinionId,
        replicas: &[ReplicaState],
        news: &mut News,
    ) -> Result<(), FsError> {
        for held in replicas {
            if held.block.is_shard() {
                cold::upkeep::compare(self, minion, held, news)?;
                continue;
            }
            let row = self.reader.block(held.block)?;
            // Invented replicas must not fill the bounded list of damage (T11).
            let mut holders = row.iter().flat_map(|row| &row.replicas);
            if held.damaged && holders.any(|(of, _)| *of == minion) {
                self.replicas.note_damaged(held.block, minion);
            }
            if row.as_ref().is_some_and(|row| held.punched > row.punched) {
                // The tables were rolled back, and may refer to the replica's holes.
                self.replicas.findings.lock().distrust(held.block);
            }
            let goes = row
                .as_ref()
                .is_none_or(|row| row.state == BlockState::Collecting);
            let may_be_lost = row.is_none() && self.may_be_lost(held.block);
            // Never drop a block that a file references, regardless of its row.
            if may_be_lost || goes && self.reader.is_used(held.block)? {
                self.replicas.spare(held.block, minion);
                continue;
            }
            let remedy = remedy(minion, held, row.as_ref());
            if let (Some(row), Remedy::Order(Task::Drop { .. })) = (&row, &remedy)
                && !goes
                && !self.is_whole_beside(held.block, row, minion)
            {
                // Even a bad replica may be the last one.
                continue;
            }
            // A block that was open in a backup may have left all minions that its row names.
            let is_restored = self
                .recovered
                .is_some_and(|one| held.block.epoch() < one.epoch);
            if remedy == Remedy::Spare && is_restored && !held.damaged {
                let length = held.length;
                news.push((held.block, minion, ReplicaNews::Copied { length }));
            }
            self.act_on(minion, held.block, remedy, news)?;
        }
        Ok(())
    }

    /// Compares finished copies with the tables: the block may have been punched or become garbage
    /// meanwhile.
    pub(crate) async fn compare_copied(
        &self,
        minion: MinionId,
        finished: &[Finished],
    ) -> Result<(), FsError> {
        let copied = finished
            .iter()
            .filter_map(|one| *one.outcome.as_ref().ok()?);
        let sealed: Vec<ReplicaState> = copied.filter(|state| state.sealed).collect();
        let mut news = Vec::new();
        self.compare(minion, &sealed, &mut news)?;
        self.log_news(news).await
    }

    /// Finds blocks in `(from, to]` that the minion should hold but did not report.
    pub(crate) async fn find_missing(
        &self,
        minion: MinionId,
        from: BlockId,
        to: BlockId,
        named: &[ReplicaState],
        news: &mut News,
    ) -> Result<(), FsError> {
        cold::upkeep::find_missing(self, minion, (from, to), named, news).await?;
        let mut after = from;
        loop {
            let applied = self.reader.applied();
            let mut page =
                paged::query(&self.reader, move |reader| reader.blocks(after, PAGE)).await?;
            if self.reader.applied() != applied {
                page = self.reader.blocks(after, PAGE)?;
            }
            let Some((last, _)) = page.last() else {
                return Ok(());
            };
            after = *last;
            let unnamed = |(block, _): &&(BlockId, BlockRow)| {
                *block <= to
                    && named
                        .binary_search_by_key(block, |held| held.block)
                        .is_err()
            };
            for (block, row) in page.iter().filter(unnamed) {
                if row.state == BlockState::Collecting && self.reader.is_used(*block)? {
                    continue;
                }
                self.act_on(minion, *block, missing(minion, row), news)?;
            }
            if news.len() >= PAGE {
                // Log in batches: a whole disk may be gone, and one large command would block the
                // applier.
                self.log_news(std::mem::take(news)).await?;
            }
            if after >= to {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
    }
}
