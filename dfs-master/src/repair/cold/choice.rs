//! Decides which blocks should change their form, and scans all blocks for them.

use super::{
    placement_inputs::PlacementInputs,
    plan::Step,
    shape::{self, Claim},
    state::{Census, Reason},
};
use crate::{
    paged,
    repair::{
        replica_plan::RepairMinion,
        state::{PAGE, Repair},
    },
};
use dfs_meta::{
    cold::{self, ColdChange, Form, Walk},
    tables::{
        key::{Key, all},
        rows::{BlockRow, DeclinedRow, FactsRow, FilesystemRow, HolesRow, StripeRow},
        txn::{Direction, Rows},
    },
};
use dfs_proto::{
    cold::StripeShape,
    error::FsError,
    id::{BlockId, MinionId},
    minion::Liveness,
    service::{ColdAfter, ColdRule, ShapeStatus},
    time::Timestamp,
};
use std::{ops::ControlFlow, time::Duration};

const HOUR: Duration = Duration::from_secs(3600);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
/// The fills in thousandths above which `auto` takes blocks of a week, and of an hour.
pub(super) const FILLS: [u64; 2] = [500, 750];
/// The kind and subject of the event log's fact that the default is about to begin.
pub(crate) const NOTICE: (&str, &str) = ("note", "cold");
/// A missing minion counts as lost after this many repair delays, which are a day by default.
const NARROWING_DELAYS: u32 = 1440;
/// While writes wait for space, new stripes do without it after this many.
const SHORTAGE_DELAYS: u32 = 15;
/// A stripe is rewritten once its bytes, divided by this, are dead.
const DEAD_DIVISOR: u64 = 16;
/// New minions count as lasting after this time, or after a shorter age.
const WIDENING_DELAY: Duration = Duration::from_secs(24 * 3600);
/// The shortest block that is worth a conversion, and the shortest if the administrator wants it at once.
const BLOCK_BYTES_MIN: [u64; 2] = [1 << 20, 4 << 10];
/// On full disks, a block is encoded if it would fit at this ratio of compression.
const HOPED_COMPRESSION: u64 = 4;
/// The rows of the directories with a rule that one tick reads.
const WALKED_ROWS: usize = 8192;
/// The time for which one tick's scan waits for the disk. The next tick continues it.
const PRELOADING_MAX: Duration = Duration::from_millis(100);

/// The form that a block should get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wish {
    Stay,
    Code(Reason, StripeShape),
    Copies,
    /// A narrower stripe, for which the disks are too full. Says whether a shard is missing meanwhile.
    Cramped(bool),
}

