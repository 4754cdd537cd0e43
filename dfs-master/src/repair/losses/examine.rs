//! Asks the minions of one block which of its referenced bytes they can deliver. A read fails only once each
//! has refused.

use crate::{
    repair::{
        findings::{Basis, Finding, Holder, Range, overlaps},
        state::Repair,
    },
    standby::keyring_of,
};
use dfs_meta::{
    blocks::{space::live_ranges, uses::uses},
    cold::{Form, form},
    reader::{BlockRow, BlockState, ReplicaHealth},
};
use dfs_proto::{
    error::{BlockError, FsError},
    id::{BlockId, MinionId},
    service::{GAPS_PER_QUESTION_MAX, MinionClient},
    timing::LONG_CALL,
    view::Layout,
    wire::{Pool, PoolSettings, within},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

/// The sizes of the tested ranges: a whole read, and then a page of each read that has failed everywhere.
/// Two replicas that are damaged in different pages still yield all bytes.
const GRAINS: [u32; 2] = [1 << 20, 4096];
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause before a live minion that did not answer is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// How many of the requested ranges a minion can deliver.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reply {
    All,
    Part,
    Nothing,
    /// The minion is down or busy, or its disk is out of service.
    Unknown,
}

/// Examines blocks over one set of links.
pub(super) struct Examiner<'a> {
    repair: &'a Repair,
    links: Pool<MinionClient>,
}

/// The present facts about a block.
pub(super) fn basis(repair: &Repair, form: &Form) -> Basis {
    let holder = |(file, minion, health)| {
        let is_damaged = repair.replicas.is_damaged(file, minion);
        let roster = repair.minions.roster.lock();
        let member = roster.get(minion)?;
        let incarnation = roster.is_alive(minion).then_some(member.incarnation);
        let lacks_disk = member.disks.iter().any(|disk| disk.failed.is_some());
        Some(Holder {
            file,
            minion,
            health,
            incarnation,
            is_damaged,
            lacks_disk,
        })
    };
    Basis {
        state: form.row.state,
        holders: form.files().filter_map(holder).collect(),
        lacks_reports: !repair.unreported(form.block).is_empty(),
    }
}

