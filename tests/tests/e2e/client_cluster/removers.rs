//! Tests that a removal's command reaches the master on each path.

use super::{
    Cluster,
    behind::{mkdir, put, warm, writer},
    name,
};
use dfs_meta::tables::version::End;
use dfs_proto::{
    change::{Remover, RemoverKind},
    id::InodeId,
    service::AdminClient,
    time::Timestamp,
};
use dfs_tests::{admin, wait::soon};

pub(super) fn remover() -> Option<Remover> {
    Some(Remover {
        command: 7,
        began: Timestamp::EPOCH,
        uid: 0,
        kind: RemoverKind::Other,
        program: "make".to_owned(),
    })
}

pub(super) async fn snapshot(cluster: &Cluster) {
    let admin: AdminClient = cluster.local().await;
    admin.take_snapshot(soon()).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_direct_and_a_deferred_removal_name_their_command() {
    let mut cluster = Cluster::start().await;
    let dfs = writer(&cluster).await;
    put(&dfs, InodeId::ROOT, "direct", b"").await.unwrap();
    let top = warm(&dfs, "top").await;
    mkdir(&dfs, top, "inner").await.unwrap();
    snapshot(&cluster).await;
    dfs.rmdir_by(top, &name("inner"), remover()).await.unwrap();
    dfs.unlink_by(InodeId::ROOT, &name("direct"), remover())
        .await
        .unwrap();
    dfs.sync_names().await.unwrap();
    cluster.stop_master().await;
    let expected = ["direct", "inner"].map(|name| (name.to_owned(), End::Removed(remover())));
    assert_eq!(admin::ends(&cluster.data), expected);
}
