//! Re-replication, compaction, failover and the inspecting commands work on a secured cluster.

use super::holder::{
    SMALL, fetch, layout, link, locate, new_mount, open, pattern, stored, truncate,
};
use crate::trust::world::{Member, PATIENCE, World, read, soon, until, write};
use dfs_proto::{
    block::Capability,
    error::BlockError,
    id::{BlockId, InodeId},
    service::AdminClient,
};
use dfs_tests::{process::binary, shell};
use dfs_trust::Role;
use std::time::Duration;

/// Exceeds the grace periods of background work.
const GRACE: Duration = Duration::from_secs(31);

#[tokio::test(flavor = "multi_thread")]
async fn minions_copy_and_compact_with_the_capabilities_of_their_orders() {
    let mut world = World::secured(1).await;
    let (dfs, ann) = (new_mount(&world).await, world.member(Role::Client).await);
    let inode = write(&dfs, InodeId::ROOT, "file", &pattern(1, 3 << 20)).await;
    dfs.shutdown(PATIENCE).await.unwrap();
    let first = locate(&world, &ann, inode).await.block;

    world.clock.skip(GRACE);
    world.add_minion().await;
    let admin: AdminClient = world.local().await;
    let place = async || {
        let layout = admin.layout(soon(), inode, 0).await.unwrap().unwrap();
        layout.unwrap().blocks.remove(0)
    };
    until("the block is copied", async || {
        place().await.replicas.len() == 2
    })
    .await;

    let dfs = world.mount(&ann).await;
    truncate(&dfs, inode, SMALL as u64).await;
    dfs.shutdown(PATIENCE).await.unwrap();
    world.clock.skip(GRACE);
    until("the block is compacted", async || {
        place().await.block != first
    })
    .await;
    let compacted = locate(&world, &ann, inode).await;
    for minion in &world.minions {
        let link = link(&world, &ann, minion.id).await;
        assert_eq!(fetch(&link, &compacted, 0..1).await, Ok(pattern(1, SMALL)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minion_gathers_a_file_from_blocks_that_only_other_minions_have() {
    let mut world = World::secured(1).await;
    for _ in 0..7 {
        world.add_minion().await;
    }
    let (mut bytes, ann) = (pattern(1, 1 << 20), world.member(Role::Client).await);
    let dfs = new_mount(&world).await;
    let inode = write(&dfs, InodeId::ROOT, "file", &bytes).await;
    dfs.shutdown(PATIENCE).await.unwrap();
    for round in 0..12 {
        let dfs = world.mount(&ann).await;
        let file = open(&dfs, inode).await;
        for at in (round * 8192..bytes.len()).step_by(128 << 10) {
            bytes[at..at + 1000].copy_from_slice(&pattern(at as u64, 1000));
            let written = file.write(Some(at as u64), &bytes[at..at + 1000], false);
            written.await.unwrap();
        }
        file.fsync().await.unwrap();
        dfs.shutdown(PATIENCE).await.unwrap();
    }
    let places = layout(&world, &ann, inode).await.blocks;
    let has_all = |id| places.iter().all(|place| place.replicas.contains(id));
    assert!(!world.minions.iter().any(|minion| has_all(&minion.id)));

    world.clock.skip(Duration::from_secs(25 * 3600));
    until("the file is gathered", async || {
        layout(&world, &ann, inode).await.blocks.len() == 1
    })
    .await;
    assert!(read(&world.mount(&ann).await, inode).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_fails_over_to_another_secured_chain() {
    let mut world = World::secured(3).await;
    let (dfs, bytes) = (new_mount(&world).await, pattern(1, 200_000));
    let inode = write(&dfs, InodeId::ROOT, "file", &bytes).await;
    world.minions.remove(1).stop().await;
    let file = open(&dfs, inode).await;
    file.write(None, &bytes, false).await.unwrap();
    file.fsync().await.unwrap();
    assert!(read(&new_mount(&world).await, inode).await.unwrap() == bytes.repeat(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_inspects_replicas_with_a_capability() {
    let world = World::secured(2).await;
    stored(&world).await;
    let (root, ann) = (
        world.member(Role::Admin).await,
        world.member(Role::Client).await,
    );
    let (one, other) = (&world.minions[0], &world.minions[1]);
    let admin: AdminClient = world.call(&root).await;
    let capability = admin.inspect(soon(), one.id).await.unwrap().unwrap();
    for (minion, expected) in [
        (one, Ok(1)),
        (other, Err(BlockError::Unauthorized(Capability::ALL_BLOCKS))),
    ] {
        let link = link(&world, &root, minion.id).await;
        let held = link
            .held(soon(), capability.clone(), BlockId(0), 10)
            .await
            .unwrap();
        assert_eq!(held.map(|replicas| replicas.len()), expected);
    }
    let link = link(&world, &root, one.id).await;
    let probed = link.probe(soon(), other.id, vec![other.socket.clone()]);
    assert!(
        probed.await.unwrap().is_err(),
        "a remote caller names no socket"
    );

    let run = |member: &Member, command: &str| {
        let (program, identity, master) = (binary("dfs"), &member.folder, &world.address);
        shell::ok(&format!(
            "{program:?} {command} --identity {identity:?} --master {master} --timeout 30s"
        ))
    };
    let checked = run(&root, "check --hurry");
    assert!(checked.contains("2 replicas"), "{checked}");
    for member in [&root, &ann] {
        let status = run(member, "status");
        assert!(!status.contains("denied"), "{status}");
        run(member, "locate /stored");
        run(member, "why /stored");
    }
}
