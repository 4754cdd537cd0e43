//! Decides for which minions a reader waits. A read fails only once each minion of its layout has refused.

use crate::repair::state::Repair;
use dfs_meta::reader::BlockRow;
use dfs_proto::view::Layout;

/// Omits the removed minions, which never answer. After a recovery, adds those that may have got a block.
pub(crate) fn set_awaited(repair: &Repair, layout: &mut Layout) {
    for place in &mut layout.blocks {
        let mut unreported = repair.unreported(place.block);
        // A live minion would refuse most of these reads, so it is only the last resort.
        let has_no_copy = |row: BlockRow| row.counting().count() == 0;
        let is_last_resort = !unreported.is_empty()
            && repair
                .reader
                .block(place.block)
                .is_ok_and(|row| row.is_some_and(has_no_copy));
        let roster = repair.minions.roster.lock();
        place
            .replicas
            .retain(|minion| roster.get(*minion).is_some());
        unreported.retain(|minion| {
            (is_last_resort || !roster.is_alive(*minion)) && !place.replicas.contains(minion)
        });
        place.replicas.extend(unreported);
    }
}
