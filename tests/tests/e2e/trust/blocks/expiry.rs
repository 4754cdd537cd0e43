//! Capabilities expire, and mounts replace them without an error.

use super::holder::{
    SMALL, fetch, layout, link, locate, new_mount, open, pattern, stored, unauthorized,
};
use crate::trust::world::{Member, World, read, soon, until, write};
use dfs_proto::{id::InodeId, service::TrustClient, wire::Keyring};
use dfs_trust::Role;
use std::time::Duration;

/// Waits until every minion accepts the capability that the master issues now.
async fn await_keys(world: &World, member: &Member, inode: InodeId) {
    let place = locate(world, member, inode).await;
    for minion in &place.replicas {
        let link = link(world, member, *minion).await;
        until("the key arrives", async || {
            fetch(&link, &place, 0..1).await.is_ok()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_capability_outlasts_a_restart_and_expires_within_two_hours() {
    let mut world = World::secured(1).await;
    let (inode, ann) = (stored(&world).await, world.member(Role::Client).await);
    let old = locate(&world, &ann, inode).await;
    let link = link(&world, &ann, old.replicas[0]).await;
    let pass_hour = async |world: &World, number| {
        world.clock.skip(Duration::from_secs(3600));
        until("the keys rotate", async || {
            world.leader().trust.key_number() == number
        })
        .await;
    };
    pass_hour(&world, 1).await;
    let new = locate(&world, &ann, inode).await;
    assert!(
        fetch(&link, &new, 0..1).await.is_ok(),
        "the minion has the next key in advance"
    );

    world.restart_master().await;
    assert_eq!(world.leader().trust.key_number(), 1);
    pass_hour(&world, 2).await;
    until("the old key is gone", async || {
        fetch(&link, &old, 0..1).await == unauthorized(&old)
    })
    .await;
    assert!(fetch(&link, &new, 0..1).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_and_writes_continue_when_all_capabilities_expire() {
    let world = World::secured(3).await;
    let (inode, ann) = (stored(&world).await, world.member(Role::Client).await);
    let dfs = world.mount(&ann).await;
    let unread = open(&dfs, inode).await;
    let growing = write(&dfs, InodeId::ROOT, "growing", &pattern(2, SMALL)).await;
    let file = open(&dfs, growing).await;
    let mut expected = pattern(2, SMALL);

    // The minions change keys one by one, in the middle of these writes.
    world.leader().trust.rotate_block_keys(2).await.unwrap();
    let mut arrived = std::pin::pin!(await_keys(&world, &ann, inode));
    let mut is_over = false;
    while !is_over {
        is_over = tokio::time::timeout(Duration::from_millis(50), &mut arrived)
            .await
            .is_ok();
        let more = pattern(expected.len() as u64, 80_000);
        file.write(None, &more, false).await.unwrap();
        file.flush().await.unwrap();
        expected.extend(more);
    }
    // Another client's fsync waits until the writer has synced its old block.
    let other = new_mount(&world).await;
    open(&other, growing).await.fsync().await.unwrap();
    file.fsync().await.unwrap();
    assert!(read(&other, growing).await.unwrap() == expected);
    assert_eq!(unread.read(0, 1 << 20).await.unwrap(), pattern(1, SMALL));
    let blocks = layout(&world, &ann, growing).await.blocks;
    assert!(blocks.len() > 1, "the writer continued in a new block");
}

#[tokio::test(flavor = "multi_thread")]
async fn layouts_and_open_blocks_survive_the_securing_of_their_cluster() {
    let world = World::open(2).await;
    let keyring = Keyring::default();
    let dfs = world.try_mount(&keyring).await.unwrap();
    let inode = write(&dfs, InodeId::ROOT, "early", &pattern(1, SMALL)).await;
    let file = open(&dfs, inode).await;

    world.secure().await;
    for index in 0..world.minions.len() {
        let member = world.member(Role::Minion).await;
        let minion = &world.minions[index];
        member
            .keyring
            .credentials()
            .unwrap()
            .save(&minion.member.folder)
            .unwrap();
        let owners = &world.leader().trust.owners;
        until("the minion has its identity", async || {
            owners.of_minion(minion.id) == Some(member.id)
        })
        .await;
        // Until the close, a chain carries appends without a capability.
        file.write(None, &pattern(1, SMALL), false).await.unwrap();
        file.fsync().await.unwrap();
    }
    let ann = world.member(Role::Client).await;
    keyring.install((*ann.keyring.credentials().unwrap()).clone());
    let mut unsigned = locate(&world, &ann, inode).await;
    unsigned.capability = Default::default();
    file.write(None, &pattern(1, SMALL), false).await.unwrap();
    file.flush().await.unwrap();
    let trust: TrustClient = world.local().await;
    trust.close(soon()).await.unwrap().unwrap();
    for minion in &world.minions {
        let link = link(&world, &ann, minion.id).await;
        until("the minion demands capabilities", async || {
            fetch(&link, &unsigned, 0..1).await == unauthorized(&unsigned)
        })
        .await;
    }

    file.fsync().await.unwrap();
    file.write(None, &pattern(1, SMALL), false).await.unwrap();
    file.fsync().await.unwrap();
    assert!(read(&dfs, inode).await.unwrap() == pattern(1, SMALL).repeat(5));
}