impl Examiner<'_> {
    pub(super) fn new(repair: &Repair) -> Examiner<'_> {
        let filesystem = repair.host.filesystem;
        let links = Pool::new(PoolSettings {
            filesystem: Arc::new(move || Some(filesystem)),
            keyring: keyring_of(repair.minions.trust.authority().as_deref()),
            ..PoolSettings::default()
        });
        Examiner { repair, links }
    }

    /// Examines a block and records the result. The shards of a `suspected` one are read in any case.
    pub(super) async fn examine(
        &self,
        block: BlockId,
        is_suspected: bool,
    ) -> Result<Option<Arc<Finding>>, FsError> {
        let repair = self.repair;
        let (form, parts) = repair
            .scan(move |reader| {
                let view = reader.view_tables();
                let extents = uses(&view, block)?.into_iter().map(|one| one.extent);
                let ranges = Vec::from_iter(extents.map(|one| (one.block_offset, one.block_end())));
                Ok((form(&view, block)?, parts(&ranges)))
            })
            .await?;
        let (mut found, mut is_adopted) = (None, false);
        if let Some(form) = form.filter(|form| form.row.state != BlockState::Collecting) {
            is_adopted = form.stripe.as_ref().is_some_and(|one| !one.is_verified);
            found = Some(Arc::new(self.test(&form, parts, is_suspected).await?));
        }
        let is_decided = found.as_ref().is_none_or(|found| found.retry_at.is_none());
        let is_flawed = found.as_ref().is_some_and(|found| !found.flawed.is_empty());
        let stays = is_flawed || is_adopted || !is_decided;
        let findings = &repair.replicas.findings;
        let earlier = findings
            .lock()
            .record(block, found.clone().filter(|_| stays));
        match earlier.is_some_and(|earlier| !earlier.flawed.is_empty()) {
            false if is_flawed => repair.replicas.survey.lock().withdraw(),
            true => repair.replicas.survey.lock().stir(),
            false => {}
        }
        if is_decided {
            findings.lock().unproven.remove(&block);
        }
        Ok(found)
    }

    async fn test(
        &self,
        form: &Form,
        parts: Vec<Range>,
        is_suspected: bool,
    ) -> Result<Finding, FsError> {
        let (repair, block, is_coded) = (self.repair, form.block, form.stripe.is_some());
        let basis = basis(repair, form);
        let holders = &basis.holders;
        let reads =
            is_coded && (is_suspected || form.copies(|file, of| repair.can_read(file, of)) == 0);
        let (replies, mut lost) = self.ask_all(form, holders, parts, reads).await;
        // The tables are right about a minion that cannot say otherwise.
        let is_unknown = |minion| replies.get(&minion) == Some(&Reply::Unknown);
        if form.copies(|file, of| repair.can_read(file, of) && is_unknown(of)) > 0 {
            lost.clear();
        }
        // Bytes that have lost their references meanwhile may rightly be gone.
        let live =
            repair.scan(move |reader| Ok(live_ranges(&reader.view_tables(), block, &mut 0)?));
        let live = live.await?;
        lost.retain(|range| overlaps(&live, *range));
        // The remains of a stripe or a replica may have all referenced bytes, and yet yield no copy.
        let is_bare = form.copies(|_, of| holders.iter().any(|one| one.minion == of)) == 0;
        let lacks = |one: &&Holder| match is_coded {
            _ if is_bare => true,
            true => !lost.is_empty(),
            false => matches!(replies.get(&one.minion), Some(Reply::Part | Reply::Nothing)),
        };
        let flawed = holders.iter().filter(|one| one.is_damaged || lacks(one));
        let is_silent = |one: &Holder| {
            let may_return = one.lacks_disk && replies.get(&one.minion) != Some(&Reply::Part);
            one.incarnation.is_none() || may_return || is_unknown(one.minion)
        };
        let is_awaited = basis.lacks_reports || holders.iter().any(is_silent);
        // A repair can copy a block whose replicas are damaged in different places, or merely short.
        let has_holes = |one: &Holder| one.health == ReplicaHealth::Whole && !one.is_damaged;
        let counting = Vec::from_iter(
            holders
                .iter()
                .filter(|one| one.health != ReplicaHealth::Lost),
        );
        let is_spoiled = (is_bare || !lost.is_empty()) && !is_awaited
            || !is_coded && holders.iter().filter(lacks).any(has_holes) && lost.is_empty()
            || !is_awaited && matches!(counting[..], [only] if only.is_damaged);
        let has_failed = replies.values().any(|reply| *reply == Reply::Unknown);
        Ok(Finding {
            flawed: flawed.map(|one| (one.file, one.minion)).collect(),
            basis,
            lost,
            is_awaited,
            is_spoiled,
            retry_at: has_failed.then(|| repair.now() + RETRY_PAUSE),
            salvaged: Default::default(),
        })
    }

    /// Returns the replies of the live minions, and the ranges that none of them delivers.
    async fn ask_all(
        &self,
        form: &Form,
        holders: &[Holder],
        parts: Vec<Range>,
        reads: bool,
    ) -> (BTreeMap<MinionId, Reply>, Vec<Range>) {
        let mut live = Vec::from_iter(holders.iter().filter(|one| one.incarnation.is_some()));
        live.sort_by_key(|one| one.is_damaged);
        let (mut replies, mut lost) =
            (BTreeMap::<MinionId, Reply>::new(), split(&parts, GRAINS[0]));
        let all = lost.clone();
        // A minion without a replica reads the stripe, so one such answer stands for all shards.
        let reads_stripe = |minion: MinionId| form.row.replicas.iter().all(|(of, _)| *of != minion);
        for one in &live {
            let has_read = |(minion, reply): (&MinionId, &Reply)| {
                reads_stripe(*minion) && *reply == Reply::Part
            };
            if reads_stripe(one.minion) && replies.iter().any(has_read) {
                continue;
            }
            // An undamaged replica answers without reading.
            let is_cheap = !one.is_damaged && form.stripe.is_none();
            let asked = if is_cheap { &all } else { &lost };
            if !asked.is_empty() && !replies.contains_key(&one.minion) {
                let (reply, gaps) = self.ask(one.minion, form.block, asked, reads).await;
                lost.retain(|range| overlaps(&gaps, *range));
                replies.insert(one.minion, reply);
            }
        }
        for (minion, reply) in &mut replies {
            if *reply == Reply::Part && !lost.is_empty() {
                let (again, gaps) = self
                    .ask(*minion, form.block, &split(&lost, GRAINS[1]), reads)
                    .await;
                (*reply, lost) = (
                    if again == Reply::Unknown {
                        again
                    } else {
                        *reply
                    },
                    gaps,
                );
            }
        }
        (replies, lost)
    }

    /// Returns a minion's reply, and the ranges that it does not deliver.
    async fn ask(
        &self,
        minion: MinionId,
        block: BlockId,
        ranges: &[Range],
        reads: bool,
    ) -> (Reply, Vec<Range>) {
        let roster = &self.repair.minions.roster;
        let asking = async {
            let addresses = roster.lock().get(minion)?.registration.addresses.clone();
            let addresses = Vec::from_iter(addresses.iter().filter_map(|text| text.parse().ok()));
            let client = self.links.control_of(minion, &addresses).await.ok()?;
            let mut gaps = Vec::new();
            for some in ranges.chunks(GAPS_PER_QUESTION_MAX) {
                let lacks = client.gaps(within(LONG_CALL), block, some.to_vec(), reads);
                let lacks = match lacks.await.ok()? {
                    Err(BlockError::NotHere(_)) => return Some((Reply::Nothing, ranges.to_vec())),
                    lacks => lacks.ok().filter(|lacks| lacks.len() == some.len())?,
                };
                gaps.extend(
                    some.iter()
                        .zip(lacks)
                        .filter_map(|(range, lacks)| lacks.then_some(*range)),
                );
            }
            Some((
                if gaps.is_empty() {
                    Reply::All
                } else {
                    Reply::Part
                },
                gaps,
            ))
        };
        let silent = async {
            while roster.lock().is_alive(minion) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let answer = tokio::select! {
            biased;
            answer = asking => answer,
            () = silent => None,
        };
        answer.unwrap_or_else(|| (Reply::Unknown, ranges.to_vec()))
    }
}

