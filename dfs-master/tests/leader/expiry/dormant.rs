//! Tests silent sessions: they stay until another session needs their leases or locks.

use super::{
    SOON, World, a_writer_and_another, change, is_done, is_open, make, open, poll, service_of, size,
};
use dfs_master::{
    leader::{Failed, Ticks},
    service::MasterService,
};
use dfs_meta::tables::{rows::UpkeepRow, txn::Rows};
use dfs_proto::{
    change::{Change, Changed},
    error::FsError,
    id::{InodeId, SessionId},
    service::Master,
    session::{
        Event, FLOCK_RANGE, FLUSH_PROGRESSES, LockKind, LockWish, OutboxChange, SessionHello,
    },
    wire::within,
};
use std::time::Duration;

/// Lets `seconds` pass, in which only the session `lively` renews.
async fn pass(world: &World, service: &MasterService, lively: SessionId, seconds: u64) {
    let (leader, mut ticks) = (&service.leader, Ticks::default());
    for _ in 0..=seconds {
        assert!(leader.sessions.table.lock().renew(lively, leader.now()));
        assert_eq!(ticks.tick(leader).await, Failed::new());
        world.clock.advance(Duration::from_secs(1));
    }
}

fn is_dormant(service: &MasterService, session: SessionId) -> bool {
    let row = service.leader.reader.session(session).expect("reads");
    row.is_some_and(|row| row.dormant && !row.ended)
}

fn lock(inode: InodeId, kind: LockKind) -> Change {
    let wish = LockWish {
        owner: 1,
        range: FLOCK_RANGE,
        kind,
        pid: 1,
    };
    let known = None;
    Change::Lock { inode, wish, known }
}

#[tokio::test]
async fn a_silent_session_resumes_within_a_day() {
    let world = World::new();
    let service = service_of(&world.lead().await);
    let (silent, lively) = (open(&service).await, open(&service).await);
    let mut ticks = Ticks::default();
    assert_eq!(ticks.tick(&service.leader).await, Failed::new());
    world.clock.advance(Duration::from_secs(120));
    assert_eq!(ticks.tick(&service.leader).await, Failed::new());
    assert!(
        !is_dormant(&service, silent),
        "a master stall is no silence"
    );
    pass(&world, &service, lively, 100).await;
    assert!(is_dormant(&service, silent) && !is_dormant(&service, lively));
    let events = poll(&service, silent, 0).await.expect("resumes").events;
    assert!(events.contains(&Event::ForgetAll) && !is_dormant(&service, silent));
    change(&service, silent, 1, make("a")).await.expect("made");
    pass(&world, &service, lively, 31).await;
    world.clock.advance(Duration::from_secs(24 * 3600));
    pass(&world, &service, lively, 0).await;
    let ended = poll(&service, silent, 0).await;
    assert_eq!(ended, Err(FsError::SessionEnded(silent)));
}

#[tokio::test]
async fn the_silence_of_a_dead_mount_adds_up_across_restarts() {
    let world = World::new();
    let mut service = service_of(&world.lead().await);
    let (silent, lively) = (open(&service).await, open(&service).await);
    pass(&world, &service, lively, 31).await;
    for is_left in [true, true, false] {
        let mut ticks = Ticks::default();
        for hours in [0, 4, 5] {
            world.clock.advance(Duration::from_secs(hours * 3600));
            assert_eq!(ticks.tick(&service.leader).await, Failed::new());
        }
        assert_eq!(is_dormant(&service, silent), is_left);
        // No master runs in this week.
        service.leader.host.group.checkpoint().await.expect("saved");
        world.clock.advance(Duration::from_secs(7 * 24 * 3600));
        service = world.restart(service).await;
    }
}

