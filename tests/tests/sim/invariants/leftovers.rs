//! Checks that garbage collection finishes.
//!
//! No rows of unlinked files or ended sessions remain. No block stays open for a dead writer, and
//! no minion holds a block unknown to the master.

use crate::{
    invariants::copies,
    world::{Place, World},
};
use dfs_proto::wire::within;
use std::collections::BTreeSet;

/// Describes the first leftover found. Empty if there is none.
pub(crate) async fn look(world: &World, minions: usize) -> Result<String, String> {
    let known = copies::blocks().await?;
    if let Some(open) = known.iter().find(|record| record.sealed.is_none()) {
        return Ok(format!("block {} is open without a writer", open.block));
    }
    let known: BTreeSet<String> = known
        .iter()
        .map(|record| format!("{:016x}", record.block.0))
        .collect();
    for number in 1..=minions {
        let files = world.machine(Place::Minion(number)).block_files();
        let unknown = files
            .iter()
            .find(|file| !known.contains(&file[..16.min(file.len())]));
        if let Some(unknown) = unknown {
            return Ok(format!(
                "minion {number} has {unknown}, unknown to the master"
            ));
        }
    }
    let leader = world.masters.leader().ok_or("no leader")?;
    let cold = copies::admin()
        .await?
        .condition(within(copies::PATIENCE), false)
        .await;
    let cold = cold
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())?
        .cold
        .unwrap_or_default();
    if cold.failed_verifications > 0 {
        world
            .book()
            .violated("a stripe has differed from its block".to_owned());
    }
    if cold.due_bytes + cold.under_way > 0 || !cold.is_counted {
        return Ok(format!("conversions remain: {cold:?}"));
    }
    tracing::info!(target: "sim", shapes = ?cold.shapes, "all conversions have ended");
    let rows = leader.reader.has_garbage_rows();
    match rows.map_err(|error| error.to_string())? {
        true => Ok("uncollected rows remain".to_owned()),
        false => Ok(String::new()),
    }
}