/// Cuts references that are sorted by their starts into disjoint ranges. Each reference has all or none
/// of each range, so a lost range concerns exactly the files that overlap it.
fn parts(references: &[Range]) -> Vec<Range> {
    let cuts = BTreeSet::from_iter(references.iter().flat_map(|(start, end)| [*start, *end]));
    let (mut parts, mut covered) = (Vec::new(), 0);
    for &(start, end) in references {
        let mut at = start.max(covered);
        for &cut in cuts.range(at + 1..).take_while(|cut| **cut <= end) {
            parts.push((at, cut));
            at = cut;
        }
        covered = covered.max(end);
    }
    parts
}

/// Cuts ranges at the multiples of `grain`.
fn split(ranges: &[Range], grain: u32) -> Vec<Range> {
    let mut parts = Vec::new();
    for &(mut at, end) in ranges {
        while at < end {
            let next = end.min((at / grain + 1).saturating_mul(grain));
            parts.push((at, next));
            at = next;
        }
    }
    parts
}

/// Omits the removed minions, which never answer. After a recovery, adds those that may have got a block.
pub(crate) fn set_awaited(repair: &Repair, layout: &mut Layout) {
    for place in &mut layout.blocks {
        let unreported = repair.unreported(place.block);
        // The live minions would refuse most reads, so they are only the last resort.
        let asks_all = repair.may_have_moved(place.block) && lacks_copy(repair, place.block);
        let roster = repair.minions.roster.lock();
        place
            .replicas
            .retain(|minion| roster.get(*minion).is_some());
        for (minion, _) in roster.iter().filter(|_| asks_all || !unreported.is_empty()) {
            let may_have = match roster.is_alive(minion) {
                true => asks_all,
                false => unreported.contains(&minion),
            };
            if may_have && !place.replicas.contains(&minion) {
                place.replicas.push(minion);
            }
        }
    }
}

fn lacks_copy(repair: &Repair, block: BlockId) -> bool {
    let has_none = |row: BlockRow| row.stripe().is_none() && row.counting().count() == 0;
    let is_doubted = repair.replicas.findings.lock().concern(block);
    is_doubted
        || repair
            .reader
            .block(block)
            .is_ok_and(|row| row.is_some_and(has_none))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// The oracle: a mark for each byte.
        #[test]
        fn parts_cover_the_references_once_and_cross_no_border(
            drawn in prop::collection::vec((0_u32..60, 1_u32..20), 0..12),
        ) {
            let mut references = Vec::from_iter(drawn.iter().map(|(start, len)| (*start, start + len)));
            references.sort_by_key(|(start, _)| *start);
            let parts = split(&parts(&references), 16);
            let marks = |ranges: &[Range]| Vec::from_iter(ranges.iter().flat_map(|(start, end)| *start..*end));
            prop_assert_eq!(marks(&parts), Vec::from_iter(BTreeSet::from_iter(marks(&references))));
            let borders = references.iter().flat_map(|(start, end)| [*start, *end]);
            for border in borders.chain([16, 32, 48, 64]) {
                prop_assert!(parts.iter().all(|(start, end)| border <= *start || *end <= border));
            }
        }
    }
}