#[tokio::test]
async fn a_new_mount_gets_the_record_of_the_oldest_absent_one() {
    let world = World::new();
    let service = service_of(&world.lead().await);
    for number in 0..103 {
        let health = dfs_proto::mount::MountHealth {
            point: format!("/{number:03}"),
            ..Default::default()
        };
        let session = open(&service).await;
        let described = service
            .clone()
            .describe_mount(within(SOON), session, health);
        described.await.expect("recorded");
        if number > 0 {
            let ended = change(&service, session, 1, Change::EndSession).await;
            ended.expect("ends");
        }
    }
    let upkeep = service.leader.reader.view_tables().row::<UpkeepRow>(());
    let mounts = upkeep.expect("reads").expect("exists").mounts;
    let points = Vec::from_iter(mounts.keys().map(|(_, point)| point.as_str()));
    assert_eq!(
        (points.len(), &points[..2], points[99]),
        (100, &["/000", "/004"][..], "/102")
    );
}

#[tokio::test]
async fn a_dormant_writer_is_fenced_without_a_wait() {
    let world = World::new();
    let (service, [writer, other], file) = a_writer_and_another(&world).await;
    pass(&world, &service, other, 31).await;
    assert!(is_dormant(&service, writer));
    // The clock stands still, so any wait would never end.
    assert_eq!(size(&service, other, file).await, (0, true));
    assert!(!is_open(&service, writer));
}

#[tokio::test]
async fn a_dormant_writer_that_has_sent_a_request_is_waited_for() {
    let world = World::new();
    let (service, [writer, other], file) = a_writer_and_another(&world).await;
    pass(&world, &service, other, 31).await;
    change(&service, writer, 100, Change::Sync)
        .await
        .expect("synced");
    assert!(!is_done(&mut Box::pin(size(&service, other, file))).await);
    assert!(is_open(&service, writer));
}

#[tokio::test]
async fn a_dormant_session_retains_its_lock_until_one_conflicts() {
    let world = World::new();
    let (service, [holder, other], inode) = a_writer_and_another(&world).await;
    let locked = change(&service, holder, 100, lock(inode, LockKind::Shared)).await;
    locked.expect("locked");
    // The holder's lock is in the tables once it has given up the write lease.
    service
        .leader
        .sessions
        .leases
        .lock()
        .closed(holder, &[inode]);
    pass(&world, &service, other, 31).await;
    let open = Change::Open {
        inode,
        truncate: false,
        kill_privileges: false,
    };
    change(&service, other, 100, open).await.expect("opened");
    let shared = change(&service, other, 101, lock(inode, LockKind::Shared)).await;
    assert!(shared.is_ok() && is_open(&service, holder));
    let exclusive = change(&service, other, 102, lock(inode, LockKind::Exclusive)).await;
    assert!(exclusive.is_ok() && !is_open(&service, holder));
}

/// Has another session take the lock of a dormant one that has sent these `reports`.
async fn contest(world: &World, reports: &[OutboxChange]) -> (MasterService, SessionId, InodeId) {
    let (service, [holder, other], inode) = a_writer_and_another(world).await;
    for (sequence, report) in (10..).zip(reports) {
        let reported = change(&service, holder, sequence, Change::Outbox(*report)).await;
        reported.expect("accepted");
    }
    let locked = change(&service, holder, 100, lock(inode, LockKind::Exclusive)).await;
    locked.expect("locked");
    pass(world, &service, other, 31).await;
    let taken = change(&service, other, 100, lock(inode, LockKind::Exclusive)).await;
    taken.expect("taken");
    let ended = change(&service, other, 101, Change::EndSession).await;
    ended.expect("ends");
    (service, holder, inode)
}

#[tokio::test]
async fn a_client_of_an_earlier_release_loses_its_session_with_a_lock() {
    use OutboxChange::{Open, OpenWithLocks};
    for reports in [&[Open][..], &[OpenWithLocks, Open]] {
        let world = World::new();
        let (service, holder, _) = contest(&world, reports).await;
        assert!(!is_open(&service, holder));
    }
}

