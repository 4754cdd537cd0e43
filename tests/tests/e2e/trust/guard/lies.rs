//! Tests that a minion's false figures and replica reports harm neither the master nor the copies on
//! other minions (T11).

use super::fake::{FakeMinion, disk, registration};
use crate::trust::world::{PATIENCE, World, read, soon, until, write};
use bytes::Bytes;
use dfs_master::leader::Ticks;
use dfs_meta::{
    command::{Act, Measured, ReplicaNews},
    reader::ReplicaHealth,
};
use dfs_proto::{
    block::{Capability, Piece, ReplicaState},
    checksum::Crc32c,
    error::FsError,
    id::{BlockId, InodeId},
    minion::{Finished, REPORT_PAGE_MAX, Task},
    payload::Payload,
    service::{AdminClient, Append, MinionClient},
    wire::Keyring,
};
use dfs_trust::Role;
use futures::{StreamExt, stream::FuturesUnordered};
use std::collections::BTreeSet;

fn sealed(block: BlockId, length: u32) -> ReplicaState {
    ReplicaState {
        block,
        length,
        synced: length,
        sealed: true,
        damaged: false,
        punched: 0,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn extreme_figures_and_texts_leave_the_master_serving() {
    let world = World::secured(0).await;
    let mut liar = FakeMinion::start(&world).await;
    let mut long = registration(Some(liar.minion), 1);
    long.host = "\x1b[2Jä\n".repeat(200_000);
    let registered = liar.control.register(soon(), long, false).await;
    liar.incarnation = registered.unwrap().unwrap().incarnation;
    let many_disks = liar
        .heartbeat(|it| it.disks = vec![disk(1, 1); 10_000])
        .await;
    let many_losses = liar
        .heartbeat(|it| it.lost = vec![BlockId(1); REPORT_PAGE_MAX + 1])
        .await;
    for reply in [many_disks, many_losses] {
        assert!(matches!(reply, Err(FsError::Invalid(_))), "{reply:?}");
    }
    let invented = |id| ReplicaState {
        damaged: true,
        ..sealed(BlockId(id), u32::MAX)
    };
    let extreme = liar.heartbeat(|it| {
        it.disks = (0..=255).map(|id| disk(id, u64::MAX)).collect();
        it.scrub_late_ms = u64::MAX;
        it.changed = [0, 1, u64::MAX].map(invented).into();
    });
    extreme.await.unwrap();

    assert!(Ticks::default().tick(world.leader()).await.is_empty());
    let admin: AdminClient = world.local().await;
    let status = admin.status(soon()).await.unwrap().unwrap();
    let host = &status.minions[0].host;
    assert!(host.len() <= 512 && !host.contains(char::is_control));
    assert_eq!(status.damaged_replicas, 0);

    let polls: FuturesUnordered<_> = (0..200).map(|_| liar.keep(None, None)).collect();
    assert!(
        polls
            .any(async |reply| reply == Err(FsError::TooManyOutstanding))
            .await
    );
    let dfs = world.mount(&world.member(Role::Client).await).await;
    write(&dfs, InodeId::ROOT, "small", b"inline").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn claiming_and_disowning_a_replica_costs_one_copy_at_most() {
    let world = World::secured(3).await;
    let (member, bytes) = (world.member(Role::Client).await, vec![7; 10_000]);
    let dfs = world.mount(&member).await;
    let inode = write(&dfs, InodeId::ROOT, "file", &bytes).await;
    dfs.shutdown(PATIENCE).await.unwrap();
    let first = || {
        world
            .leader()
            .reader
            .blocks(BlockId(0), 1)
            .unwrap()
            .remove(0)
    };
    until("the seal", async || first().1.whole() == 3).await;
    let (block, liar) = (first().0, FakeMinion::start(&world).await);
    let counts = || {
        first()
            .1
            .replicas
            .contains(&(liar.minion, ReplicaHealth::Whole))
    };
    let replica = sealed(block, 10_000);
    for _ in 0..3 {
        until(
            "the invented replica has displaced a real one",
            async || {
                let answer = liar
                    .heartbeat(|it| it.changed = vec![replica])
                    .await
                    .unwrap();
                let copies = answer
                    .orders
                    .iter()
                    .filter(|order| matches!(order.task, Task::Copy { .. }));
                let done = copies.map(|order| Finished {
                    term: order.term,
                    number: order.number,
                    block,
                    outcome: Ok(Some(replica)),
                });
                liar.heartbeat(|it| it.finished = done.collect())
                    .await
                    .unwrap();
                counts() && first().1.whole() == 3
            },
        )
        .await;
        liar.heartbeat(|it| it.lost = vec![block]).await.unwrap();
        assert!(!counts() && first().1.whole() >= 2, "{:?}", first());
    }
    assert_eq!(
        read(&world.mount(&member).await, inode).await.unwrap(),
        bytes
    );
}

/// A liar can measure a length inside a piece, where honest minions cannot seal.
#[tokio::test(flavor = "multi_thread")]
async fn an_impossible_seal_does_not_cost_an_honest_replica() {
    let world = World::secured(2).await;
    let (leader, member) = (world.leader(), world.member(Role::Client).await);
    let dfs = world.mount(&member).await;
    write(&dfs, InodeId::ROOT, "file", &[7; 10_000]).await;
    let (block, _) = leader.reader.blocks(BlockId(0), 1).unwrap().remove(0);
    let (liar, honest, length) = (world.minions[0].id, world.minions[1].id, 10_001);
    // The minions have one more piece, which was never committed.
    let bytes = Bytes::from_static(b"tail");
    let piece = Piece {
        block_offset: 10_000,
        len: 4,
        crc: Crc32c::of(&bytes),
        inode: InodeId(2),
        file_offset: 0,
        sequence: 9,
    };
    let append = Append {
        capability: Capability::default(),
        session: leader.trust.owners.sessions_of(member.id)[0],
        block,
        pieces: vec![piece],
        bytes: Payload(bytes),
        chain: Vec::new(),
        sync: true,
        timeout_ms: 60_000,
    };
    for minion in &world.minions {
        let local: MinionClient = world
            .dial(&minion.socket, &Keyring::default())
            .await
            .unwrap();
        local.append(soon(), append.clone()).await.unwrap().unwrap();
    }
    let measured =
        [(liar, length), (honest, 10_004)].map(|(minion, length)| Measured { minion, length });
    let seal = Act::SealMeasured {
        block,
        measured: measured.into(),
        waited: true,
    };
    leader.act(seal).await.unwrap();
    let whole = (block, liar, ReplicaNews::Sealed { length });
    leader.act(Act::Replicas(vec![whole])).await.unwrap();

    let mut orders = BTreeSet::new();
    until("more seals than a failing replica survives", async || {
        let row = leader.reader.block(block).unwrap().unwrap();
        assert!(
            row.replicas.contains(&(honest, ReplicaHealth::Writing)),
            "{row:?}"
        );
        let pending = leader.repair.jobs.lock().orders.for_minion(honest);
        orders.extend(pending.iter().map(|order| order.number));
        orders.len() > 4
    })
    .await;
}
