//! Tests session and lease expiry, a full disk, and failed or slow log syncs on a leader.
//!
//! The leader runs on a simulated disk and a manual clock.

mod dormant;

use crate::kit::{SOON, World, change, make, name, open, service_of};
use dfs_host::disk::{Crash, Disk, Fault};
use dfs_master::{
    config::SyncMode,
    leader::{Failed, Leader, Ticks},
    service::{AdminService, MasterService},
};
use dfs_proto::{
    attr::SetAttr,
    change::{Change, Changed, Logged, XattrMode},
    error::FsError,
    extent::FileRange,
    id::{InodeId, SessionId},
    service::{Admin as _, Master},
    session::{Event, Events},
    wire::within,
};
use std::{sync::Arc, time::Duration};
use tokio::task::AbortHandle;

async fn poll(service: &MasterService, session: SessionId, after: u64) -> Result<Events, FsError> {
    Master::events(service.clone(), within(SOON), session, after, 0, None).await
}

#[tokio::test]
async fn a_session_without_a_session_entry_ends() {
    let world = World::new();
    let leader = world.lead().await;
    let service = service_of(&leader);
    let (broken, lively) = (open(&service).await, open(&service).await);
    let open_sessions = || {
        let rows = leader.reader.sessions(SessionId(0), 10).expect("reads");
        let open = rows.into_iter().filter(|(_, row)| !row.ended);
        open.map(|(session, _)| session).collect::<Vec<_>>()
    };
    // Simulate a caller that disconnects before the session's end is logged.
    leader.sessions.table.lock().end(broken);
    let mut ticks = Ticks::default();
    for second in 0..=32 {
        assert_eq!(ticks.tick(&leader).await, Failed::new());
        // For the first 30 s, the session might still be opening.
        let ended = second > 30;
        assert_eq!(open_sessions().contains(&broken), !ended, "{second}");
        world.clock.advance(Duration::from_secs(1));
        assert!(leader.sessions.table.lock().renew(lively, leader.now()));
    }
    assert_eq!(open_sessions(), [lively]);
}

#[tokio::test]
async fn a_full_disk_allows_only_deletes_until_space_returns() {
    let world = World::new();
    let leader = world.lead().await;
    let service = service_of(&leader);
    let session = open(&service).await;
    let mut ticks = Ticks::default();
    assert_eq!(ticks.tick(&leader).await, Failed::new());
    change(&service, session, 1, make("a")).await.expect("made");

    let hog = world.disk.create("hog").expect("created");
    let ones = vec![1u8; 1 << 14];
    let mut at = 0;
    while hog.write_at(&[&ones], at).is_ok() {
        at += ones.len() as u64;
    }
    assert_eq!(ticks.tick(&leader).await, Failed::new());
    let refused = change(&service, session, 2, make("b")).await;
    assert!(matches!(refused, Err(FsError::NoSpace(_))), "{refused:?}");
    let admin = AdminService {
        leader: Arc::clone(&leader),
    };
    let status = admin.clone().status(within(SOON)).await.expect("succeeds");
    assert!(
        status.alarms[0].what.contains("read-only"),
        "{:?}",
        status.alarms
    );
    let unlink = Change::Unlink {
        parent: InodeId::ROOT,
        name: name("a"),
    };
    change(&service, session, 3, unlink)
        .await
        .expect("deletes work");
    assert_eq!(ticks.tick(&leader).await, Failed::new());

    hog.set_len(0).expect("cut");
    assert_eq!(ticks.tick(&leader).await, Failed::new());
    change(&service, session, 4, make("b"))
        .await
        .expect("writable again");
    let status = admin.status(within(SOON)).await.expect("succeeds");
    assert!(
        !status
            .alarms
            .iter()
            .any(|alarm| alarm.what.contains("master is full"))
    );
}

