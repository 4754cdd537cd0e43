//! Asks the master to repair block faults, and waits for the repairs.

use super::{
    asker::Asker,
    blocks::{Blocks, Suspects, suspect},
    judge::{Fault, FaultKind, Paths},
};
use crate::shared::{admin::ask_patiently, failure::Failure};
use dfs_host::progress::{Progress, Unit};
use dfs_proto::{
    id::{BlockId, MinionId},
    service::BLOCKS_PER_ANSWER_MAX,
    session::BadReplica,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep};

/// The wait ends after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const RECHECK_DELAY: Duration = Duration::from_secs(2);

/// Requests repairs and returns the faults that remain.
pub(super) async fn repair(
    blocks: &Blocks<'_>,
    asker: &mut Asker<'_>,
    found: &[Fault],
) -> Result<Vec<Fault>, Failure> {
    let (strays, others): (Vec<&Fault>, Vec<&Fault>) = found
        .iter()
        .partition(|fault| matches!(fault.wrong, FaultKind::Unknown | FaultKind::Unwanted));
    report_bad(asker, &others).await?;
    drop_strays(blocks, asker, &strays).await?;
    let mut faulty = Suspects::new();
    for fault in &others {
        suspect(&mut faulty, fault);
    }
    let pair = |fault: &&Fault| Some((fault.minion?, fault.block));
    let strays: BTreeSet<(MinionId, BlockId)> = strays.iter().filter_map(pair).collect();
    wait(blocks, asker, faulty, strays).await
}

/// Reports bad replicas to the master, which replaces them.
async fn report_bad(asker: &mut Asker<'_>, faults: &[&Fault]) -> Result<(), Failure> {
    let bad: Vec<BadReplica> = faults
        .iter()
        .filter_map(|fault| {
            Some(BadReplica {
                block: fault.block,
                minion: fault.minion?,
                why: fault.says(&Paths::new()),
                damaged: matches!(fault.wrong, FaultKind::Damaged | FaultKind::Differs),
            })
        })
        .collect();
    for part in bad.chunks(BLOCKS_PER_ANSWER_MAX as usize) {
        asker
            .ask(async |admin| ask_patiently!(admin, "bad replicas", heal(part.to_vec())).await)
            .await?;
    }
    Ok(())
}

/// Reports stray replicas to the master, which handles them by its usual rules.
async fn drop_strays(
    blocks: &Blocks<'_>,
    asker: &mut Asker<'_>,
    strays: &[&Fault],
) -> Result<(), Failure> {
    for fault in strays {
        let Some(minion) = fault.minion else { continue };
        if let Some(held) = blocks.minions.measure(minion, fault.block).await {
            let what = format!("minion {minion}");
            asker
                .ask(async |admin| ask_patiently!(admin, &what, compare(minion, vec![held])).await)
                .await?;
        }
    }
    Ok(())
}

/// Waits until all faults are repaired or progress stalls.
async fn wait(
    blocks: &Blocks<'_>,
    asker: &mut Asker<'_>,
    mut faulty: Suspects,
    mut strays: BTreeSet<(MinionId, BlockId)>,
) -> Result<Vec<Fault>, Failure> {
    let all = faulty.len() + strays.len();
    if all == 0 {
        return Ok(Vec::new());
    }
    let progress = Progress::begin("repairs", Unit::Steps, Some(all as u64));
    let mut better = Instant::now();
    loop {
        sleep(RECHECK_DELAY).await;
        let left = blocks.once_more(asker, &faulty, &strays).await?;
        let wrong: BTreeSet<BlockId> = left.iter().map(|fault| fault.block).collect();
        let before = faulty.len() + strays.len();
        faulty.retain(|block, _| wrong.contains(block));
        strays.retain(|(_, block)| wrong.contains(block));
        let after = faulty.len() + strays.len();
        if after < before {
            better = Instant::now();
        }
        progress.at((all - after) as u64);
        if after == 0 || better.elapsed() > STALL_TIMEOUT {
            return Ok(left);
        }
    }
}
