//! Converts blocks throughout a run, and checks that the disks can always restore each coded one (C1, C3).

use crate::{
    book::below,
    invariants::copies::{self, PATIENCE},
    world::{Place, World},
};
use dfs_meta::cold::{forms, stripes};
use dfs_proto::{
    cold::StripeId,
    id::{BlockId, InodeId},
    service::{ColdAfter, ColdRule, ColdSetting},
    wire::within,
};
use std::{collections::BTreeSet, rc::Rc, time::Duration};

/// Makes every block cold, and now and then turns all stripes back into copies.
pub(crate) async fn administer(world: Rc<World>) -> turmoil::Result {
    while !world.is_over() {
        let rule = (below(8) == 0).then_some(ColdRule::Never);
        if let Ok(admin) = copies::admin().await {
            // A fault may strike any call, and the next round repeats it.
            let _ = admin
                .set_cold(
                    within(PATIENCE),
                    ColdSetting::After(ColdAfter::Age(Duration::ZERO)),
                )
                .await;
            let _ = admin
                .set_cold(within(PATIENCE), ColdSetting::Rule(InodeId::ROOT, rule))
                .await;
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
    Ok(())
}

/// The files of each block that has had a stripe must be worth all its copies but the victim's.
pub(crate) fn step(world: &World) {
    let Some(leader) = world.masters.leader() else {
        return;
    };
    let view = leader.reader.view_tables();
    let (Ok(forms), Ok(stripes)) = (
        forms(&view, BlockId(0), usize::MAX),
        stripes(&view, StripeId(0), usize::MAX),
    ) else {
        return;
    };
    drop(view);
    let disks =
        (1..=world.minions()).map(|number| world.machine(Place::Minion(number)).block_files());
    let disks = Vec::from_iter(disks);
    let holders = |file: BlockId| {
        disks
            .iter()
            .filter(|names| names.contains(&format!("{:016x}", file.0)))
            .count()
    };
    for form in forms
        .iter()
        .filter(|form| form.stripe.is_some() && leader.reader.is_used(form.block) == Ok(true))
    {
        let own = stripes
            .iter()
            .map(|row| row.outline)
            .filter(|outline| outline.block == form.block);
        let worth = own.map(|outline| {
            let there = (0..outline.shape.shards())
                .filter(|index| holders(outline.stripe.shard(*index)) > 0);
            outline.shape.as_copies(BTreeSet::from_iter(there).len())
        });
        let worth = worth.chain([holders(form.block)]).max().unwrap_or(0);
        // A disk that fails cannot be listed either.
        if worth + (world.minions() - disks.len()).max(1) < 3 {
            world.book().violated(format!(
                "the files of block {} are worth {worth} copies: {form:?}",
                form.block
            ));
        }
    }
}
