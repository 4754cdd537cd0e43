//! Tests what the fsync of a directory reports after the end of a session.

use super::{CALLER, Cluster, create, name};
use dfs_client::{Dfs, Error};
use dfs_proto::{
    change::{Make, RenameMode},
    id::InodeId,
};

const ROOT: InodeId = InodeId::ROOT;

async fn rename(dfs: &Dfs, old: &str, new: &str) {
    let (old, new) = (name(old), name(new));
    let renamed = dfs.rename(ROOT, &old, ROOT, &new, RenameMode::Replace);
    renamed.await.unwrap();
}

/// Ends the session, and lets a lookup open the next one, which reports no error.
async fn change_session(cluster: &Cluster, dfs: &Dfs) {
    let before = cluster.world.lock().sessions.clone();
    cluster.world.lock().end_all_sessions();
    dfs.lookup(ROOT, &name("unknown")).await.unwrap_err();
    let after = cluster.world.lock().sessions.clone();
    assert!(!after.is_empty() && after != before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_rename_fails_one_fsync_of_each_handle_of_its_directory() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let other = name("other");
    let other = dfs.make(ROOT, &other, Make::Directory, 0o755, CALLER).await;
    let (other, file) = (other.unwrap().inode, create(&dfs, "old").await);
    dfs.sync_names().await.unwrap();
    let before = dfs.open_directory(ROOT);
    let root = dfs.getattr(ROOT).await.unwrap();
    rename(&dfs, "old", "new").await;
    cluster.world.lock().roll_back(root);
    change_session(&cluster, &dfs).await;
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
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    create(&dfs, "old").await.release();
    rename(&dfs, "old", "new").await;
    change_session(&cluster, &dfs).await;
    dfs.sync_directory(&dfs.open_directory(ROOT)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn synced_names_of_a_lost_session_fail_no_fsync() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    create(&dfs, "old").await.release();
    rename(&dfs, "old", "new").await;
    dfs.sync_names().await.unwrap();
    change_session(&cluster, &dfs).await;
    dfs.sync_names().await.unwrap();
}
