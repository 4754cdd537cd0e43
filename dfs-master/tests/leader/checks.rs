//! Tests the admin calls behind `dfs check`: block listing, replica repair, and table audit and
//! repair.

use crate::kit::{self, SOON, name};
use dfs_host::clock::ManualClock;
use dfs_master::{
    leader::{Failed, Leader, Ticks},
    service::{AdminService, ControlService, MasterService},
};
use dfs_meta::{
    command::{Act, Outcome},
    fsck::Fix,
    tables::{rows::InodeRow, txn::Rows as _},
};
use dfs_proto::{
    attr::Attr,
    block::ReplicaState,
    change::{Change, Changed, Logged},
    error::FsError,
    id::{BlockId, InodeId, MinionId, SessionId},
    minion::{Order, Registered, Task},
    service::{Admin as _, Master as _, Standing, TablesCheck, TablesCheckRequest},
    session::{BadReplica, Event},
    wire::within,
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::task::JoinHandle;

struct World {
    clock: Arc<ManualClock>,
    leader: Arc<Leader>,
    admin: AdminService,
    control: ControlService,
    minion: Registered,
}

impl World {
    /// A leader with one minion.
    async fn new() -> World {
        let stores = kit::World::new();
        let (leader, clock) = (stores.lead().await, stores.clock);
        // A newly started leader does not drop unknown blocks.
        clock.advance(Duration::from_secs(10));
        let admin = AdminService {
            leader: Arc::clone(&leader),
        };
        let control = ControlService::of(Arc::clone(&leader));
        let minion = kit::register(&control, 1).await;
        World {
            clock,
            leader,
            admin,
            control,
            minion,
        }
    }

    /// Sends a heartbeat, and returns the minion's orders.
    async fn orders(&self) -> Vec<Order> {
        kit::heartbeat(&self.control, &self.minion, Vec::new())
            .await
            .orders
    }

    fn service(&self) -> MasterService {
        kit::service_of(&self.leader)
    }

    async fn session(&self) -> SessionId {
        kit::open(&self.service()).await
    }

    async fn change(&self, session: SessionId, sequence: u64, change: Change) -> Changed {
        let changed = kit::change(&self.service(), session, sequence, change).await;
        changed.expect("changed").answer
    }

    /// A sealed block of 100 bytes.
    async fn block(&self) -> BlockId {
        let session = self.session().await;
        let allocate = Change::Allocate {
            inode: InodeId::ROOT,
            policy: None,
            avoid: Vec::new(),
            near: None,
        };
        let Changed::Placed { place, .. } = self.change(session, 1, allocate).await else {
            panic!("not placed");
        };
        let (block, length) = (place.block, 100);
        let seal = Change::Seal { block, length };
        self.change(session, 2, seal).await;
        block
    }

    /// A file "f" in the root directory.
    async fn file(&self, session: SessionId) -> InodeId {
        match self.change(session, 1, kit::make("f")).await {
            Changed::Made { attr, .. } => attr.inode,
            other => panic!("{other:?}"),
        }
    }

    async fn lookup(
        &self,
        session: SessionId,
        parent: InodeId,
        text: &str,
    ) -> Logged<Option<Attr>> {
        let service = self.service();
        let found = service.lookup(within(SOON), session, parent, name(text));
        found.await.expect("succeeds")
    }

    fn row(&self, inode: InodeId) -> InodeRow {
        let view = self.leader.reader.view_tables();
        view.row(inode).expect("reads").expect("there")
    }

    /// Corrupts an inode's link count to five.
    async fn miscount(&self, inode: InodeId) {
        let found = Box::new(self.row(inode));
        let right = Box::new(InodeRow {
            links: 5,
            ..self.row(inode)
        });
        let wrong = Fix::Inode {
            inode,
            found,
            right,
        };
        let done = self.leader.act(Act::Fix(vec![wrong])).await;
        assert_eq!(done, Ok(Outcome::Done));
    }

    async fn check(&self, repair: bool) -> TablesCheck {
        let mut wish = TablesCheckRequest {
            run: None,
            repair,
            hurry: true,
        };
        loop {
            let reply = self.admin.clone().check_tables(within(SOON), wish).await;
            let reply = reply.expect("succeeds");
            if reply.ended {
                return reply;
            }
            wish.run = Some(reply.run);
        }
    }
}

fn replica(block: BlockId, sealed: bool) -> ReplicaState {
    ReplicaState {
        block,
        length: 100,
        synced: 100,
        sealed,
        damaged: false,
        punched: 0,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_are_checked_in_the_background_and_repaired() {
    let world = World::new().await;
    world.block().await;
    let reply = world.check(false).await;
    assert_eq!(
        (reply.faults.len(), reply.failure, reply.fixed),
        (0, None, 0)
    );
    assert!(reply.rows > 0);
    // Use a fix to corrupt the totals.
    let wrong = Fix::Totals {
        inodes: 5,
        stored: -1,
        blocks: 7,
        sessions: 0,
    };
    let done = world.leader.act(Act::Fix(vec![wrong])).await;
    assert_eq!(done, Ok(Outcome::Done));
    let reply = world.check(false).await;
    assert_eq!((reply.faults.len(), reply.fixed), (1, 0), "{reply:?}");
    assert!(reply.faults[0].fixable && reply.faults[0].what.contains("totals"));
    let reply = world.check(true).await;
    assert_eq!((reply.faults.len(), reply.fixed), (1, 1), "{reply:?}");
    let reply = world.check(true).await;
    assert_eq!((reply.faults.len(), reply.fixed), (0, 0), "{reply:?}");
    let wish = TablesCheckRequest {
        run: Some(1),
        ..TablesCheckRequest::default()
    };
    let old = world.admin.clone().check_tables(within(SOON), wish).await;
    assert!(matches!(old, Err(FsError::Invalid(_))), "{old:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minion_is_ordered_to_drop_orphaned_replicas() {
    let world = World::new().await;
    let minion = world.minion.minion;
    let block = world.block().await;
    // This id was allocated by this master or an earlier one, and no longer has a row.
    let stranger = BlockId(block.0 - 1);
    let held = vec![replica(stranger, true), replica(block, true)];
    let compare = |minion, held| world.admin.clone().compare(within(SOON), minion, held);
    compare(minion, held).await.expect("compared");
    let orders = world.orders().await;
    let drops = orders
        .iter()
        .filter(|order| matches!(order.task, Task::Drop { .. }));
    let dropped: Vec<BlockId> = drops.map(|order| order.block).collect();
    assert_eq!(dropped, [stranger], "{orders:?}");
    // The check skips replicas with a pending order.
    compare(minion, vec![replica(stranger, true)])
        .await
        .expect("compared");
    assert_eq!(world.orders().await, orders);
    let unknown = compare(MinionId(9), Vec::new()).await;
    assert_eq!(unknown, Err(FsError::UnknownMinion(MinionId(9))));
    let many = vec![replica(stranger, true); 5000];
    assert!(matches!(
        compare(minion, many).await,
        Err(FsError::Invalid(_))
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_collection_does_not_wait_for_a_dead_minion() {
    let world = World::new().await;
    world.block().await;
    let reply = || world.admin.clone().blocks(within(SOON), BlockId(0), 10);
    assert_eq!(reply().await.expect("succeeds").len(), 1);
    let mut ticks = Ticks::default();
    for second in 0..=30 {
        let left = reply().await.expect("succeeds").len();
        assert_eq!(left, 1, "{second} s: its minion may yet drop it");
        assert_eq!(ticks.tick(&world.leader).await, Failed::new());
        world.clock.advance(Duration::from_secs(1));
    }
    assert_eq!(ticks.tick(&world.leader).await, Failed::new());
    assert_eq!(reply().await, Ok(Vec::new()));
    assert!(
        kit::heartbeat(&world.control, &world.minion, Vec::new())
            .await
            .report,
        "the returning minion must report its replicas"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_are_listed_and_bad_replicas_handled() {
    let world = World::new().await;
    let minion = world.minion.minion;
    let block = world.block().await;
    let reply = world
        .admin
        .clone()
        .blocks(within(SOON), BlockId(0), 10)
        .await;
    let reply = reply.expect("succeeds");
    assert_eq!(reply.len(), 1);
    assert_eq!(
        (reply[0].block, reply[0].sealed, reply[0].goes),
        (block, Some(100), false)
    );
    assert_eq!(reply[0].replicas[0].minion, minion);
    assert_eq!(reply[0].replicas[0].standing, Standing::Writing);
    let ids = vec![BlockId(3), block];
    let same = world.admin.clone().blocks_of(within(SOON), ids).await;
    assert_eq!(same.as_ref(), Ok(&reply), "an unknown block is omitted");
    let none = world.admin.clone().blocks(within(SOON), block, 10).await;
    assert_eq!(none, Ok(Vec::new()));

    let bad = |damaged| BadReplica {
        block,
        minion,
        why: "a test".to_owned(),
        damaged,
    };
    let replicated = world
        .admin
        .clone()
        .heal(within(SOON), vec![bad(false)])
        .await;
    replicated.expect("accepted");
    let reply = world
        .admin
        .clone()
        .blocks_of(within(SOON), vec![block])
        .await;
    assert_eq!(
        reply.expect("succeeds")[0].ordered,
        [minion],
        "the minion is queried again"
    );
    let replicated = world
        .admin
        .clone()
        .heal(within(SOON), vec![bad(true)])
        .await;
    replicated.expect("accepted");
    // A report that arrives after the removal of its replica.
    let unlisted = MinionId(99);
    world.leader.repair.replicas.note_damaged(block, unlisted);
    let status = world
        .admin
        .clone()
        .status(within(SOON))
        .await
        .expect("succeeds");
    assert_eq!(status.damaged_replicas, 1);
}

/// Spawns a task that acknowledges and records a session's recalls.
fn listen(
    service: MasterService,
    session: SessionId,
    recalled: Arc<Mutex<Vec<(SessionId, InodeId)>>>,
) -> JoinHandle<()> {
    tokio::spawn(async move {
        let mut after = 0;
        loop {
            let reply = service
                .clone()
                .events(within(SOON), session, after, 0, None)
                .await;
            let reply = reply.expect("succeeds");
            after = reply.last;
            for event in reply.events {
                if let Event::Recall(recall) = event {
                    recalled.lock().push((session, recall.inode));
                }
            }
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn fixing_an_inode_recalls_its_leases() {
    let world = World::new().await;
    let (makes, keeps) = (world.session().await, world.session().await);
    let inode = world.file(makes).await;
    assert!(world.lookup(keeps, InodeId::ROOT, "f").await.leased);
    world.miscount(inode).await;
    let recalled = Arc::new(Mutex::new(Vec::new()));
    let listeners =
        [makes, keeps].map(|session| listen(world.service(), session, Arc::clone(&recalled)));
    let reply = world.check(true).await;
    assert_eq!((reply.faults.len(), reply.fixed), (1, 1), "{reply:?}");
    assert_eq!(world.row(inode).links, 1);
    recalled.lock().sort_unstable();
    assert_eq!(*recalled.lock(), [(makes, inode), (keeps, inode)]);
    listeners.iter().for_each(|one| one.abort());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orphaned_inode_moves_to_lost_and_found() {
    let world = World::new().await;
    let session = world.session().await;
    let listener = listen(world.service(), session, Arc::default());
    let inode = world.file(session).await;
    world.miscount(inode).await;
    // Unlink the last name while the link count claims that there are more.
    let unlink = Change::Unlink {
        parent: InodeId::ROOT,
        name: name("f"),
    };
    world.change(session, 2, unlink).await;
    let reply = world.check(true).await;
    assert_eq!((reply.faults.len(), reply.fixed), (1, 2), "{reply:?}");
    let reply = world.check(true).await;
    assert_eq!((reply.faults.len(), reply.failure), (0, None));
    let place = world.lookup(session, InodeId::ROOT, "lost+found").await;
    let place = place.answer.expect("is there").inode;
    let text = format!("#{inode}");
    let found = world.lookup(session, place, &text).await.answer;
    let found = found.expect("is there");
    assert_eq!((found.inode, found.links), (inode, 1));
    listener.abort();
}
