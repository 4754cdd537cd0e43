//! Visits the marked stretches of files, and gathers the scattered ones into new blocks.
//!
//! A stretch that cannot be gathered now stays due. The next pass follows after a rest that grows with
//! such stretches, so they take little of the leader's time.

use super::{
    compaction::{self, Begun, Plan},
    garbage::grace_ago,
    state::{PAGE, Repair},
};
use crate::paged;
use dfs_meta::{
    cold::{Form, form},
    command::{Act, MarkChange, Visit},
    reader::{
        BlockState, RANGES_MAX, Reader, Runs, ScatteredRow, Stretch, Taken, Wants, search,
        splits_clones,
    },
};
use dfs_proto::{
    error::FsError,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, InodeId, MinionId},
    minion::{BlockRange, Liveness},
    time::Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// One tick begins no visit after so many extents.
const READ_MAX: usize = 32_768;
/// The rest for each extent of a postponed stretch, and the bounds of a rest.
const REST_PER_EXTENT: Duration = Duration::from_micros(100);
const REST: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(600)];
/// A gather leaves each minion this much space, and an eighth of its data. The moved bytes stay in
/// their old blocks until those are compacted.
const SPARE_BYTES: u64 = 2 * BLOCK_BYTES_MAX as u64;

/// The state of a pass over all marks.
#[derive(Debug, Default)]
pub(crate) struct Gathering {
    after: Option<Stretch>,
    rests_until: Duration,
    /// The extents of this pass's postponed stretches.
    postponed: usize,
}

/// The need of a stretch.
enum Finding {
    /// No gather now. Says whether its mark may go.
    Nothing(bool),
    Later,
    Gather(Vec<BlockRange>, BTreeMap<BlockId, Form>),
}

/// The stretches that share one new block.
#[derive(Default)]
struct Batch {
    plan: Plan,
    taken: Taken,
    /// The bytes that each minion can read from its own disks.
    local: BTreeMap<MinionId, u64>,
    bytes: u64,
}

impl Gathering {
    /// Runs one tick's share. A gather splits old extents, so it waits while the master `is_low` on space.
    pub(crate) async fn step(&mut self, repair: &Repair, is_low: bool) -> Result<(), FsError> {
        let Some((_, now)) = grace_ago(repair) else {
            return Ok(());
        };
        if repair.space.reserve.lock().read_only() {
            return Ok(());
        }
        let found = paged::query(&repair.reader, |reader| Ok(search(&reader.view_tables())?));
        if let Some(found) = found.await? {
            repair.act(Act::Marks(found)).await?;
        }
        // Each gather writes to several minions.
        let most = (repair.minions.roster.lock().staying() / 3).max(1);
        if repair.now() < self.rests_until || repair.jobs.lock().gathers() >= most {
            return Ok(());
        }
        let (mut batch, mut visits) = (Batch::default(), Vec::new());
        self.visit_page(repair, now, &mut batch, &mut visits)
            .await?;
        if !visits.is_empty() {
            repair.act(Act::Marks(MarkChange::Visited(visits))).await?;
        }
        let ranges = batch.plan.sources.len();
        if ranges > 0 && (is_low || batch.begin(repair).await? == Begun::NotNow) {
            self.postponed += ranges;
        }
        if self.after.is_none() {
            let postponed = u32::try_from(std::mem::take(&mut self.postponed));
            let rest = REST_PER_EXTENT * postponed.unwrap_or(u32::MAX);
            self.rests_until = repair.now() + rest.clamp(REST[0], REST[1]);
        }
        Ok(())
    }

    /// Advances the cursor until the page, the batch or the tick's share ends.
    async fn visit_page(
        &mut self,
        repair: &Repair,
        now: Timestamp,
        batch: &mut Batch,
        visits: &mut Vec<Visit>,
    ) -> Result<(), FsError> {
        let after = self.after.unwrap_or(Stretch::around(InodeId(0), 0));
        let page =
            paged::query(&repair.reader, move |reader| reader.scattered(after, PAGE)).await?;
        let mut read = 0;
        for &(stretch, mark) in page.iter().filter(|(_, mark)| mark.is_due(now)) {
            if read >= READ_MAX {
                return Ok(());
            }
            let runs = move |reader: &Reader| Ok(Runs::of(&reader.view_tables(), stretch)?);
            let runs = paged::query(&repair.reader, runs).await?;
            read += runs.extents;
            let visit = |is_last| Visit {
                stretch,
                seen: mark.added,
                is_last,
            };
            match examine(repair, now, (stretch, mark), &runs).await? {
                Finding::Nothing(is_last) => visits.push(visit(is_last)),
                Finding::Later => self.postponed += runs.extents,
                Finding::Gather(sources, forms) => {
                    let is_whole = runs.runs.len() < RANGES_MAX;
                    if !batch.add(repair, (visit(false), is_whole), sources, &forms) {
                        return Ok(());
                    }
                }
            }
            self.after = Some(stretch);
        }
        self.after = page.get(PAGE - 1).map(|(last, _)| *last);
        Ok(())
    }
}

