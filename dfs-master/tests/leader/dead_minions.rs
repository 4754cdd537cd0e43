//! Tests how the master treats the replicas of minions that die or return.

use crate::kit::{SOON, World, heartbeat, make, register};
use dfs_master::{
    leader::{Failed, Leader, Ticks},
    service::{AdminService, ControlService},
};
use dfs_meta::{
    command::{Act, Grant, ReplicaNews},
    reader::{ReplicaHealth, Wants},
};
use dfs_proto::{
    block::{Copies, ReplicaState},
    change::{Change, CommitBytes, FileCommit, Ticket},
    extent::Extent,
    id::{BlockId, InodeId, MinionId, SessionId},
    minion::{Finished, Registered, Report, Task},
    service::Control as _,
    session::Event,
    time::Timestamp,
    wire::within,
};
use std::time::Duration;

const LENGTH: u32 = 1000;
const BLOCK: BlockId = BlockId(5);
const FILE: InodeId = InodeId(77);

async fn lead(world: &World) -> ControlService {
    ControlService::of(world.lead_with(|settings| settings.copies = Some(2)).await)
}

/// Returns a commit that points the file at the whole block.
fn commit() -> Change {
    let extent = Extent {
        file_offset: 0,
        len: LENGTH,
        block: BLOCK,
        block_offset: 0,
    };
    let file = FileCommit {
        inode: FILE,
        truncations: 0,
        mtime: Timestamp::from_nanos(1),
        kill_privileges: false,
        bytes: CommitBytes::Extents {
            extents: vec![extent],
            from_inline: None,
        },
    };
    Change::Commit {
        files: vec![file],
        synced: Vec::new(),
        durable: false,
    }
}

/// Creates an open block of session 9 on the first two minions.
async fn written(leader: &Leader, minions: &[MinionId]) {
    let session = SessionId(9);
    let act = async |act| leader.act(act).await.expect("is done");
    act(Act::OpenSession {
        session,
        host: "h".to_owned(),
        purpose: "p".to_owned(),
    })
    .await;
    let copies = Copies {
        wanted: 2,
        least: 1,
    };
    let change = async |sequence, change, grant| {
        let ticket = Ticket {
            session,
            sequence,
            all_below: 1,
        };
        act(Act::Change {
            ticket,
            change,
            grant,
        })
        .await;
    };
    change(1, make("file"), Grant::Inode(FILE)).await;
    let allocate = Change::Allocate {
        inode: FILE,
        policy: None,
        avoid: Vec::new(),
        near: None,
    };
    let grant = Grant::Block {
        block: BLOCK,
        replicas: minions[..2].to_vec(),
        copies,
        wants: Wants::of(None),
    };
    change(2, allocate, grant).await;
    change(3, commit(), Grant::Nothing).await;
}

/// Creates a block that was written to the first two minions and re-replicated to the others.
async fn replicated(leader: &Leader, minions: &[MinionId]) {
    written(leader, minions).await;
    let act = async |act| leader.act(act).await.expect("is done");
    let seal = Change::Seal {
        block: BLOCK,
        length: LENGTH,
    };
    let ticket = Ticket {
        session: SessionId(9),
        sequence: 4,
        all_below: 1,
    };
    act(Act::Change {
        ticket,
        change: seal,
        grant: Grant::Nothing,
    })
    .await;
    let of = |minion, news| vec![(BLOCK, minion, news)];
    for minion in &minions[..2] {
        let sealed = ReplicaNews::Sealed { length: LENGTH };
        act(Act::Replicas(of(*minion, sealed))).await;
    }
    for minion in &minions[2..] {
        let copied = ReplicaNews::Copied { length: LENGTH };
        act(Act::Replicas(of(*minion, copied))).await;
    }
}

fn replica(damaged: bool) -> ReplicaState {
    ReplicaState {
        block: BLOCK,
        length: LENGTH,
        synced: LENGTH,
        sealed: true,
        damaged,
        punched: 0,
    }
}

/// Sends a heartbeat, asserts that there are no orders, and reports the replica if asked.
async fn heartbeat_and_report(control: &ControlService, member: &Registered) {
    let answer = heartbeat(control, member, Vec::new()).await;
    assert_eq!(answer.orders, [], "of {}", member.minion);
    if answer.report {
        let report = Report {
            minion: member.minion,
            incarnation: member.incarnation,
            page: 0,
            last: true,
            replicas: vec![replica(false)],
        };
        let reported = control.clone().report(within(SOON), report).await;
        reported.expect("taken");
    }
}

