//! Tests file locks through the client library.
//!
//! Locks are released with their handles and sessions. Files without locks cause no lock requests.

use super::{Cluster, create, open, tapped::Tapped};
use dfs_client::{Error, OpenFile};
use dfs_proto::{
    error::FsError,
    extent::FileRange,
    service::MasterRequest,
    session::{LOCK_END_MAX, LockKind, LockWish},
};
use dfs_tests::wait::eventually;

const ALL: FileRange = FileRange {
    start: 0,
    end: LOCK_END_MAX,
};

fn wish(owner: u64) -> LockWish {
    LockWish {
        owner,
        range: ALL,
        kind: LockKind::Exclusive,
        pid: 1,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_a_never_locked_file_sends_no_change() {
    let cluster = Tapped::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "a").await;
    let kept = open(&dfs, file.inode()).await;
    let changes = cluster
        .master
        .count(|request| matches!(request, MasterRequest::Change { .. }));
    assert!(!file.may_hold(1) && !file.may_be_locked());
    file.closed_by(1).await.unwrap();
    file.unlock(1, ALL).await.unwrap();
    file.release();
    assert_eq!(changes(), 0);
    kept.lock(wish(1)).await.unwrap();
    assert!(kept.may_hold(1) && !kept.may_hold(2));
    kept.closed_by(2).await.unwrap();
    // A change of the release would precede the lock.
    assert_eq!(changes(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_are_released_with_their_handle() {
    let cluster = Cluster::start().await;
    let (dfs, other) = (cluster.client().await, cluster.client().await);
    let kept = create(&dfs, "a").await;
    let file = open(&dfs, kept.inode()).await;
    let theirs = open(&other, kept.inode()).await;
    file.lock(wish(1)).await.unwrap();
    let refused = theirs.lock(wish(1)).await;
    assert_eq!(refused, Err(Error::Refused(FsError::Locked)));
    assert!(OpenFile::is_locked(&refused.unwrap_err()));
    let held = theirs.test_lock(wish(1)).await.unwrap().unwrap();
    assert_eq!((held.kind, held.range), (LockKind::Exclusive, ALL));
    // Releasing another handle of the same file leaves the locks held.
    open(&dfs, kept.inode()).await.release();
    assert!(kept.may_hold(1));
    let waits = tokio::spawn(async move {
        theirs.wait_for_lock(wish(1)).await.unwrap();
        theirs.lock(wish(1)).await.unwrap();
        theirs
    });
    file.release();
    let theirs = waits.await.unwrap();
    // The other client can have the lock before this one has the reply to its unlock.
    eventually("the unlock returns", async || !kept.may_hold(1)).await;
    theirs.release();
    let theirs = open(&other, kept.inode()).await;
    let is_locked = async || theirs.test_lock(wish(2)).await.unwrap().is_some();
    eventually("nothing is locked", async || !is_locked().await).await;
    // If the kernel reuses the owner number at once, the old release must not remove the new lock.
    for _ in 0..50 {
        let file = open(&dfs, kept.inode()).await;
        file.lock(wish(1)).await.unwrap();
        file.release();
        kept.lock(wish(1)).await.unwrap();
        assert!(is_locked().await);
        kept.unlock(1, ALL).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_holder_sees_writes_before_the_previous_unlock() {
    let cluster = Cluster::start().await;
    let (dfs, other) = (cluster.client().await, cluster.client().await);
    let ours = create(&dfs, "a").await;
    let theirs = open(&other, ours.inode()).await;
    for round in 0..10_u8 {
        let (writer, reader) = match round % 2 {
            0 => (&ours, &theirs),
            _ => (&theirs, &ours),
        };
        writer.lock(wish(1)).await.unwrap();
        writer.write(Some(0), &[round; 10], false).await.unwrap();
        writer.unlock(1, ALL).await.unwrap();
        let locked = reader.lock(wish(1)).await.unwrap();
        assert!(!locked.keep_cache);
        assert_eq!(reader.read(0, 100).await.unwrap()[..], [round; 10]);
        reader.unlock(1, ALL).await.unwrap();
        let again = reader.lock(wish(1)).await.unwrap();
        assert!(again.keep_cache && !again.attrs_changed);
        reader.unlock(1, ALL).await.unwrap();
    }
}

#[tokio::test]
async fn a_file_that_was_locked_in_a_session_that_ended_fails_until_it_is_closed() {
    let mut cluster = Tapped::simulated().await;
    let dfs = cluster.client().await;
    let locked = create(&dfs, "locked").await;
    let free = create(&dfs, "free").await;
    for file in [&locked, &free] {
        file.write(Some(0), b"bytes", false).await.unwrap();
        file.fsync().await.unwrap();
        file.lock(wish(1)).await.unwrap();
    }
    free.unlock(1, ALL).await.unwrap();
    cluster.lose_sessions().await;
    let inode = locked.inode();
    let lost = Err(Error::HandleLost(inode));
    // The first request after the session's end may fail as in flight. The handle is lost either
    // way.
    let met = locked.lock(wish(2)).await;
    assert!(met.is_err(), "{met:?}");
    eventually("reads fail", async || locked.read(0, 5).await.is_err()).await;
    assert_eq!(locked.read(0, 5).await.map(drop), lost);
    assert_eq!(locked.try_read(0, 5).unwrap().map(drop), lost);
    assert_eq!(locked.write(Some(0), b"x", false).await.map(drop), lost);
    assert_eq!(locked.flush().await, lost);
    assert_eq!(locked.unlock(1, ALL).await, lost);
    locked.release();
    let again = open(&dfs, inode).await;
    again.lock(wish(1)).await.unwrap();
    assert_eq!(again.read(0, 5).await.unwrap()[..], b"bytes"[..]);
    // A file that was unlocked before the session ended stays usable.
    assert_eq!(free.read(0, 5).await.unwrap()[..], b"bytes"[..]);
    free.lock(wish(1)).await.unwrap();
}