/// Decides on a stretch. Joins its extents, or has its open blocks sealed, if it needs that.
async fn examine(
    repair: &Repair,
    now: Timestamp,
    (stretch, mark): (Stretch, ScatteredRow),
    runs: &Runs,
) -> Result<Finding, FsError> {
    if repair.jobs.lock().is_gathering(stretch) {
        return Ok(Finding::Later);
    }
    let is_resting = mark.is_resting(now);
    let Some(all) = runs.sources(is_resting, |_| true) else {
        if is_resting && runs.needs_join() {
            let join = MarkChange::Join(stretch.inode, stretch.offset);
            repair.act(Act::Marks(join)).await?;
        }
        let is_last = runs.extents == 0 || is_resting && !runs.needs_join();
        return Ok(Finding::Nothing(is_last));
    };
    let blocks = BTreeSet::from_iter(all.iter().map(|range| range.block));
    let read = paged::query(&repair.reader, move |reader| {
        let view = reader.view_tables();
        let forms = blocks
            .iter()
            .filter_map(|block| form(&view, *block).transpose());
        let forms = forms.collect::<Result<Vec<Form>, _>>()?;
        Ok((!splits_clones(&view, stretch.inode, &all)?).then_some(forms))
    });
    let Some(mut forms) = read.await? else {
        return Ok(Finding::Nothing(false));
    };
    let is_open = |form: &&Form| form.row.state == BlockState::Open;
    let open = Vec::from_iter(forms.iter().filter(is_open).map(|form| form.block));
    let (count, time) = (forms.len(), repair.now());
    forms.retain(|form| form.row.is_settled() && repair.jobs.lock().may_gather(form.block, time));
    // A stretch at rest waits for blocks that will soon be ready, because it gets no second gather today.
    let waits = is_resting && forms.len() < count;
    forms.retain(|form| form.copies(|file, minion| repair.can_read(file, minion)) > 0);
    let forms = BTreeMap::from_iter(forms.into_iter().map(|form| (form.block, form)));
    let ready = runs.sources(is_resting, |range| forms.contains_key(&range.block));
    Ok(match ready.filter(|_| !waits) {
        Some(sources) => Finding::Gather(sources, forms),
        None => {
            repair.ending.lock().extend(open);
            Finding::Later
        }
    })
}

impl Batch {
    /// Adds the sources of a stretch, unless they need a block of their own.
    fn add(
        &mut self,
        repair: &Repair,
        visit: (Visit, bool),
        sources: Vec<BlockRange>,
        forms: &BTreeMap<BlockId, Form>,
    ) -> bool {
        let wants = (forms.values()).fold(Wants::default(), |all, form| all.and(form.row.wants));
        let bytes: u64 = sources.iter().map(|range| u64::from(range.bytes())).sum();
        let fits = wants == self.plan.wants
            && self.bytes + bytes <= BLOCK_BYTES_MAX.into()
            && self.plan.sources.len() + sources.len() <= RANGES_MAX
            && !sources.iter().any(|range| self.taken.overlaps(range));
        if !fits && !self.plan.sources.is_empty() {
            return false;
        }
        for range in &sources {
            self.taken.add(range);
            for (minion, _) in forms[&range.block].row.counting() {
                *self.local.entry(*minion).or_default() += u64::from(range.bytes());
            }
        }
        let copies = forms.values().map(|form| compaction::copies(repair, form));
        self.plan.copies = copies.fold(self.plan.copies, usize::max);
        (self.plan.wants, self.bytes) = (wants, self.bytes + bytes);
        self.plan.sources.extend(sources);
        self.plan.visits.push(visit);
        true
    }

    /// Orders the gather from the idle minion that has most of its bytes.
    async fn begin(mut self, repair: &Repair) -> Result<Begun, FsError> {
        let (minions, _) = repair.planning_inputs();
        let (roomy, cramped): (Vec<_>, Vec<_>) = minions.iter().partition(|one| {
            let needed = one.used + one.used / 8 + SPARE_BYTES;
            one.usable >= needed && one.free >= SPARE_BYTES
        });
        let idle = roomy.into_iter().filter(|one| {
            let takes = one.liveness == Liveness::Alive && !one.leaves;
            takes && !repair.jobs.lock().is_compacting(one.minion)
        });
        // Equal minions take turns, so one of an earlier build cannot fail every attempt.
        let turn = repair.reader.applied();
        let rank = |minion: &MinionId| {
            let share = self
                .local
                .get(minion)
                .map_or(0, |bytes| bytes * 4 / self.bytes);
            (share, (u64::from(minion.0) + turn) % minions.len() as u64)
        };
        let by = idle.map(|one| one.minion).max_by_key(rank);
        let is_short = repair.space.grants.lock().is_short(repair.now());
        self.plan.avoid = cramped.iter().map(|one| one.minion).collect();
        match by.filter(|_| !is_short) {
            Some(by) => compaction::copy(repair, by, self.plan).await,
            None => Ok(Begun::NotNow),
        }
    }
}