impl PlacementInputs<'_> {
    /// The age from which blocks without a rule are cold, if any is.
    pub(super) fn age_min(&self) -> Option<Duration> {
        let has_begun = self.settings.auto_from.is_some();
        match self.settings.after {
            ColdAfter::Age(age) => Some(age),
            ColdAfter::Never => None,
            ColdAfter::Auto if !has_begun => None,
            ColdAfter::Auto if self.is_short => Some(Duration::ZERO),
            ColdAfter::Auto if self.fill > FILLS[1] => Some(HOUR),
            ColdAfter::Auto => (self.fill > FILLS[0]).then_some(WEEK),
        }
    }

    /// Whether the default age waits for its beginning.
    pub(crate) fn gives_notice(&self) -> bool {
        self.settings.after == ColdAfter::Auto
            && self.settings.auto_from.is_none()
            && self.fill > FILLS[0]
    }

    /// That beginning: a week after the notice, or for a new file system an hour after its creation.
    pub(super) fn beginning(&self) -> Result<Option<Timestamp>, FsError> {
        let view = self.repair.reader.view_tables();
        let mut facts = view.row::<FactsRow>(())?.unwrap_or_default().facts;
        let since = facts
            .remove(&(NOTICE.0.to_owned(), NOTICE.1.to_owned()))
            .map(|(_, since)| since);
        let created = view.row::<FilesystemRow>(())?.map(|row| row.created);
        let begin = |(since, created): (Timestamp, Timestamp)| {
            if since < created.after(WEEK) {
                created.after(HOUR)
            } else {
                since.after(WEEK)
            }
        };
        Ok(since.zip(created).map(begin))
    }

    /// Whether the minion has space to spare for a copy of a coded block.
    pub(crate) fn spares_room(&self, minion: MinionId, form: &Form) -> bool {
        let one = self.minions.iter().find(|one| one.minion == minion);
        !self.is_short
            && one.is_some_and(|one| shape::spares(one, form.row.sealed().unwrap_or(0).into()))
    }

    /// Whether a silence has lasted so many repair delays, or the set of live minions has.
    fn has_lasted(&self, silence: Duration, delays: u32) -> bool {
        silence.max(self.calm) >= self.wanted.patience.saturating_mul(delays)
    }

    /// A staying minion that may return soon, so that a new stripe would be needlessly narrow.
    pub(super) fn awaited(&self) -> Option<&str> {
        let is_awaited = |one: &&RepairMinion| match one.liveness {
            Liveness::Alive => false,
            Liveness::Suspect => true,
            Liveness::Dead if self.is_short => !self.has_lasted(one.silence, SHORTAGE_DELAYS),
            Liveness::Dead => one.is_away || !self.has_lasted(one.silence, NARROWING_DELAYS),
        };
        let mut staying = self.minions.iter().filter(|one| !one.leaves);
        staying.find(is_awaited).map(|one| one.host.as_str())
    }

    /// The space that a new form of the block needs and frees.
    pub(super) fn claim(&self, form: &Form) -> Result<Claim, FsError> {
        let kept = self.kept_bytes(form)?;
        let (bytes, present) = match &form.stripe {
            Some(stripe @ StripeRow { outline, .. }) => {
                let each = u64::from(outline.shard_bytes);
                let bytes =
                    each * u64::from(outline.shape.data) * kept / outline.kept_bytes().max(1);
                (
                    (bytes, bytes),
                    (stripe.whole().map(|one| one.minion).collect(), each),
                )
            }
            None => {
                let holders = form.row.counting().map(|(minion, _)| *minion).collect();
                ((kept / HOPED_COMPRESSION, kept), (holders, kept))
            }
        };
        let known = self.repair.cold.lock().sizes.get(&form.block).copied();
        Ok(Claim {
            bytes: known.map_or(bytes, |known| (known, known)),
            present,
            coming: 0,
        })
    }

    /// The block's rule, if it is known. A walk misses the blocks that are younger than itself.
    fn rule(&self, block: BlockId) -> Option<ColdRule> {
        let cold = self.repair.cold.lock();
        let is_walked = cold.walk.0.rules == self.settings.rules && cold.walk.1 >= Some(block);
        (self.settings.rules.is_empty().then_some(ColdRule::Auto))
            .or_else(|| is_walked.then(|| cold.rule(block)))
    }

    /// The live bytes of a sealed block, without its holes.
    pub(super) fn kept_bytes(&self, form: &Form) -> Result<u64, FsError> {
        let holes = match form.row.punched {
            0 => HolesRow::default(),
            _ => self
                .repair
                .reader
                .view_tables()
                .row(form.block)?
                .unwrap_or_default(),
        };
        let dead: u32 = holes.ranges.iter().map(|(start, end)| end - start).sum();
        Ok(form.row.sealed().unwrap_or(0).saturating_sub(dead).into())
    }

    /// The reason to replace a stripe, if there is one.
    fn flaw(&self, form: &Form, stripe: &StripeRow) -> Result<Option<Reason>, FsError> {
        let health = self.health(stripe);
        Ok(match health.step(self.tolerance(&form.row)) {
            // A short outage must not rewrite everything twice.
            Step::Narrow
                if health.has_parity() && !self.has_lasted(health.silence(), NARROWING_DELAYS) =>
            {
                None
            }
            Step::Narrow | Step::Recode => Some(Reason::Needed),
            Step::Nothing if self.is_complete(form) => self.improvement(form, stripe)?,
            _ => None,
        })
    }

    pub(super) fn wish(&self, form: &Form) -> Result<Wish, FsError> {
        let reason = match (&form.stripe, self.rule(form.block)) {
            (Some(_), Some(ColdRule::Never)) => return Ok(Wish::Copies),
            (Some(stripe), _) => self.flaw(form, stripe)?,
            (None, Some(rule)) => self.is_cold(form, rule)?.then_some(Reason::Cold),
            (None, None) => None,
        };
        let copies = self.copies(&form.row);
        let Some(reason) = reason.filter(|_| self.shape(copies).1.is_some()) else {
            return Ok(Wish::Stay);
        };
        let claim = self.claim(form)?;
        let shape = match (self.fitting(copies, &claim), reason, &form.stripe) {
            (None, Reason::Needed, Some(stripe)) if self.repair.reader.is_used(form.block)? => {
                return Ok(Wish::Cramped(self.health(stripe).lacks_shard()));
            }
            (Some(shape), Reason::Dead, _) if !claim.saves(shape) => return Ok(Wish::Stay),
            (Some(shape), Reason::Wider, Some(stripe)) if !self.is_better(shape, stripe) => {
                return Ok(Wish::Stay);
            }
            (Some(shape), ..) => shape,
            (None, ..) => return Ok(Wish::Stay),
        };
        let declined = self
            .repair
            .reader
            .view_tables()
            .row::<DeclinedRow>(form.block)?;
        Ok(
            match (
                declined.is_some_and(|row| (row.shape, row.copies as usize) == (shape, copies)),
                reason,
            ) {
                _ if !self.repair.reader.is_used(form.block)? => Wish::Stay,
                (false, _) => Wish::Code(reason, shape),
                (true, Reason::Needed | Reason::Dead) => Wish::Copies,
                (true, _) => Wish::Stay,
            },
        )
    }

    fn is_cold(&self, form: &Form, rule: ColdRule) -> Result<bool, FsError> {
        let (age, is_eager) = match (rule, self.age_min()) {
            (ColdRule::Now, _) => (Duration::ZERO, true),
            (ColdRule::Auto, Some(age)) => {
                (age, self.settings.after == ColdAfter::Age(Duration::ZERO))
            }
            _ => return Ok(false),
        };
        if !form.row.is_settled() || self.kept_bytes(form)? < BLOCK_BYTES_MIN[usize::from(is_eager)]
        {
            return Ok(false);
        }
        let (now, read) = (
            self.repair.proposer.now(),
            self.repair.cold.lock().read.get(&form.block).copied(),
        );
        let Some((changed, accessed)) =
            cold::used_at(&self.repair.reader.view_tables(), form.block, now)?
        else {
            return Ok(false);
        };
        // The access times outlast this leader, but lag by up to a day.
        let is_read = read.is_some_and(|at| self.repair.now() < at.saturating_add(age))
            || now < accessed.after(age);
        Ok(age.is_zero() || changed.after(age) <= now && (self.is_short || !is_read))
    }

    /// A reason to replace a complete stripe: dead bytes, more parity, or a tenth less space.
    fn improvement(&self, form: &Form, stripe: &StripeRow) -> Result<Option<Reason>, FsError> {
        let had = stripe.outline.kept_bytes();
        let dead = had.saturating_sub(self.kept_bytes(form)?);
        if dead > 0 && dead >= had / DEAD_DIVISOR && self.awaited().is_none() {
            return Ok(Some(Reason::Dead));
        }
        let delay = match self.settings.after {
            ColdAfter::Age(age) => age.min(WIDENING_DELAY),
            _ => WIDENING_DELAY,
        };
        let may_widen =
            self.calm >= delay || self.is_short || self.rule(form.block) == Some(ColdRule::Now);
        let widest = self.shape(self.copies(&form.row)).1;
        Ok(
            (may_widen && widest.is_some_and(|new| self.is_better(new, stripe)))
                .then_some(Reason::Wider),
        )
    }

    fn is_better(&self, new: StripeShape, stripe: &StripeRow) -> bool {
        let cost =
            |one: StripeShape, other: StripeShape| u32::from(one.shards()) * u32::from(other.data);
        let now = stripe.outline.shape;
        new.parity > now.parity && !self.is_short || cost(new, now) * 10 <= cost(now, new) * 9
    }
}

