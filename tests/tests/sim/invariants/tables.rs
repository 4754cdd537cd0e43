//! Audits the master's tables for consistency.
//!
//! The namespace is a tree, link and space counts add up, every extent has its block, and every
//! block has its replicas.

use crate::world::World;
use dfs_meta::fsck::audit;

/// Takes a checkpoint and audits all current rows.
pub(crate) async fn check(world: &World) {
    let leader = world.masters.leader();
    let Some(leader) = leader else { return };
    for _ in 0..2 {
        if leader.host.group.checkpoint().await.is_err() {
            return;
        }
    }
    step(world);
}

/// Audits all rows of the last checkpoint, regardless of concurrent changes.
pub(crate) fn step(world: &World) {
    let leader = world.masters.leader();
    let Some(leader) = leader else { return };
    let found = leader
        .reader
        .stored()
        .map(|rows| audit(&rows, &mut |_| true));
    match found {
        Ok(Ok(faults)) => {
            for fault in faults.listed.iter().take(1) {
                world.book().violated(format!("the tables: {}", fault.what));
            }
        }
        other => world.book().violated(format!("the tables: {other:?}")),
    }
}
