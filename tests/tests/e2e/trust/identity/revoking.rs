//! Revocation of mounts, minions and administrators (T6).

use super::steps::{Applicant, CONTENT, assert_refused, assert_shut_out, await_report, status};
use crate::trust::world::{World, read, soon, until, write};
use dfs_client::OpenHow;
use dfs_meta::reader::BlockState;
use dfs_proto::{
    id::{BlockId, InodeId},
    service::{Invite, Rights, TrustClient},
    session::{FLOCK_RANGE, LockKind, LockWish},
};
use dfs_trust::Role;

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_mount_loses_its_leases_locks_and_open_blocks_for_good() {
    let mut world = World::secured(2).await;
    let stolen = world.member(Role::Client).await;
    let laptop = world.mount(&stolen).await;
    let other = world.mount(&world.member(Role::Client).await).await;
    let inode = write(&laptop, InodeId::ROOT, "f", &CONTENT).await;
    let lock = LockWish {
        owner: 1,
        range: FLOCK_RANGE,
        kind: LockKind::Exclusive,
        pid: 1,
    };
    let held = laptop.open(inode, OpenHow::default()).await.unwrap().file;
    let wanted = other.open(inode, OpenHow::default()).await.unwrap().file;
    held.lock(lock).await.unwrap();
    assert!(wanted.lock(lock).await.is_err());
    held.write(Some(0), &CONTENT, false).await.unwrap();

    let trust: TrustClient = world.local().await;
    let done = trust
        .revoke(soon(), vec![stolen.id], false)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(done.sessions, 1);
    assert!(done.took_ms < 10_000, "{done:?}");
    // On a busy machine a minion may be late, and is then not waited for.
    until("both minions confirm", async || {
        let again = trust.revoke(soon(), vec![stolen.id], false).await;
        again.unwrap().unwrap().confirmed.len() == 2
    })
    .await;
    until("its links are closed", async || {
        world.leader().trust.links(stolen.id) == 0
    })
    .await;
    assert!(held.write(Some(0), b"late", false).await.is_err() || held.fsync().await.is_err());

    wanted.lock(lock).await.unwrap();
    assert_eq!(read(&other, inode).await.unwrap(), CONTENT);
    until("its blocks are sealed", async || {
        let blocks = world.leader().reader.blocks(BlockId(0), 100).unwrap();
        blocks.iter().all(|(_, row)| row.state != BlockState::Open)
    })
    .await;
    wanted.write(Some(0), b"next", false).await.unwrap();
    wanted.fsync().await.unwrap();

    assert_refused(
        trust.confirm(soon(), vec![stolen.id]).await.unwrap(),
        "revoked",
    );
    world.restart_master().await;
    assert_shut_out(&world, &stolen, "revoked").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minion_with_the_only_copy_is_revoked_only_on_demand_and_can_join_again() {
    let mut world = World::secured(1).await;
    let client = world.member(Role::Client).await;
    let file = write(&world.mount(&client).await, InodeId::ROOT, "f", &CONTENT).await;
    let old = world.minions.remove(0);
    let (minion, data, identity) = (old.id, old.data.clone(), old.member.id);
    let heir = Applicant::with_disks_of(&world, minion);
    let trust: TrustClient = world.local().await;
    assert_refused(
        trust.revoke(soon(), vec![identity], false).await.unwrap(),
        "--lose-blocks",
    );
    assert!(world.leader().trust.is_valid(identity));

    trust
        .revoke(soon(), vec![identity], true)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(status(&world).await.minions, []);
    assert_shut_out(&world, &old.member, "revoked").await;

    old.stop().await;
    let member = heir.join(&world, &world.folder().join("heir")).await;
    let running = world.start_minion(member, data).await;
    await_report(&world, minion, &running.address).await;
    assert_eq!(
        read(&world.mount(&client).await, file).await.unwrap(),
        CONTENT
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_an_administrator_voids_its_tokens_and_names_a_silent_minion() {
    let mut world = World::secured(1).await;
    let person = world.member(Role::Admin).await;
    let remote: TrustClient = world.call(&person).await;
    let invite = |role| Invite {
        roles: vec![role],
        rights: Rights::default(),
        addresses: Vec::new(),
        machine: None,
    };
    let token = remote
        .invite(soon(), invite(Role::Admin))
        .await
        .unwrap()
        .unwrap();
    let master = world.member(Role::Master).await.id;
    assert_refused(
        remote.revoke(soon(), vec![master], false).await.unwrap(),
        "running master",
    );

    let silent = world.minions[0].id;
    world.minions.remove(0).stop().await;
    let trust: TrustClient = world.local().await;
    let done = trust
        .revoke(soon(), vec![person.id], false)
        .await
        .unwrap()
        .unwrap();
    assert_eq!((done.confirmed.len(), done.unconfirmed[0].0), (0, silent));
    assert!(
        remote.identities(soon()).await.is_err(),
        "the link is closed"
    );
    let token = token.expose().parse().unwrap();
    assert_refused(
        Applicant::new("spare", Role::Admin).present(&token).await,
        "unknown",
    );
}