/// The scans that feed the queue of conversions.
#[derive(Debug, Default)]
pub(crate) struct Choice {
    after: Option<BlockId>,
    census: Census,
    /// The walk in progress, and the last block at its start.
    walk: Option<(Walk, Option<BlockId>)>,
    /// The applied log index at the start of the last walk.
    walked: u64,
    /// Whether the rules were known at the start of this pass.
    is_walked: bool,
}

impl Choice {
    /// Runs one tick's share.
    pub(crate) async fn step(&mut self, repair: &Repair) -> Result<(), FsError> {
        let inputs = PlacementInputs::of(repair)?;
        announce(&inputs).await?;
        if inputs.settings == Default::default()
            && !repair.reader.view_tables().any(all::stripes().prefix())?
        {
            let mut cold = repair.cold.lock();
            (cold.census, cold.is_counted) = (Census::default(), true);
            return Ok(());
        }
        self.walk(&inputs).await?;
        if self.after.is_none() {
            self.is_walked = repair.cold.lock().walk.0.rules == inputs.settings.rules;
        }
        let page = repair.forms_after(self.after.unwrap_or(BlockId(0))).await?;
        self.after = page.get(PAGE - 1).map(|form| form.block);
        let until = repair.now() + PRELOADING_MAX;
        for form in &page {
            let cached = paged::if_cached(|| inputs.wish(form));
            let is_cached = cached.is_some();
            if !is_cached {
                let (block, now) = (form.block, repair.proposer.now());
                paged::preload(&repair.reader, move |reader| {
                    reader.view_tables().has::<HolesRow>(block)?;
                    Ok(cold::used_at(&reader.view_tables(), block, now)?)
                })
                .await;
            }
            self.count(&inputs, form, cached.unwrap_or_else(|| inputs.wish(form))?)?;
            if !is_cached && repair.now() > until {
                self.after = Some(form.block);
                break;
            }
        }
        if self.after.is_none() {
            let mut cold = repair.cold.lock();
            (cold.census, cold.is_counted) = (std::mem::take(&mut self.census), self.is_walked);
        }
        Ok(())
    }

