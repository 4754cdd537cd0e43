//! Tests reads and writes while a tap counts, edits or drops the messages of the daemons.

use super::{
    CALLER, Cluster, bytes, create, name, open, read, rename, tapped::Tapped, whole, write,
};
use dfs_client::Error;
use dfs_host::clock::Clock;
use dfs_proto::{
    change::{Change, Changed, Make},
    error::FsError,
    id::InodeId,
    payload::Gathered,
    service::{MasterRequest, MasterResponse, MinionResponse},
    session::Event,
    view::EXTENTS_PER_ANSWER_MAX,
};
use dfs_tests::wait::{PATIENCE, eventually};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::time::timeout;

/// Whether a request is a change that matches the pattern.
macro_rules! is_change {
    ($pattern:pat) => {
        |request| {
            matches!(
                request,
                MasterRequest::Change {
                    change: $pattern,
                    ..
                }
            )
        }
    };
}

#[tokio::test]
async fn a_small_file_costs_two_changes() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let changes = cluster.master.count(is_change!(_));
    let file = create(&dfs, "a").await;
    write(&file, 0, b"hello").await;
    assert_eq!(read(&file, 0, 100).await, b"hello");
    assert_eq!(dfs.getattr(file.inode()).await.unwrap().size, 5);
    file.flush().await.unwrap();
    assert!(matches!(file.try_flush(), Some(Ok(()))));
    assert_eq!(changes(), 2);
    assert_eq!(read(&file, 1, 100).await, b"ello");
    let other = cluster.client().await;
    assert_eq!(whole(&other, file.inode()).await, b"hello");
    dfs.shutdown(Duration::from_secs(5)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_synced_writes_share_syncs_and_commits() {
    let cluster = Tapped::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "database").await;
    let commits = cluster.master.count(is_change!(Change::Commit { .. }));
    let tasks = (0..16u64).map(|writer| {
        let file = file.clone();
        tokio::spawn(async move {
            for i in 0..50u64 {
                let at = (writer * 50 + i) * 4096;
                write(&file, at, &[u8::try_from(writer).unwrap(); 4096]).await;
                file.fsync().await.unwrap();
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.unwrap();
    }
    let commits = commits();
    assert!(commits < 400, "{commits} commits for 800 synced writes");
    let other = cluster.client().await;
    let all = whole(&other, file.inode()).await;
    assert_eq!(all.len(), 800 * 4096);
    for (i, page) in all.chunks(4096).enumerate() {
        assert!(page.iter().all(|b| usize::from(*b) == i / 50));
    }
}

#[tokio::test]
async fn a_write_avoids_a_minion_that_the_roster_does_not_list_yet() {
    let cluster = Tapped::simulated().await;
    cluster.master.on_reply(|reply| {
        match reply {
            MasterResponse::OpenSession(Ok(grant)) => grant.roster.truncate(2),
            MasterResponse::Events(Ok(poll)) => {
                poll.events.retain(|one| !matches!(one, Event::Roster(_)));
            }
            _ => {}
        }
        true
    });
    let dfs = cluster.client().await;
    let allocations = cluster.master.count(is_change!(Change::Allocate { .. }));
    let (file, data) = (create(&dfs, "file").await, bytes(1, 100_000));
    write(&file, 0, &data).await;
    file.fsync().await.unwrap();
    assert_eq!(allocations(), 2);
    assert!(whole(&cluster.client().await, file.inode()).await == data);
}

/// Concurrent changes share a log index, and their replies arrive in any order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_during_renames_overwrite_nothing() {
    let cluster = Tapped::start().await;
    cluster.master.on_reply(|reply| {
        match reply {
            MasterResponse::Change(Ok(logged)) => logged.index &= !15,
            MasterResponse::View(Ok(logged)) | MasterResponse::Claim(Ok(logged)) => {
                logged.index &= !15
            }
            MasterResponse::Locate(Ok(logged)) => logged.index &= !15,
            _ => {}
        }
        true
    });
    let dfs = cluster.client().await;
    let file = create(&dfs, "log").await;
    let mut names = ["log", "log.1"];
    let mut written = Vec::new();
    for i in 0..500 {
        let record = bytes(i, 300);
        file.write(None, &record, false).await.unwrap();
        written.extend(record);
        let (flushed, ()) = tokio::join!(file.flush(), rename(&dfs, names[0], names[1]));
        flushed.unwrap();
        names.reverse();
    }
    assert!(whole(&cluster.client().await, file.inode()).await == written);
}

/// A read completes even if the file's data version changes after every view.
#[tokio::test]
async fn a_fragmented_file_is_readable_under_continuous_writes() {
    let cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "log").await;
    let pieces = 4 * EXTENTS_PER_ANSWER_MAX;
    for piece in 0..pieces as u64 {
        write(&file, piece * 16, &[b'x'; 8]).await;
    }
    file.flush().await.unwrap();
    // Each view has fewer extents than the read needs, no lease, and a new version.
    cluster.master.on_request(|request| {
        if let MasterRequest::View { part, .. } = request {
            part.end = part.end.min(part.start + 1);
        }
        true
    });
    let mut writes = 0;
    cluster.master.on_reply(move |reply| {
        match reply {
            MasterResponse::Change(Ok(logged)) => logged.leased = false,
            MasterResponse::Getattr(Ok(logged)) => logged.leased = false,
            MasterResponse::View(Ok(logged)) => {
                writes += 1;
                logged.leased = false;
                logged.answer.attr.data_version += writes;
            }
            _ => {}
        }
        true
    });
    let reader = cluster.client().await;
    let opened = open(&reader, file.inode()).await;
    let end = timeout(PATIENCE, opened.read(16 * 100, 1 << 20)).await;
    let end = end.expect("is answered").unwrap();
    assert_eq!(end.len(), (pieces - 100) * 16 - 8);
    assert!(end.chunks(8).step_by(2).all(|piece| piece == [b'x'; 8]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_fails_only_if_its_own_flush_drops_data() {
    let cluster = Tapped::start().await;
    cluster.master.on_reply(|reply| {
        if let MasterResponse::Change(Ok(logged)) = reply
            && matches!(logged.answer, Changed::Placed { .. })
        {
            *reply = MasterResponse::Change(Err(FsError::NotPermitted));
        }
        true
    });
    let is_refused = |outcome| outcome == Err(Error::Refused(FsError::NotPermitted));
    let deadline = Duration::from_secs(20);

    let dfs = cluster.client().await;
    let file = create(&dfs, "dirty").await;
    write(&file, 0, &bytes(1, 100_000)).await;
    assert!(is_refused(dfs.shutdown(deadline).await));

    let dfs = cluster.client().await;
    let file = create(&dfs, "reported").await;
    write(&file, 0, &bytes(2, 100_000)).await;
    assert!(is_refused(file.flush().await));
    dfs.shutdown(deadline).await.unwrap();
}

#[tokio::test]
async fn a_full_minion_causes_no_extra_blocks() {
    crate::in_process::simulate();
    let cluster = Tapped::around(Cluster::with_reserves([None, None, Some(1 << 60)]).await).await;
    let blocks = cluster.master.count(is_change!(Change::Allocate { .. }));
    let dfs = cluster.client().await;
    let file = create(&dfs, "file").await;
    for i in 0..20 {
        write(&file, i << 16, &bytes(i, 1 << 16)).await;
        file.fsync().await.unwrap();
    }
    assert_eq!(blocks(), 1, "the block with the short chain is reused");
}

/// The bytes are damaged behind the minion's own check, so only the client can notice.
#[tokio::test]
async fn corrupt_replicas_are_skipped_and_reported() {
    let cluster = Tapped::simulated().await;
    // The first `most` minions that answer a read are corrupt, whichever the client prefers.
    let (most, corrupt) = (
        Arc::new(AtomicUsize::new(2)),
        Arc::new(Mutex::new(BTreeSet::new())),
    );
    for (number, minion) in cluster.minions.iter().enumerate() {
        let (most, corrupt) = (most.clone(), corrupt.clone());
        minion.on_reply(move |reply| {
            let mut corrupt = corrupt.lock();
            if let MinionResponse::Read(Ok(read)) = reply
                && (corrupt.contains(&number) || corrupt.len() < most.load(Ordering::SeqCst))
            {
                corrupt.insert(number);
                let flipped =
                    Vec::from_iter(read.bytes.clone().joined().iter().map(|byte| byte ^ 1));
                read.bytes = Gathered(vec![flipped.into()]);
            }
            true
        });
    }
    let reports = cluster.master.count(|request| {
        matches!(request, MasterRequest::ReportBad { bad, .. } if bad.iter().any(|bad| bad.damaged))
    });
    let dfs = cluster.client().await;
    let (file, data) = (create(&dfs, "precious").await, bytes(5, 1 << 20));
    write(&file, 0, &data).await;
    file.fsync().await.unwrap();
    let reader = cluster.client().await;
    assert!(whole(&reader, file.inode()).await == data);
    assert_eq!(corrupt.lock().len(), 2);
    eventually("the reader reports a replica", async || reports() > 0).await;
    most.store(3, Ordering::SeqCst);
    let other = cluster.client().await;
    assert!(
        open(&other, file.inode())
            .await
            .read(0, 4096)
            .await
            .is_err()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_of_the_master_goes_unnoticed_and_nothing_acts_twice() {
    let mut cluster = Tapped::start().await;
    let dfs = cluster.client().await;
    // The master applies every 50th creation without a reply, and then stops.
    let (made, is_mute) = (AtomicU64::new(0), Arc::new(AtomicBool::new(false)));
    let muted = is_mute.clone();
    cluster.master.on_reply(move |reply| {
        let is_dropped = matches!(reply, MasterResponse::Change(Ok(logged))
            if matches!(logged.answer, Changed::Made { .. }) && made.fetch_add(1, Ordering::SeqCst) % 50 == 49);
        muted.fetch_or(is_dropped, Ordering::SeqCst);
        !is_dropped
    });
    let work = async {
        let mut made = Vec::new();
        for i in 0..200 {
            if i % 20 == 0 {
                let directory = name(&format!("dir{i}"));
                dfs.make(InodeId::ROOT, &directory, Make::Directory, 0o755, CALLER)
                    .await
                    .unwrap();
            }
            let file = create(&dfs, &format!("file{i}")).await;
            write(&file, 0, &bytes(i, 6000)).await;
            file.flush().await.unwrap();
            made.push((i, file.inode()));
        }
        made
    };
    let restarts = async {
        for _ in 0..4 {
            eventually("a reply is dropped", async || {
                is_mute.swap(false, Ordering::SeqCst)
            })
            .await;
            cluster.cluster.stop_master().await;
            cluster.cluster.start_master().await;
        }
    };
    for (i, inode) in tokio::join!(work, restarts).0 {
        assert!(whole(&dfs, inode).await == bytes(i, 6000));
    }
}

/// Covers each place in the chain, while the master counts the minion as alive.
#[tokio::test]
async fn a_minion_frozen_under_a_writer_and_a_reader() {
    let freeze = async |frozen: usize| {
        let cluster = Tapped::simulated().await;
        let dfs = cluster.client().await;
        let (file, data) = (create(&dfs, "large").await, bytes(4, 4 << 20));
        let (before, after) = data.split_at(2 << 20);
        write(&file, 0, before).await;
        file.flush().await.unwrap();
        cluster.minions[frozen].on_request(|_| false);
        let work = async {
            write(&file, 2 << 20, after).await;
            file.fsync().await.unwrap();
            whole(&cluster.client().await, file.inode()).await
        };
        assert!(timeout(PATIENCE / 2, work).await.expect("in time") == data);
    };
    futures::future::join_all([0, 1, 2].map(freeze)).await;
}

/// The commit is the writer's first request after the restart, so none of its requests fails.
#[tokio::test]
async fn a_recall_continues_at_once_under_a_restarted_master() {
    let mut cluster = Tapped::simulated().await;
    let (writer, reader) = (cluster.client().await, cluster.client().await);
    let (file, data) = (create(&writer, "file").await, bytes(1, 100_000));
    write(&file, 0, &data).await;
    let gates = cluster.minions.iter().map(|tap| tap.gate.write());
    let gates = futures::future::join_all(gates).await;
    let is_placed = Arc::new(AtomicBool::new(false));
    let placed = is_placed.clone();
    cluster.master.on_reply(move |reply| {
        if let MasterResponse::Change(Ok(logged)) = reply
            && let Changed::Placed { .. } = logged.answer
        {
            placed.store(true, Ordering::SeqCst);
        }
        true
    });
    let daemons = &mut cluster.cluster;
    let restart = async {
        eventually("the recall's block", async || {
            is_placed.load(Ordering::SeqCst)
        })
        .await;
        daemons.stop_master().await;
        daemons.start_master().await;
        drop(gates);
        daemons.clock.monotonic()
    };
    let reading = async { read(&*open(&reader, file.inode()).await, 0, 200_000).await };
    let (found, restarted) = tokio::join!(reading, restart);
    assert!(found == data);
    let pause = daemons.clock.monotonic() - restarted;
    assert!(pause < Duration::from_millis(500), "{pause:?}");
}
