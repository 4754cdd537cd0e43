//! Decides for which minions a reader waits. A read fails only once each minion of its layout has refused.

use crate::repair::state::Repair;
use dfs_meta::reader::BlockRow;
use dfs_proto::{id::BlockId, view::Layout};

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