#[tokio::test]
async fn a_checkpoint_purges_the_log_and_survives_a_restart() {
    let world = World::new();
    let leader = world.lead().await;
    let service = service_of(&leader);
    let session = open(&service).await;
    for sequence in 1..=60 {
        let set = Change::SetXattr {
            inode: InodeId::ROOT,
            name: format!("user.{}", sequence / 4).into_bytes().into(),
            value: vec![7u8; 60_000].into(),
            kill_set_group: false,
            mode: XattrMode::Any,
        };
        change(&service, session, sequence, set).await.expect("set");
    }
    let segments = || {
        let names = world.disk.list("log").expect("listed");
        names.iter().filter(|name| name.ends_with(".seg")).count()
    };
    assert!(segments() >= 3, "{} segments", segments());
    let purged = async {
        while segments() > 1 {
            leader.host.group.checkpoint().await.expect("begun");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(SOON, purged).await.expect("purged");
    leader.host.group.stop().await.expect("stopped");
    drop((leader, service));
    world.disk.crash(Crash::PowerAtWorst);
    let leader = world.lead().await;
    let names = leader.reader.listxattr(InodeId::ROOT).expect("there");
    assert_eq!(names.answer.len(), 16);
}

#[tokio::test]
async fn a_failed_sync_of_the_log_stops_the_master_and_loses_nothing() {
    let world = World::new();
    let leader = world.lead().await;
    let service = service_of(&leader);
    let session = open(&service).await;
    change(&service, session, 1, make("a")).await.expect("made");
    change(&service, session, 2, Change::Sync)
        .await
        .expect("synced");
    world.disk.fail_after(1, Fault::SyncError);
    change(&service, session, 3, make("b")).await.ok();
    let failed = change(&service, session, 4, Change::Sync).await;
    assert!(matches!(failed, Err(FsError::Unavailable(_))), "{failed:?}");
    let mut failure = leader.host.group.failure();
    let why = failure
        .wait_for(Option::is_some)
        .await
        .expect("succeeds")
        .clone()
        .expect("some");
    assert!(why.contains("sync"), "{why}");
    assert!(
        change(&service, session, 5, make("c")).await.is_err(),
        "no change is accepted after the failure"
    );
    drop((leader, service));
    world.disk.crash(Crash::Power);
    let leader = world.lead().await;
    leader
        .reader
        .lookup(InodeId::ROOT, &name("a"))
        .expect("the synced file exists");
}

/// Spawns a task that acknowledges a session's events immediately.
fn acknowledge_events(service: &MasterService, session: SessionId) -> AbortHandle {
    let service = service.clone();
    let attending = tokio::spawn(async move {
        let mut after = 0;
        loop {
            let reply = poll(&service, session, after).await;
            let Ok(reply) = reply else { return };
            after = reply.last;
        }
    });
    attending.abort_handle()
}

/// Starts a change, stalls its log sync, and cancels the request.
async fn abandon_stalled_change(
    world: &World,
    leader: &Leader,
    asked: impl Future<Output = Logged<Changed>>,
) {
    let before = leader.host.group.progress().0;
    world.disk.hold_syncs(true);
    let is_in_the_log = async {
        while leader.host.group.progress().0 == before {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        done = asked => panic!("the log is held up: {done:?}"),
        () = is_in_the_log => {}
    }
    if std::env::var_os("DFS_LONG").is_some_and(|long| !long.is_empty()) {
        // This exceeds every timeout.
        tokio::time::sleep(Duration::from_secs(61)).await;
    }
}

fn grow(file: InodeId) -> Change {
    Change::SetAttr {
        inode: file,
        set: SetAttr {
            size: Some(5),
            ..SetAttr::default()
        },
    }
}

/// Returns the file size that a session sees, and whether the session may cache it.
async fn size(service: &MasterService, session: SessionId, file: InodeId) -> (u64, bool) {
    let reply = service.clone().getattr(within(SOON), session, file).await;
    let reply = reply.expect("there");
    (reply.answer.size, reply.leased)
}

/// Whether a session gets the write lease on a file.
async fn claims(service: &MasterService, session: SessionId, file: InodeId) -> bool {
    let claimed = service.clone().claim(within(SOON), session, file).await;
    claimed.expect("there").writes.is_some()
}

#[tokio::test]
async fn no_lease_is_granted_until_an_abandoned_change_is_applied() {
    let world = World::new();
    let leader = world
        .lead_with(|settings| settings.sync = SyncMode::Always)
        .await;
    let service = service_of(&leader);
    let (mine, other) = (open(&service).await, open(&service).await);
    acknowledge_events(&service, mine);
    acknowledge_events(&service, other);
    let made = change(&service, mine, 1, make("a")).await.expect("made");
    let Changed::Made { attr, .. } = made.answer else {
        panic!("{made:?}")
    };
    let file = attr.inode;
    for (session, sequence) in [(mine, 2), (other, 1)] {
        let open = Change::Open {
            inode: file,
            truncate: false,
            kill_privileges: false,
        };
        let opened = change(&service, session, sequence, open).await;
        opened.expect("opened");
    }
    assert_eq!(size(&service, other, file).await, (0, true));

    let asked = async {
        let grown = change(&service, mine, 3, grow(file)).await;
        grown.expect("grown")
    };
    abandon_stalled_change(&world, &leader, asked).await;
    for session in [other, mine] {
        assert_eq!(size(&service, session, file).await, (0, false));
        assert!(!claims(&service, session, file).await);
    }

    world.disk.hold_syncs(false);
    let known = async {
        while !size(&service, other, file).await.1 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let known = tokio::time::timeout(SOON, known).await;
    known.expect("leases resume once the change is applied");
    assert_eq!(size(&service, other, file).await, (5, true));
    assert!(claims(&service, other, file).await);
}

/// Restarts the leader with two sessions. The silent one has created a file, and holds it open if
/// `open_file`. The returned one has acknowledged the new leader.
async fn under_a_new_leader(open_file: bool) -> (World, MasterService, SessionId, InodeId) {
    let world = World::new();
    let leader = world.lead().await;
    let service = MasterService { leader };
    let (silent, other) = (open(&service).await, open(&service).await);
    let made = change(&service, silent, 1, make("a")).await.expect("made");
    let Changed::Made { attr, .. } = made.answer else {
        panic!("{made:?}")
    };
    if open_file {
        let open = Change::Open {
            inode: attr.inode,
            truncate: false,
            kill_privileges: false,
        };
        change(&service, silent, 2, open).await.expect("opened");
    }
    let service = world.restart(service).await;
    let reply = poll(&service, other, 0).await;
    let heard = reply.expect("known").last;
    let reply = poll(&service, other, heard).await;
    reply.expect("the invalidation is acknowledged");
    (world, service, other, attr.inode)
}

#[tokio::test]
async fn a_new_leader_serves_files_that_no_silent_session_has_open() {
    let (world, service, other, file) = under_a_new_leader(false).await;
    let at_once = size(&service, other, file);
    let reply = tokio::time::timeout(SOON, at_once).await;
    assert_eq!(reply.expect("the file has no writer"), (0, true));
    let asked = service.clone();
    let listed = asked.readdir(within(SOON), other, InodeId::ROOT, 0, 10, true);
    let listed = tokio::time::timeout(SOON, listed).await;
    assert!(listed.expect("at once").expect("there").leased);
    // The silent session's leases must expire before the directory changes.
    let mut changing = Box::pin(change(&service, other, 1, make("b")));
    assert!(!is_done(&mut changing).await, "waits for the lease");
    world.clock.advance(Duration::from_secs(9));
    assert!(change(&service, other, 2, make("c")).await.is_ok());
}

#[tokio::test]
async fn a_new_leader_delays_files_that_a_silent_session_has_open() {
    let (_world, service, other, file) = under_a_new_leader(true).await;
    let mut asking = Box::pin(size(&service, other, file));
    assert!(!is_done(&mut asking).await, "it may have been written");
    let asked = service.clone();
    let listing = asked.readdir(within(SOON), other, InodeId::ROOT, 0, 10, true);
    let mut listing = Box::pin(listing);
    assert!(!is_done(&mut listing).await, "it includes the size");
    let asked = service.clone();
    let names = asked.readdir(within(SOON), other, InodeId::ROOT, 0, 10, false);
    let names = tokio::time::timeout(SOON, names).await;
    names.expect("without sizes at once").expect("there");
    let silent = service.leader.sessions.table.lock().are_unconfirmed();
    service
        .leader
        .sessions
        .end_session(silent[0])
        .await
        .expect("ended");
    assert_eq!(asking.await, (0, true));
    assert!(listing.await.expect("there").leased);
}

/// Creates two sessions with a file open, the first with the write lease. Both have been silent for
/// almost a lease term.
async fn a_writer_and_another(world: &World) -> (MasterService, [SessionId; 2], InodeId) {
    let leader = world.lead().await;
    let service = MasterService { leader };
    let sessions = [open(&service).await, open(&service).await];
    let attending = sessions.map(|session| acknowledge_events(&service, session));
    let made = change(&service, sessions[0], 1, make("a"))
        .await
        .expect("made");
    let Changed::Made { attr, .. } = made.answer else {
        panic!("{made:?}")
    };
    for (session, sequence) in [(sessions[0], 2), (sessions[1], 1)] {
        let open = Change::Open {
            inode: attr.inode,
            truncate: false,
            kill_privileges: false,
        };
        let opened = change(&service, session, sequence, open).await;
        opened.expect("opened");
    }
    assert!(claims(&service, sessions[0], attr.inode).await);
    attending.iter().for_each(AbortHandle::abort);
    world.clock.advance(SILENT - NEARLY);
    (service, sessions, attr.inode)
}

/// The time for which a silent session may use its leases, plus the master's margin of 0.5 s.
const SILENT: Duration = Duration::from_millis(8500);
/// The remaining lease time. It is short, because waits take real time even with a manual clock.
const NEARLY: Duration = Duration::from_millis(200);

fn is_open(service: &MasterService, session: SessionId) -> bool {
    service.leader.sessions.table.lock().is_open(session)
}

#[tokio::test]
async fn a_silent_writer_is_fenced_when_its_lease_expires() {
    let world = World::new();
    let (service, [writer, other], file) = a_writer_and_another(&world).await;
    let mut asking = Box::pin(size(&service, other, file));
    assert!(!is_done(&mut asking).await, "it may still write");
    world.clock.advance(NEARLY);
    assert!(!is_done(&mut asking).await, "a commit may be in flight");
    assert!(is_open(&service, writer));
    world.clock.advance(Duration::from_secs(1));
    assert_eq!(asking.await, (0, true));
    assert!(!is_open(&service, writer), "the writer is fenced");
}

#[tokio::test]
async fn a_live_writer_has_a_minute_to_commit() {
    let world = World::new();
    let (service, [writer, other], file) = a_writer_and_another(&world).await;
    // The writer acknowledges a backlog of events one by one, and has not reached the recall yet.
    let send = |_| (service.leader.sessions.table.lock()).send_event(writer, Event::ForgetAll);
    let before: Vec<u64> = (0..9).filter_map(send).collect();
    let mut asking = Box::pin(size(&service, other, file));
    for (second, number) in (0..).step_by(7).zip(&before) {
        assert!(!is_done(&mut asking).await, "after {second} s");
        assert!(is_open(&service, writer), "after {second} s");
        world.clock.advance(Duration::from_secs(7));
        let now = service.leader.now();
        assert!(service.leader.sessions.table.lock().renew(writer, now));
        service.leader.sessions.table.lock().after(writer, *number);
    }
    assert_eq!(asking.await, (0, true));
    assert!(!is_open(&service, writer), "fenced after a minute");
}

#[tokio::test]
async fn a_silent_reader_loses_its_lease_but_not_its_session() {
    let world = World::new();
    let (service, [writer, reader], file) = a_writer_and_another(&world).await;
    acknowledge_events(&service, writer);
    let known = size(&service, reader, file).await;
    assert_eq!(known, (0, true));
    let mut changing = Box::pin(change(&service, writer, 3, grow(file)));
    assert!(!is_done(&mut changing).await, "the reader's lease is valid");
    world.clock.advance(NEARLY);
    changing.await.expect("changed");
    assert!(is_open(&service, reader), "the reader is not fenced");
}

#[tokio::test]
async fn continuous_writers_do_not_starve_a_reader() {
    let world = World::new();
    let (service, [writer, other], file) = a_writer_and_another(&world).await;
    let reader = open(&service).await;
    acknowledge_events(&service, reader);
    for session in [writer, other] {
        acknowledge_events(&service, session);
        let service = service.clone();
        tokio::spawn(async move {
            loop {
                claims(&service, session, file).await;
            }
        });
    }
    let part = FileRange { start: 0, end: 1 };
    // Events are numbered, so a new event's number counts those sent so far.
    let event_count = |session| {
        let mut session_table = service.leader.sessions.table.lock();
        session_table
            .send_event(session, Event::ForgetAll)
            .expect("the session is open")
    };
    let before = event_count(writer) + event_count(other);
    let (reads, mut kept) = (50, 0);
    for _ in 0..reads {
        // The reader has no operation in flight on the file that a writer could wait for.
        let view = (service.clone()).view(within(SOON), reader, file, part, u64::MAX);
        kept += u64::from(view.await.expect("there").leased);
    }
    let asked = event_count(writer) + event_count(other) - before;
    // Without a wait queue, each read causes hundreds of recalls, as writers keep retaking the
    // lease.
    assert!(asked <= reads * 10, "{asked} events for {reads} reads");
    // If the host stalls, a read is still answered in time, but without a lease.
    assert!(kept >= reads * 4 / 5, "{kept} of {reads} got a lease");
}

/// Whether the future completes within 100 ms.
async fn is_done<T>(asked: &mut (impl Future<Output = T> + Unpin)) -> bool {
    let moment = Duration::from_millis(100);
    tokio::time::timeout(moment, asked).await.is_ok()
}