#[tokio::test]
async fn replicas_on_live_minions_survive_a_master_restart() {
    let world = World::new();
    let control = lead(&world).await;
    let mut minions = Vec::new();
    for number in 1..=4 {
        minions.push(register(&control, number).await);
    }
    let ids: Vec<MinionId> = minions.iter().map(|one| one.minion).collect();
    replicated(&control.leader, &ids).await;
    let stopped = control.leader.host.group.stop().await;
    stopped.expect("stopped");
    drop(control);

    let control = lead(&world).await;
    let mut ticks = Ticks::default();
    for step in 0..100 {
        // The live minions resume their heartbeats shortly after the start.
        if step > 4 {
            for living in &minions[2..] {
                heartbeat_and_report(&control, living).await;
            }
        }
        assert_eq!(ticks.tick(&control.leader).await, Failed::new());
        world.clock.advance(Duration::from_millis(500));
        let row = control.leader.reader.block(BLOCK).expect("reads");
        let row = row.expect("is there");
        for living in &ids[2..] {
            let health = row.replicas.iter().find(|(of, _)| of == living);
            let health = health.map(|(_, health)| *health);
            assert_eq!(health, Some(ReplicaHealth::Whole), "{living} at {step}");
        }
    }
}

#[tokio::test]
async fn a_returning_replica_that_fails_verification_is_not_counted_as_damaged() {
    let world = World::new();
    let control = lead(&world).await;
    let listed = [register(&control, 1).await, register(&control, 2).await];
    replicated(&control.leader, &listed.map(|one| one.minion)).await;
    let returning = register(&control, 3).await;
    heartbeat_and_report(&control, &returning).await;
    let orders = heartbeat(&control, &returning, Vec::new()).await.orders;
    let [verify] = &orders[..] else {
        panic!("expected one order: {orders:?}");
    };
    let finished = Finished {
        term: verify.term,
        number: verify.number,
        block: BLOCK,
        outcome: Ok(Some(replica(true))),
    };
    heartbeat(&control, &returning, vec![finished]).await;
    assert!(
        !control
            .leader
            .repair
            .replicas
            .is_damaged(BLOCK, returning.minion)
    );
}

#[tokio::test]
async fn a_returning_replica_is_not_dropped_once_it_counts() {
    let world = World::new();
    let control = lead(&world).await;
    let listed = [register(&control, 1).await, register(&control, 2).await];
    replicated(&control.leader, &listed.map(|one| one.minion)).await;
    let returning = register(&control, 3).await;
    heartbeat_and_report(&control, &returning).await;
    let verify = heartbeat(&control, &returning, Vec::new())
        .await
        .orders
        .remove(0);
    let finished = Finished {
        term: verify.term,
        number: verify.number,
        block: BLOCK,
        outcome: Ok(Some(replica(false))),
    };
    let (jobs, minion) = (&control.leader.repair.jobs, returning.minion);
    let mut answer = std::pin::pin!(heartbeat(&control, &returning, vec![finished]));
    while jobs.lock().orders.waits(minion, BLOCK) {
        assert!(futures::poll!(&mut answer).is_pending());
        tokio::task::yield_now().await;
    }
    // A survey does this if it runs before the result is logged.
    jobs.lock()
        .orders
        .issue(minion, BLOCK, Task::Drop { placement: 0 });
    assert_eq!(answer.await.orders, []);
    let row = control.leader.reader.block(BLOCK).unwrap().unwrap();
    assert!(row.replicas.contains(&(minion, ReplicaHealth::Whole)));
}

#[tokio::test]
async fn blocks_are_counted_again_when_a_new_minion_raises_the_wanted_copies() {
    let leader = World::new().lead().await;
    let control = ControlService::of(leader.clone());
    let listed = [register(&control, 1).await, register(&control, 2).await];
    replicated(&leader, &listed.map(|one| one.minion)).await;
    let (admin, mut ticks) = (AdminService { leader }, Ticks::default());
    ticks.tick(&admin.leader).await;
    assert!(admin.overview().unwrap().surveyed);
    register(&control, 3).await;
    assert!(!admin.overview().unwrap().surveyed);
    ticks.tick(&admin.leader).await;
    let status = admin.overview().unwrap();
    assert_eq!(
        (status.surveyed, status.under_replicated),
        (true, vec![0, 0, 1])
    );
}

#[tokio::test]
async fn the_block_of_an_idle_mount_is_sealed_after_a_day() {
    let world = World::new();
    let control = lead(&world).await;
    let (leader, session, mut ticks) = (&control.leader, SessionId(9), Ticks::default());
    let minions = [register(&control, 1).await, register(&control, 2).await];
    written(leader, &[minions[0].minion, minions[1].minion]).await;
    let table = &leader.sessions.table;
    table.lock().open(session, leader.now());
    for is_due in [false, false, true] {
        world.clock.advance(Duration::from_secs(13 * 3600));
        table.lock().renew(session, leader.now());
        for minion in &minions {
            heartbeat(&control, minion, Vec::new()).await;
        }
        assert_eq!(ticks.tick(leader).await, Failed::new());
        let events = table.lock().after(session, 0).expect("is open").events;
        assert_eq!(events.contains(&Event::SealSoon(BLOCK)), is_due);
    }
}
