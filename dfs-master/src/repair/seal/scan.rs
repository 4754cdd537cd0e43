//! Scans the open blocks, and seals those whose writer is gone or that need other replicas.

use super::steps::{self, Settling, next};
use crate::{
    minions::Candidate,
    paged,
    repair::state::{PAGE, Repair, STEPS_MAX, Unsettled},
    space::needs_seal,
};
use dfs_meta::{
    blocks::uses,
    command::{Act, Outcome},
    reader::{BlockRow, BlockState, Reader},
    tables::{
        rows::{RedoRow, SessionRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, SessionId},
    minion::Liveness,
    session::Event,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long an open block may stay under-replicated while another minion is available. Its writer
/// may have avoided a slow minion, and will try it again.
const UNDER_REPLICATED_MAX: Duration = Duration::from_secs(20);

/// How long a block may stay open. The scrub verifies only sealed blocks.
const OPEN_MAX: Duration = Duration::from_secs(24 * 3600);

/// The most references of a block that are read before its seal: those of a block of the smallest files.
const USES_READ_MAX: usize = 1 << 14;

/// The state that the scan carries from one tick to the next.
#[derive(Debug, Default)]
pub(crate) struct Sealing {
    asked_to_seal: BTreeSet<BlockId>,
    settling: Round,
    /// Open blocks that could have more copies, and since when.
    under_replicated: BTreeMap<BlockId, Duration>,
    /// The time at which this leader first saw each open block.
    opened: BTreeMap<BlockId, Duration>,
}

/// The cursor and findings of a scan of unsettled blocks, which may span several ticks.
#[derive(Debug, Default)]
struct Round {
    after: Option<(SessionId, BlockId)>,
    /// Blocks marked for early sealing when the scan began.
    ending: BTreeSet<BlockId>,
    found: Unsettled,
    soon: BTreeSet<(SessionId, BlockId)>,
    under_replicated: BTreeMap<BlockId, Duration>,
    opened: BTreeMap<BlockId, Duration>,
}

impl Sealing {
    /// Preloads the blocks of the next step (M21).
    async fn preload(&self, repair: &Repair) -> Result<(), FsError> {
        let after = self.settling.after.unwrap_or((SessionId(0), BlockId(0)));
        let next_blocks = paged::query(&repair.reader, move |reader| {
            reader.unsettled(after, PAGE * STEPS_MAX)
        })
        .await?;
        repair
            .preload(next_blocks.into_iter().map(|(_, block)| block).collect())
            .await;
        Ok(())
    }

    /// Scans unsettled blocks and advances each by one step.
    pub(crate) async fn step(&mut self, repair: &Repair) -> Result<(), FsError> {
        self.preload(repair).await?;
        let mut round = std::mem::take(&mut self.settling);
        if round.after.is_none() {
            round.ending = repair.ending.lock().clone();
        }
        let mut steps = Vec::new();
        let mut is_over = false;
        let dormant = repair.sessions.table.lock().dormant(repair.now());
        for _ in 0..STEPS_MAX {
            let after = round.after.unwrap_or((SessionId(0), BlockId(0)));
            let page = repair.reader.unsettled(after, PAGE)?;
            let Some(last) = page.last() else {
                is_over = true;
                break;
            };
            round.after = Some(*last);
            for (session, block) in page {
                let row = repair.reader.block(block)?;
                let Some(row) = row.filter(|row| row.session == session) else {
                    continue;
                };
                // A dormant writer continues in new blocks when it resumes.
                let is_open = repair.sessions.table.lock().is_open(session);
                let gone = (!is_open
                    || dormant.contains(&session)
                    || repair.sessions.has_abandoned(session, block)?)
                    && !repair.jobs.lock().is_compaction_target(block);
                let span = repair.reader.view_tables().row::<RedoRow>(session)?;
                if span.is_some_and(|span| span.block == block) && gone {
                    // Its replay seals it (R5).
                    round.found.waiting.push(block);
                    continue;
                }
                if gone && row.state == BlockState::Open {
                    round.found.waiting.push(block);
                    round.found.fenced.extend((!is_open).then_some(session));
                } else if row.state == BlockState::Open
                    && self.is_due(repair, block, &row, &mut round)
                {
                    round.soon.insert((session, block));
                }
                let lengths = repair.jobs.lock().lengths(block);
                let is_unused =
                    gone && row.state == BlockState::Open && !repair.reader.is_used(block)?;
                let roster = repair.minions.roster.lock();
                match next(&row, gone, &lengths, |minion| roster.liveness(minion)) {
                    // The block's minions may never return.
                    Settling::Wait if is_unused => {
                        let (measured, waited) = (Vec::new(), true);
                        steps.push((block, Settling::Seal { measured, waited }));
                    }
                    Settling::Wait => {}
                    step => steps.push((block, step)),
                }
            }
        }
        match is_over {
            true => self.finish_round(repair, round),
            false => self.settling = round,
        }
        take_all(repair, steps).await
    }

    /// Publishes a finished scan's findings and asks writers to seal.
    fn finish_round(&mut self, repair: &Repair, round: Round) {
        let Round {
            ending,
            mut found,
            soon,
            under_replicated,
            opened,
            ..
        } = round;
        for (session, block) in &soon {
            if !self.asked_to_seal.contains(block) {
                repair
                    .sessions
                    .table
                    .lock()
                    .send_event(*session, Event::SealSoon(*block));
            }
        }
        (self.under_replicated, self.opened) = (under_replicated, opened);
        repair.ending.lock().retain(|block| !ending.contains(block));
        self.asked_to_seal = soon.into_iter().map(|(_, block)| block).collect();
        found.fenced.dedup();
        *repair.replicas.unsettled.lock() = found;
    }

    /// Whether the writer of an open block should seal it.
    fn is_due(&self, repair: &Repair, block: BlockId, row: &BlockRow, round: &mut Round) -> bool {
        let opened = self.opened.get(&block).copied().unwrap_or(repair.now());
        round.opened.insert(block, opened);
        self.is_under_replicated(repair, block, row, &mut round.under_replicated)
            || repair.now() >= opened + OPEN_MAX
            || round.ending.contains(&block)
            || needs_seal(&repair.space, row)
            || should_seal_early(repair, block, row)
    }

    /// Whether an open block has been under-replicated for too long. Records when that began.
    fn is_under_replicated(
        &self,
        repair: &Repair,
        block: BlockId,
        row: &BlockRow,
        under_replicated: &mut BTreeMap<BlockId, Duration>,
    ) -> bool {
        if !lacks_copies(repair, row) {
            return false;
        }
        let now = repair.now();
        let since = self.under_replicated.get(&block).copied().unwrap_or(now);
        under_replicated.insert(block, since);
        now.saturating_sub(since) >= UNDER_REPLICATED_MAX
    }
}

async fn take_all(repair: &Repair, steps: Vec<(BlockId, Settling)>) -> Result<(), FsError> {
    if !steps.is_empty() {
        // Orders may depend only on synced log entries.
        repair.settled().await?;
    }
    // A block that cannot be sealed must not hold up the rest.
    let mut first = Ok(());
    for (block, step) in steps {
        let taken = take(repair, block, step).await;
        if matches!(taken, Err(FsError::Unavailable(_))) {
            return taken;
        }
        first = first.and(taken);
    }
    first
}

/// Whether an open block should be sealed early, since only sealed blocks can gain or drop
/// replicas. The reasons are a silent or draining minion, a lost or damaged replica, or a changed
/// policy.
fn should_seal_early(repair: &Repair, block: BlockId, row: &BlockRow) -> bool {
    let minions = || row.replicas.iter().map(|(minion, _)| *minion);
    if row.counting().count() < row.replicas.len() {
        return true;
    }
    let is_damaged = {
        let damaged = repair.replicas.damaged.lock();
        minions().any(|minion| damaged.contains(&(block, minion)))
    };
    is_damaged || on_shaky_minion(repair, row) || has_other_copies(repair, row)
}

/// Whether a block has too many replicas, or too few because its wanted copies rose after
/// placement.
fn has_other_copies(repair: &Repair, row: &BlockRow) -> bool {
    row.replicas.len() > wanted_copies(repair, row) || row.outgrown && lacks_copies(repair, row)
}

fn wanted_copies(repair: &Repair, row: &BlockRow) -> usize {
    let usual = usize::try_from(repair.minions.copies(None).wanted).unwrap_or(usize::MAX);
    row.wants
        .copies(usual, repair.minions.roster.lock().staying())
}

/// Whether a block has fewer replicas than it should, and there is a minion for one more.
fn lacks_copies(repair: &Repair, row: &BlockRow) -> bool {
    if row.replicas.len() >= wanted_copies(repair, row) {
        return false;
    }
    let block_bytes = u64::from(BLOCK_BYTES_MAX);
    let has = |minion| row.replicas.iter().any(|(of, _)| *of == minion);
    let takes = |one: &Candidate| one.liveness == Liveness::Alive && one.free >= block_bytes;
    let candidates = repair.minions.roster.lock().candidates();
    candidates.iter().any(|one| takes(one) && !has(one.minion))
}

fn on_shaky_minion(repair: &Repair, row: &BlockRow) -> bool {
    let roster = repair.minions.roster.lock();
    row.replicas
        .iter()
        .any(|(minion, _)| !roster.is_alive(*minion) || roster.drains(*minion))
}

/// The end of the bytes that files use of a block, if it is cheap to find and no commit can raise it.
fn final_end(reader: &Reader, block: BlockId) -> Result<Option<u32>, FsError> {
    let view = reader.view_tables();
    let Some(row) = view.row::<BlockRow>(block)? else {
        return Ok(None);
    };
    if view.has::<SessionRow>(row.session)? {
        return Ok(None);
    }
    let all = uses::page(&view, uses::whole(block), None, USES_READ_MAX)?;
    let end = all.iter().map(|one| one.extent.block_end()).max();
    Ok((all.len() < USES_READ_MAX).then_some(end.unwrap_or(0)))
}

async fn take(repair: &Repair, block: BlockId, step: Settling) -> Result<(), FsError> {
    match step {
        Settling::Wait => {}
        Settling::Order(minions, task) => {
            let mut jobs = repair.jobs.lock();
            for minion in minions {
                jobs.orders.issue(minion, block, task.clone());
            }
        }
        Settling::Seal { measured, .. } if steps::may_be_longer(repair, block, &measured)? => {}
        Settling::Seal { measured, waited } => {
            let used = paged::query(&repair.reader, move |reader| final_end(reader, block)).await?;
            let outcome = repair
                .act(Act::SealMeasured {
                    block,
                    measured,
                    waited,
                })
                .await?;
            if let Outcome::Sealed(Some(length)) = outcome {
                tracing::info!(%block, length, "sealed a block whose writer is gone");
                if used.is_none_or(|end| end > length) {
                    // Files may have shrunk, and the sessions that cache their sizes are unknown.
                    repair.sessions.table.lock().broadcast(&Event::ForgetAll);
                }
                repair.jobs.lock().discard_lengths_from(block, length);
            }
        }
    }
    Ok(())
}
