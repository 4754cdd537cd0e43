//! Tests how the master treats the replicas of minions that die or return.

use dfs_host::{clock::ManualClock, disk::SimulatedDisk};
use dfs_master::{
    config::Settings,
    daemon::{self, Stores},
    engine::{
        apply::Storage,
        command::{Act, Grant, ReplicaNews},
        leader::Leader,
        reader::{ReplicaHealth, Wants},
        ticks::{Failed, Ticks},
    },
    service::ControlService,
    tables::txn::MemoryTables,
};
use dfs_proto::{
    block::{Copies, ReplicaState},
    change::{Caller, Change, CommitBytes, FileCommit, Make, Ticket},
    extent::Extent,
    id::{BlockId, DiskId, InodeId, MinionId, SessionId},
    minion::{DiskState, Finished, Heartbeat, HeartbeatAnswer, Registered, Registration, Report},
    name::Name,
    service::Control as _,
    time::Timestamp,
    wire::within,
};
use std::{sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

const SOON: Duration = Duration::from_secs(30);
const LENGTH: u32 = 1000;
const BLOCK: BlockId = BlockId(5);
const FILE: InodeId = InodeId(77);

struct World {
    disk: Arc<SimulatedDisk>,
    tables: Arc<MemoryTables>,
    clock: Arc<ManualClock>,
}

impl World {
    fn new() -> World {
        let clock = Arc::new(ManualClock::new());
        clock.advance(Duration::from_secs(3600));
        World {
            disk: SimulatedDisk::new(1, 16 << 20),
            tables: Arc::default(),
            clock,
        }
    }

    async fn lead(&self) -> ControlService {
        let mut settings = Settings::local("/nowhere".into(), Vec::new());
        settings.copies = Some(2);
        let disk = Arc::clone(&self.disk);
        let stores = Stores {
            disk,
            tables: Storage::Memory(Arc::clone(&self.tables)),
        };
        let stop = CancellationToken::new();
        let leader = daemon::lead(&settings, stores, self.clock.clone(), stop).await;
        ControlService::of(leader.expect("leads"))
    }
}

fn disk(number: u32) -> DiskState {
    DiskState {
        disk: DiskId(number.into()),
        path: "/d".to_owned(),
        bytes_total: 10 << 30,
        bytes_free: 8 << 30,
        bytes_used: 1 << 30,
        blocks: 0,
        failed: None,
    }
}

async fn register(control: &ControlService, number: u32) -> Registered {
    let registration = Registration {
        filesystem: None,
        minion: None,
        addresses: vec![format!("memory:minion-{number}")],
        host: format!("host-{number}"),
        rack: String::new(),
        build: "test".to_owned(),
        disks: vec![disk(number)],
    };
    let registered = control
        .clone()
        .register(within(SOON), registration, false)
        .await;
    registered.expect("registered")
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

/// Creates a block that was written to the first two minions and re-replicated to the others.
async fn replicated(leader: &Leader, minions: &[MinionId]) {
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
    let make = Change::Make {
        parent: InodeId::ROOT,
        name: Name::new(b"file").expect("a name"),
        what: Make::File { open: true },
        mode: 0o644,
        caller: Caller {
            uid: 0,
            gid: 0,
            umask: 0,
        },
    };
    change(1, make, Grant::Inode(FILE)).await;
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
    let seal = Change::Seal {
        block: BLOCK,
        length: LENGTH,
    };
    change(4, seal, Grant::Nothing).await;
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

async fn heartbeat(
    control: &ControlService,
    member: &Registered,
    finished: Vec<Finished>,
) -> HeartbeatAnswer {
    let heartbeat = Heartbeat {
        minion: member.minion,
        incarnation: member.incarnation,
        disks: vec![disk(member.minion.0)],
        scrub_late_ms: 0,
        volumes: Vec::new(),
        finished,
        changed: Vec::new(),
        lost: Vec::new(),
        revocations: 0,
        activity: None,
    };
    let answer = control.clone().heartbeat(within(SOON), heartbeat).await;
    answer.expect("answered")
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
    let control = world.lead().await;
    let mut minions = Vec::new();
    for number in 1..=4 {
        minions.push(register(&control, number).await);
    }
    let ids: Vec<MinionId> = minions.iter().map(|one| one.minion).collect();
    replicated(&control.leader, &ids).await;
    let stopped = control.leader.host.group.stop().await;
    stopped.expect("stopped");
    drop(control);

    let control = world.lead().await;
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
    let control = world.lead().await;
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
    assert!(!control.leader.replicas.is_damaged(BLOCK, returning.minion));
}