    async fn walk(&mut self, inputs: &PlacementInputs<'_>) -> Result<(), FsError> {
        let (repair, rules) = (inputs.repair, &inputs.settings.rules);
        let applied = repair.reader.applied();
        let (mut walk, last) = match self.walk.take() {
            Some(running) if running.0.rules == *rules => running,
            _ if std::mem::replace(&mut self.walked, applied) == applied => return Ok(()),
            _ => {
                let mut last = None;
                repair.reader.view_tables().each(
                    all::blocks().prefix(),
                    Direction::Down,
                    |key, _: BlockRow| {
                        if let Key::Block(block) = key {
                            last = Some(block);
                        }
                        ControlFlow::Break(())
                    },
                )?;
                (Walk::new(rules.clone()), last)
            }
        };
        let (is_complete, walk) = paged::aside(&repair.reader, move |reader| {
            (walk.step(&reader.view_tables(), WALKED_ROWS), walk)
        })
        .await?;
        match is_complete? {
            true => repair.cold.lock().walk = (walk, last),
            false => self.walk = Some((walk, last)),
        }
        Ok(())
    }

    fn count(
        &mut self,
        inputs: &PlacementInputs<'_>,
        form: &Form,
        wish: Wish,
    ) -> Result<(), FsError> {
        let census = &mut self.census;
        if let Wish::Code(reason, _) = wish {
            inputs.repair.cold.lock().enqueue(reason, form.block);
        }
        if wish != Wish::Stay {
            census.due_bytes += inputs.kept_bytes(form)?;
        }
        census.cramped += u64::from(wish == Wish::Cramped(true));
        census.lacks_room_to_leave |= wish == Wish::Cramped(false);
        inputs
            .repair
            .replicas
            .survey
            .lock()
            .touch((wish == Wish::Copies).then_some(form.block));
        let can_copy = |one: &RepairMinion| {
            inputs.spares_room(one.minion, form)
                && form.row.counting().all(|(of, _)| *of != one.minion)
        };
        census.lacks_room |= wish == Wish::Copies
            && !inputs.minions.iter().any(can_copy)
            && form.row.whole() < inputs.copies(&form.row);
        if let Some(StripeRow { outline, .. }) = &form.stripe {
            let (shape, bytes) = (outline.shape, inputs.kept_bytes(form)?);
            let all = census.shapes.entry(shape).or_insert(ShapeStatus {
                shape,
                file_bytes: 0,
                stored_bytes: 0,
                copied_bytes: 0,
            });
            all.file_bytes += bytes;
            all.stored_bytes += outline.stored_bytes();
            all.copied_bytes += bytes * inputs.copies(&form.row) as u64;
            census.doubled += u64::from(
                form.row
                    .replicas
                    .iter()
                    .any(|(minion, _)| inputs.serves(*minion)),
            );
        }
        Ok(())
    }
}

/// Begins the default `auto` once its notice has run out.
async fn announce(inputs: &PlacementInputs<'_>) -> Result<(), FsError> {
    if !inputs.gives_notice() {
        return Ok(());
    }
    match inputs
        .beginning()?
        .filter(|from| *from <= inputs.repair.proposer.now())
    {
        Some(from) => inputs.log(ColdChange::Announce(from)).await,
        None => Ok(()),
    }
}
