//! Tests what the fsync of a directory reports after the end of a session.

use super::{Cluster, create, name};
use dfs_client::{Dfs, Error};
use dfs_proto::{change::RenameMode, id::InodeId};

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
async fn an_unsynced_rename_of_a_lost_session_fails_one_directory_fsync() {
    let cluster = Cluster::start().await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "old").await;
    file.fsync().await.unwrap();
    rename(&dfs, "old", "new").await;
    change_session(&cluster, &dfs).await;
    // A close or the fsync of a file leaves the error for the directory.
    file.flush().await.unwrap();
    file.fsync().await.unwrap();
    assert_eq!(dfs.sync_names().await, Err(Error::SessionLost));
    dfs.sync_names().await.unwrap();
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