#[tokio::test]
async fn a_lost_lock_is_reported_and_stays_lost_until_the_client_notes_it() {
    use OutboxChange::{NoteLostLocks, Open, OpenWithLocks, Resume};
    let world = World::new();
    let (service, holder, inode) = contest(&world, &[OpenWithLocks]).await;
    let service = world.restart(service).await;
    assert_eq!(poll(&service, holder, 0).await, Err(FsError::Lapsed));
    let mut sequence = 100;
    let mut send = async |request| {
        sequence += 1;
        let reply = change(&service, holder, sequence, request).await;
        reply.map(|reply| reply.answer)
    };
    let (relock, named) = (
        lock(inode, LockKind::Shared),
        Ok(Changed::Held(vec![inode])),
    );
    let Change::Lock { wish, .. } = relock else {
        unreachable!()
    };
    let reset = Change::Reset {
        locks: vec![(inode, wish)],
    };
    let early = send(Change::Outbox(NoteLostLocks)).await;
    assert_eq!(early, Err(FsError::Lapsed));
    // The first reply may be lost.
    assert_eq!(send(Change::Outbox(Resume)).await, named);
    assert_eq!(send(Change::Outbox(Resume)).await, named);
    // A successor of an earlier release cannot continue the session.
    assert_eq!(send(Change::Outbox(Open)).await, Ok(Changed::Done));
    assert_eq!(send(reset.clone()).await, Err(FsError::Locked));
    assert_eq!(send(Change::Outbox(OpenWithLocks)).await, named);
    let held = vec![wish];
    for restoring in [reset, Change::Locks { inode, held }] {
        assert_eq!(send(restoring).await, Ok(Changed::Done));
        assert_eq!(service.leader.reader.locks(inode).expect("reads"), []);
    }
    let refused = send(relock.clone()).await;
    assert!(matches!(refused, Err(FsError::Unavailable(_))));
    send(Change::Outbox(NoteLostLocks)).await.expect("noted");
    assert_eq!(send(Change::Outbox(Resume)).await, Ok(Changed::Done));
    send(relock).await.expect("locked");
}

#[tokio::test]
async fn a_restarted_master_does_not_wait_for_a_dormant_session() {
    let world = World::new();
    let service = service_of(&world.lead().await);
    let (silent, lively) = (open(&service).await, open(&service).await);
    pass(&world, &service, lively, 31).await;
    change(&service, lively, 1, Change::EndSession)
        .await
        .expect("ends");
    let service = world.restart(service).await;
    let new = open(&service).await;
    change(&service, new, 1, make("a")).await.expect("made");
    poll(&service, silent, 0).await.expect("resumes");
}

#[tokio::test]
async fn a_query_outwaits_a_slow_flush_after_a_restart() {
    let world = World::new();
    let (service, [writer, _], file) = a_writer_and_another(&world).await;
    let service = world.restart(service).await;
    let (reader, sessions) = (open(&service).await, &service.leader.sessions);
    let report = |number| service.clone().committed(within(SOON), writer, number);
    for _ in 0..4 {
        report(FLUSH_PROGRESSES).await.expect("noted");
        world.clock.advance(Duration::from_secs(3));
    }
    let mut asking = Box::pin(size(&service, reader, file));
    assert!(!is_done(&mut asking).await, "the writer still commits");
    let event = sessions.table.lock().first();
    report(event).await.expect("noted");
    assert_eq!(asking.await.0, 0);
}

#[tokio::test]
async fn a_new_start_of_a_mount_ends_its_dormant_session() {
    let world = World::new();
    let service = service_of(&world.lead().await);
    let mut sessions = Vec::new();
    for purpose in ["mount of /a", "mount of /b", "mount of /a"] {
        let (host, purpose) = ("alpha".to_owned(), purpose.to_owned());
        let hello = SessionHello { host, purpose };
        let grant = service.clone().open_session(within(SOON), hello).await;
        sessions.push(grant.expect("opened").session);
    }
    pass(&world, &service, sessions[2], 31).await;
    assert!(!is_open(&service, sessions[0]) && is_dormant(&service, sessions[1]));
}

#[tokio::test]
async fn retries_do_not_extend_the_minute_of_a_live_writer() {
    let world = World::new();
    let (service, [writer, other], file) = a_writer_and_another(&world).await;
    for _ in 0..4 {
        assert!(!is_done(&mut Box::pin(size(&service, other, file))).await);
        pass(&world, &service, writer, 14).await;
    }
    pass(&world, &service, writer, 0).await;
    assert!(!is_open(&service, writer));
}
