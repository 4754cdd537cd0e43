//! Tests what the fsync of a file or a directory covers, and reports after the end of a session.

use super::{CALLER, bytes, create, name, open, read, rename, tapped::Tapped, write};
use dfs_client::{CacheHolder, Dfs, Error};
use dfs_host::clock::SystemClock;
use dfs_proto::{
    attr::SetAttr,
    change::{Change, Make},
    extent::FileRange,
    id::InodeId,
    name::Name,
    service::{MasterRequest, MasterResponse},
    session::Recall,
};
use futures::{FutureExt, future::BoxFuture};
use std::{sync::Arc, time::Duration};
use tokio::{sync::Notify, time::timeout};

const ROOT: InodeId = InodeId::ROOT;

/// Ends the session, and lets a lookup open the next one, which reports no error.
async fn change_session(cluster: &mut Tapped, dfs: &Dfs) {
    cluster.lose_sessions().await;
    dfs.lookup(ROOT, &name("unknown")).await.unwrap_err();
    assert_eq!(cluster.cluster.sessions().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_rename_fails_one_fsync_of_each_handle_of_its_directory() {
    let mut cluster = Tapped::start().await;
    let dfs = cluster.client().await;
    let other = name("other");
    let other = dfs.make(ROOT, &other, Make::Directory, 0o755, CALLER).await;
    let (other, file) = (other.unwrap().inode, create(&dfs, "old").await);
    dfs.sync_names().await.unwrap();
    let before = dfs.open_directory(ROOT);
    let root = dfs.getattr(ROOT).await.unwrap();
    rename(&dfs, "old", "new").await;
    // The next session finds the directory as it was before the rename.
    cluster.master.on_reply(move |reply| {
        if let MasterResponse::Getattr(Ok(logged)) = reply
            && logged.answer.inode == ROOT
        {
            logged.answer = root.clone();
        }
        true
    });
    change_session(&mut cluster, &dfs).await;
    // Other files and directories neither report nor consume the error.
    file.flush().await.unwrap();
    dfs.sync_directory(&dfs.open_directory(other))
        .await
        .unwrap();
    for handle in [before, dfs.open_directory(ROOT)] {
        let unsynced = Err(Error::PerhapsUnsynced(ROOT));
        assert_eq!(dfs.sync_directory(&handle).await, unsynced);
        dfs.sync_directory(&handle).await.unwrap();
    }
    assert_eq!(dfs.sync_names().await, Err(Error::SessionLost));
    dfs.sync_names().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unsynced_rename_that_has_survived_fails_no_fsync() {
    let mut cluster = Tapped::start().await;
    let dfs = cluster.client().await;
    create(&dfs, "old").await.release();
    rename(&dfs, "old", "new").await;
    change_session(&mut cluster, &dfs).await;
    dfs.sync_directory(&dfs.open_directory(ROOT)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn synced_names_of_a_lost_session_fail_no_fsync() {
    let mut cluster = Tapped::start().await;
    let dfs = cluster.client().await;
    create(&dfs, "old").await.release();
    rename(&dfs, "old", "new").await;
    dfs.sync_names().await.unwrap();
    change_session(&mut cluster, &dfs).await;
    dfs.sync_names().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_files_and_their_dirty_data_survive_a_lost_session() {
    let mut cluster = Tapped::start().await;
    let dfs = cluster.client().await;
    let clean = create(&dfs, "clean").await;
    write(&clean, 0, b"clean").await;
    clean.fsync().await.unwrap();
    let dirty = create(&dfs, "dirty").await;
    write(&dirty, 0, b"dirty").await;
    cluster.lose_sessions().await;
    dirty.flush().await.unwrap();
    assert_eq!(
        super::whole(&cluster.client().await, dirty.inode()).await,
        b"dirty"
    );
    assert_eq!(read(&clean, 0, 10).await, b"clean");
    let after = create(&dfs, "after").await;
    write(&after, 0, b"after").await;
    after.fsync().await.unwrap();
    write(&clean, 5, b" again").await;
    clean.fsync().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unsynced_truncation_of_a_lost_session_fails_one_fsync() {
    let mut cluster = Tapped::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "file").await;
    write(&file, 0, b"synced").await;
    file.fsync().await.unwrap();
    let set = SetAttr {
        size: Some(0),
        ..SetAttr::default()
    };
    dfs.setattr(file.inode(), set).await.unwrap();
    cluster.lose_sessions().await;
    assert_eq!(dfs.sync_names().await, Err(Error::SessionLost));
    let unsynced = Err(Error::PerhapsUnsynced(file.inode()));
    assert_eq!(file.fsync().await, unsynced);
    file.fsync().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsynced_commits_of_a_lost_session_fail_one_fsync() {
    let mut cluster = Tapped::start().await;
    let dfs = cluster.client().await;
    let mut files = Vec::new();
    for (i, len) in [100, 100_000].into_iter().enumerate() {
        let file = create(&dfs, &format!("f{i}")).await;
        write(&file, 0, &bytes(i as u64, len)).await;
        file.flush().await.unwrap();
        files.push(file);
    }
    cluster.lose_sessions().await;
    // The first change after the session's end fails. All open files then move to the new session.
    let (name, root) = (name("after"), InodeId::ROOT);
    let met = dfs.create(root, &name, 0o644, CALLER).await;
    assert_eq!(met.map(|_| ()), Err(Error::SessionLost));
    for (i, file) in files.iter().enumerate() {
        write(file, 0, b"x").await;
        let unsynced = Err(Error::PerhapsUnsynced(file.inode()));
        // A child process may close the file and ignore the error, so fsync must report it too.
        assert_eq!(file.flush().await, unsynced, "file {i}");
        assert_eq!(file.fsync().await, unsynced, "file {i}");
        file.fsync().await.unwrap();
        file.flush().await.unwrap();
    }
}

/// A cache holder that completes a full invalidation only when notified. Each invalidation of bytes takes half a
/// second to write back one of its dirty pages.
#[derive(Debug, Default)]
struct Slow(
    Arc<Notify>,
    std::sync::Mutex<Vec<(Arc<dfs_client::OpenFile>, u64)>>,
);

impl CacheHolder for Slow {
    fn forget(&self, _: Vec<Recall>, _: Vec<(InodeId, Name)>) -> BoxFuture<'static, ()> {
        async {}.boxed()
    }

    fn settle(&self, _: InodeId) -> BoxFuture<'static, ()> {
        async {}.boxed()
    }

    fn forget_bytes(&self, _: InodeId, _: FileRange) -> BoxFuture<'static, bool> {
        let page = self.1.lock().expect("is not poisoned").pop();
        async move {
            let Some((file, at)) = page else { return true };
            let _ = timeout(Duration::from_millis(500), std::future::pending::<()>()).await;
            file.write_back(at, &[1; 4096], false)
                .await
                .expect("is accepted");
            false
        }
        .boxed()
    }

    fn forget_all(&self, _: Vec<InodeId>, _: Vec<(InodeId, Vec<Name>)>) -> BoxFuture<'static, ()> {
        let forgets = self.0.clone();
        async move { forgets.notified().await }.boxed()
    }

    fn forget_attributes(&self, _: InodeId) {}

    fn forget_content(&self, _: InodeId) {}

    fn begins_anew(&self, _: InodeId) {}

    fn forget_name(&self, _: InodeId, _: &Name) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fsync_covers_writes_during_invalidation_of_a_lost_session() {
    let mut cluster = Tapped::start().await;
    let forgets = Arc::new(Notify::new());
    let (clock, slow) = (
        Arc::new(SystemClock),
        Arc::new(Slow(forgets.clone(), Default::default())),
    );
    let dfs = Dfs::connect_for(cluster.settings(), clock, slow)
        .await
        .unwrap();
    let before = create(&dfs, "before").await;
    cluster.lose_sessions().await;
    dfs.create(ROOT, &name("met"), 0o644, CALLER)
        .await
        .unwrap_err();
    let file = create(&dfs, "after").await;
    let data = bytes(1, 3 << 20);
    futures::join!(write(&file, 0, &data), async { forgets.notify_one() });
    file.flush().await.unwrap();
    // This write completes only after the file has moved to the new session.
    write(&before, 0, b"x").await;
    file.fsync().await.unwrap();
    let waiting = cluster.unsynced(file.inode()).await;
    assert_eq!(waiting, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fsync_covers_writes_of_other_clients() {
    let cluster = Tapped::start().await;
    let (here, there) = (cluster.client().await, cluster.client().await);
    let file = create(&there, "file").await;
    for round in 0..5 {
        write(&file, 0, &bytes(round, 100_000)).await;
        file.flush().await.unwrap();
        let opened = open(&here, file.inode()).await;
        opened.fsync().await.unwrap();
        let waiting = cluster.unsynced(file.inode()).await;
        assert_eq!(waiting, [], "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fsync_does_not_wait_for_later_writes_of_other_clients() {
    let cluster = Tapped::start().await;
    let (here, there) = (cluster.client().await, cluster.client().await);
    let file = create(&there, "file").await;
    write(&file, 0, &bytes(1, 1 << 20)).await;
    file.flush().await.unwrap();
    let opened = open(&here, file.inode()).await;
    let writing = tokio::spawn(async move {
        for at in 1.. {
            write(&file, at << 20, &bytes(at, 1 << 20)).await;
            file.flush().await.unwrap();
        }
    });
    let synced = timeout(Duration::from_secs(20), opened.fsync());
    synced.await.expect("in time").unwrap();
    assert!(!writing.is_finished());
    writing.abort();
}

#[tokio::test]
async fn a_commit_that_is_clipped_under_the_write_lease_fails_fsync_and_is_set_aside() {
    let tapped = Tapped::start().await;
    let (dfs, data) = (tapped.client().await, bytes(1, 9000));
    let inode = create(&dfs, "file").await.inode();
    let how = dfs_client::OpenHow {
        truncate: true,
        kill_privileges: false,
    };
    let file = dfs.open(inode, how).await.unwrap().file;
    // The commit predates a cut of the file, as after the seal of a dead writer's block.
    let mut is_first = true;
    tapped.master.on_request(move |request| {
        if let MasterRequest::Change {
            change: Change::Commit { files, .. },
            ..
        } = request
            && let [commit] = &mut files[..]
            && std::mem::take(&mut is_first)
        {
            commit.truncations -= 1;
        }
        true
    });
    file.write(Some(0), &data, false).await.unwrap();
    file.fsync().await.unwrap_err();
    let mut copy = dfs
        .lookup(ROOT, &name("dfs-conflicts"))
        .await
        .unwrap()
        .inode;
    for _ in ["folder", "file"] {
        copy = dfs.readdir(copy, 0, 1, false).await.unwrap().entries[0].inode;
    }
    assert!(super::whole(&dfs, copy).await == data);
}

#[tokio::test]
async fn a_recall_waits_while_the_kernel_writes_pages_back() {
    let (cluster, slow) = (Tapped::start().await, Arc::new(Slow::default()));
    let dfs = Dfs::connect_for(cluster.settings(), Arc::new(SystemClock), slow.clone())
        .await
        .unwrap();
    let file = create(&dfs, "mapped").await;
    slow.1
        .lock()
        .unwrap()
        .extend((0..8).map(|page| (file.clone(), page * 4096)));
    let other = cluster.client().await;
    let theirs = open(&other, file.inode()).await;
    write(&theirs, 0, &[2]).await;
    assert_eq!(read(&theirs, 0, 2).await, [2, 1]);
}

#[tokio::test]
async fn a_client_drops_its_cache_when_its_master_returns_to_a_memory_snapshot() {
    let cluster = Tapped::simulated().await;
    let (dfs, other) = (cluster.client().await, cluster.cluster.client().await);
    let inode = create(&other, "file").await.inode();
    let mode = async || dfs.getattr(inode).await.unwrap().mode;
    assert_ne!(mode().await, 0o400);
    // A poll fails. The master then shows an earlier time, and recalls nothing.
    let mut is_broken = false;
    cluster.master.on_reply(move |reply| {
        match reply {
            MasterResponse::Events(polled) if !std::mem::replace(&mut is_broken, true) => {
                *polled = Err(dfs_proto::error::FsError::Unavailable("away".to_owned()));
            }
            MasterResponse::Events(Ok(events)) => {
                events.now.seconds -= 3600;
                events.events.clear();
            }
            _ => {}
        }
        true
    });
    let set = SetAttr {
        mode: Some(0o400),
        ..SetAttr::default()
    };
    other.setattr(inode, set).await.unwrap();
    let fresh = async {
        while mode().await != 0o400 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(60), fresh).await.unwrap();
}
