//! Reads every retained snapshot: its tree is complete, and a minion delivers each of its bytes.

use crate::{
    invariants::copies::{self, PATIENCE},
    world::World,
};
use dfs_meta::{
    cold::form,
    tables::{
        damage::Damage,
        key::all,
        rows::{Body, DirentRow, ExtentRow, InlineRow, InodeRow, SnapshotsRow},
        snapshot::SnapshotView,
        txn::{Read, Rows},
    },
};
use dfs_proto::{
    block::Capability,
    id::{BlockId, InodeId},
    wire::within,
};
use std::collections::{BTreeMap, BTreeSet};

/// Block ranges as `(block, start, end)`.
type Ranges = BTreeSet<(BlockId, u32, u32)>;

/// Walks all snapshots, then reads the ranges that they reference.
pub(crate) async fn check(world: &World, minions: usize) -> Result<(), String> {
    let leader = world.masters.leader().ok_or("no leader")?;
    // Expiry would otherwise free bytes between the walk and the reads.
    let _lock = leader.snapshots.lock.lock().await;
    let mut ranges = Ranges::new();
    let walk_all = |ranges: &mut Ranges| {
        let read = &leader.reader.view_tables();
        let snapshots = read.row::<SnapshotsRow>(())?.unwrap_or_default().snapshots;
        for one in &snapshots {
            walk(
                &SnapshotView {
                    read,
                    snapshot: one.number,
                },
                ranges,
            )?;
        }
        Ok::<_, Damage>(snapshots.len())
    };
    let snapshots = walk_all(&mut ranges).map_err(|damage| damage.to_string())?;
    tracing::debug!(target: "sim", snapshots, ranges = ranges.len(), "reading the snapshots");
    let clients = copies::minions(minions).await?;
    for (block, start, end) in ranges {
        let form = form(&leader.reader.view_tables(), block).map_err(|error| error.to_string())?;
        let replica = form.and_then(|form| form.holders().first().copied());
        let client = replica.and_then(|minion| clients.get(&minion));
        let client = client.ok_or(format!("block {block} has no replica"))?;
        for from in (start..end).step_by(1 << 20) {
            let (nothing, to) = (Capability::default(), end.min(from + (1 << 20)));
            let read = client
                .read(within(PATIENCE), nothing, block, from, to)
                .await;
            if !matches!(read, Ok(Ok(_))) && {
                // Compaction may have moved the range since the walk.
                let mut now = Ranges::new();
                walk_all(&mut now).is_err() || now.contains(&(block, start, end))
            } {
                return Err(format!(
                    "block {block} at {from}: {:?}",
                    read.map(|read| read.err())
                ));
            }
        }
    }
    Ok(())
}

fn walk(past: &SnapshotView<'_, impl Read>, ranges: &mut Ranges) -> Result<(), Damage> {
    let wrong = |inode: InodeId, what: &str| {
        Damage::Contradiction(format!(
            "inode {inode} in snapshot {} {what}",
            past.snapshot
        ))
    };
    let (mut queue, mut unnamed) = (vec![InodeId::ROOT], BTreeMap::new());
    while let Some(inode) = queue.pop() {
        let row = past
            .row::<InodeRow>(inode)?
            .ok_or_else(|| wrong(inode, "is missing"))?;
        if row.is_directory() {
            let entries = past.all::<DirentRow>(all::entries(inode))?;
            if entries.len() as u64 != row.size {
                return Err(wrong(inode, "has other entries than it counts"));
            }
            queue.extend(entries.iter().map(|entry| entry.row.inode));
            continue;
        }
        *unnamed.entry(inode).or_insert(i64::from(row.links)) -= 1;
        let inline = past.row::<InlineRow>(inode)?;
        let mut stored = inline.map_or(0, |inline| inline.0.len() as u64);
        for extent in past.all::<ExtentRow>(all::extents(inode, row.generation))? {
            let ExtentRow {
                len,
                block,
                block_offset,
            } = extent.row;
            ranges.insert((block, block_offset, block_offset + len));
            stored += u64::from(len);
        }
        // A power cut may take unsynced bytes from extents.
        if stored > row.stored || stored < row.stored && row.body != Body::Extents {
            return Err(wrong(inode, "has other bytes than it counts"));
        }
    }
    match unnamed.into_iter().find(|(_, links)| *links != 0) {
        Some((inode, _)) => Err(wrong(inode, "has other names than it counts")),
        None => Ok(()),
    }
}
