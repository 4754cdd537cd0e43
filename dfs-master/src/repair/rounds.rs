//! Runs the survey: plans each block whose row has changed, and all blocks in rounds.
//!
//! A round runs at full speed after a change of leader, minions or policy. Other rounds follow after a
//! rest that grows with their cost, so an idle leader spends about a hundredth of its time on them.

use super::{
    cold::PlacementInputs,
    findings::{self, Finding},
    replicate::Found,
    state::{PAGE, Repair},
    survey::Use,
};
use crate::paged;
use dfs_host::paging;
use dfs_meta::{
    cold::{Form, form, forms},
    reader::{BlockState, Reader},
    tables::{
        rows::{RetainedRow, StripeRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    id::{BlockId, MinionId},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The time after which a tick begins no further page, because other work waits.
const SLICE: Duration = Duration::from_millis(500);
/// The blocks of one page while the leader is paging. Each may need a disk read of its own.
const PAGING_PAGE: usize = 256;

/// Runs one tick's share.
pub(crate) async fn survey(repair: &Repair) -> Result<(), FsError> {
    let (until, (minions, wanted)) = (repair.now() + SLICE, repair.planning_inputs());
    repair.replicas.survey.lock().note_roster(&minions, wanted);
    if paged::query(&repair.reader, Reader::is_counting).await? {
        // A policy is on its way to the blocks.
        repair.replicas.survey.lock().stir();
    }
    let mut touched = repair.replicas.survey.lock().take_touched();
    while !touched.is_empty() && repair.now() < until {
        plan_touched(
            repair,
            touched.split_off(touched.len().saturating_sub(PAGE)),
        )
        .await?;
        tokio::task::yield_now().await;
    }
    repair.replicas.survey.lock().touch(touched);
    let until = repair.now() + SLICE;
    while repair.replicas.survey.lock().runs(repair.now())
        && !scan_page(repair).await?
        && repair.now() < until
    {
        tokio::task::yield_now().await;
    }
    let (inputs, mut found) = (PlacementInputs::of(repair)?, Found::default());
    let mut after = repair.replicas.survey.lock().after_spare;
    found.upkeep.look_at_spares(&inputs, &mut after)?;
    repair.replicas.survey.lock().after_spare = after;
    found.upkeep.act(&inputs).await
}

fn alive(repair: &Repair) -> BTreeSet<MinionId> {
    let roster = repair.minions.roster.lock();
    let all = roster.iter().map(|(minion, _)| minion);
    all.filter(|minion| roster.is_alive(*minion)).collect()
}

/// The default number of copies, and the number of minions that stay.
fn copies(repair: &Repair) -> (usize, usize) {
    let usual = repair.minions.copies(None).wanted as usize;
    (usual, repair.minions.roster.lock().staying())
}

/// Plans changed blocks. The counts need a round if copies are or were missing.
async fn plan_touched(repair: &Repair, files: Vec<BlockId>) -> Result<(), FsError> {
    repair.preload(files.clone()).await;
    let (view, mut blocks) = (repair.reader.view_tables(), BTreeSet::new());
    for file in files {
        blocks.extend(match file.as_shard() {
            Some((id, _)) => view.row::<StripeRow>(id)?.map(|row| row.outline.block),
            None => Some(file),
        });
    }
    let page = blocks
        .into_iter()
        .filter_map(|block| form(&view, block).transpose());
    let page = page.collect::<Result<Vec<Form>, _>>()?;
    drop(view);
    let (inputs, mut found) = (PlacementInputs::of(repair)?, Found::default());
    found.look(repair, &page, &inputs)?;
    let (alive, (usual, stay)) = (alive(repair), copies(repair));
    let is_good =
        |file, minion| alive.contains(&minion) && !repair.replicas.is_damaged(file, minion);
    let mut used = page
        .iter()
        .filter(|one| one.row.state != BlockState::Collecting);
    let lacks = used.any(|one| one.copies(is_good) < one.row.wants.copies(usual, stay));
    let is_draining = inputs.minions.iter().any(|one| one.leaves);
    {
        let mut survey = repair.replicas.survey.lock();
        let lacked = survey.last().is_some_and(|last| {
            !last.under_replicated.is_empty()
                || last.unreadable_past.is_some()
                || last.lost_for_backup > 0
        });
        if lacks || lacked || is_draining || found.has_queued {
            survey.stir();
        }
    }
    found.act(repair, &inputs).await
}

/// Reads a page, and while paging also the references of its blocks that lack copies.
async fn preload_page(
    repair: &Repair,
    after: BlockId,
    alive: BTreeSet<MinionId>,
) -> Result<Vec<Form>, FsError> {
    let (usual, stay) = copies(repair);
    let read = move |reader: &Reader| {
        let mut page = forms(&reader.view_tables(), after, PAGE)?;
        if paging::is_active() {
            let is_good = |_, minion| alive.contains(&minion);
            let mut lacking = page
                .iter()
                .enumerate()
                .filter(|(_, one)| one.copies(is_good) < one.row.wants.copies(usual, stay));
            for (_, one) in lacking.by_ref().take(PAGING_PAGE) {
                reader.is_used(one.block)?;
            }
            let rest = lacking.next().map(|(at, _)| at);
            page.truncate(rest.unwrap_or(PAGE));
        }
        Ok(page)
    };
    paged::query(&repair.reader, read).await
}

/// Returns the findings about a page, and queues its blocks that need a first examination.
fn doubt(repair: &Repair, page: &[Form], is_intact: bool) -> BTreeMap<BlockId, Arc<Finding>> {
    let mut examined = BTreeMap::new();
    for form in page
        .iter()
        .filter(|one| one.row.state != BlockState::Collecting)
    {
        // A stripe that was adopted after a recovery may have holes that the tables lack.
        let is_adopted = form.stripe.as_ref().is_some_and(|one| !one.is_verified);
        let is_alive = |minion| repair.minions.roster.lock().is_alive(minion);
        let has_remains =
            (!is_intact || form.stripe.is_some() || form.row.counting().next().is_none())
                && form.copies(|file, minion| repair.can_read(file, minion)) == 0
                && form.files().any(|(_, minion, _)| is_alive(minion));
        let mut findings = repair.replicas.findings.lock();
        match findings.results.get(&form.block) {
            Some(found) => drop(examined.insert(form.block, Arc::clone(found))),
            None if is_adopted => findings.distrust(form.block),
            None if has_remains => findings.doubt(form.block),
            None => {}
        }
    }
    examined
}

/// The users of a block that has only `good` copies, which are too few.
fn use_of(repair: &Repair, block: BlockId, good: usize, found: Option<&Finding>) -> Use {
    let used = match repair.reader.is_used(block) {
        Ok(false) => Use::Nothing,
        _ if good == 0 => {
            findings::use_of(&repair.reader.view_tables(), block, found).unwrap_or(Use::Present)
        }
        _ => Use::Present,
    };
    let is_retained = || {
        matches!(
            repair.reader.view_tables().row::<RetainedRow>(block),
            Ok(Some(_))
        )
    };
    match used {
        Use::Nothing | Use::Past if good == 0 && is_retained() => Use::Backup,
        used => used,
    }
}

/// Counts and plans the next page. Returns whether it has ended the round.
async fn scan_page(repair: &Repair) -> Result<bool, FsError> {
    let (began, applied, present) = (repair.now(), repair.reader.applied(), alive(repair));
    let after = repair.replicas.survey.lock().after;
    let counting = repair.replicas.survey.lock().alive(|| present);
    let mut page = preload_page(repair, after.unwrap_or(BlockId(0)), counting).await?;
    if repair.reader.applied() != applied {
        page = forms(
            &repair.reader.view_tables(),
            after.unwrap_or(BlockId(0)),
            page.len().max(1),
        )?;
    }
    let (inputs, present, copies) = (PlacementInputs::of(repair)?, alive(repair), copies(repair));
    let is_intact = repair.replicas.damaged.lock().is_empty();
    let examined = doubt(repair, &page, is_intact);
    let flawed = BTreeSet::from_iter(examined.values().flat_map(|found| &found.flawed));
    let has_ended = {
        let mut survey = repair.replicas.survey.lock();
        if survey.after != after {
            // A drain has begun the survey anew.
            return Ok(false);
        }
        let alive = survey.alive(|| present);
        let there = |file, minion| {
            alive.contains(&minion)
                && (is_intact || !repair.replicas.is_damaged(file, minion))
                && !flawed.contains(&(file, minion))
        };
        let use_of =
            |block, good| use_of(repair, block, good, examined.get(&block).map(Arc::as_ref));
        let spent = examined.iter().filter(|(_, found)| found.is_spent());
        survey.spent = spent.map(|(block, _)| *block).collect();
        survey.page(&page, copies, there, use_of)
    };
    let mut found = Found::default();
    let looked = found.look(repair, &page, &inputs);
    repair
        .replicas
        .survey
        .lock()
        .spend((began, repair.now()), has_ended);
    looked?;
    found.act(repair, &inputs).await?;
    Ok(has_ended)
}
