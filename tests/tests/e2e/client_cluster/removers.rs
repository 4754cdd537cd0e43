//! Tests that a removal's command reaches the master on each path, unless the master is too old.

use super::{
    Cluster,
    behind::{mkdir, put, warm},
    name,
};
use dfs_client::{Dfs, Settings};
use dfs_host::clock::SystemClock;
use dfs_meta::tables::version::End;
use dfs_proto::{
    change::{Remover, RemoverKind},
    checksum::Crc32c,
    id::InodeId,
    service::AdminClient,
    time::Timestamp,
};
use dfs_tests::{admin, wait::soon};
use futures::{FutureExt, future::maybe_done};
use std::{
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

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

/// Forwards a link, with another revision in its welcome. The path of the master's socket is spoilt, so
/// that the client stays on this link.
async fn forward(mut client: TcpStream, master: String, revision: u8) -> io::Result<()> {
    let mut master = TcpStream::connect(master).await?;
    let ((mut requests, mut back), (mut replies, mut on)) = (client.split(), master.split());
    let answer = async {
        let mut head = [0; 16];
        replies.read_exact(&mut head).await?;
        let mut body = vec![0; u16::from_le_bytes([head[8], head[9]]).into()];
        replies.read_exact(&mut body).await?;
        head[7] = revision;
        *body.last_mut().unwrap() = 0;
        let sum = Crc32c::of_parts([&head[..12], &body]).0.to_le_bytes();
        back.write_all(&[&head[..12], &sum, &body].concat()).await?;
        tokio::io::copy(&mut replies, &mut back).await
    };
    tokio::select! {
        ended = answer => ended.map(drop),
        ended = tokio::io::copy(&mut requests, &mut on) => ended.map(drop),
    }
}

#[tokio::test]
async fn each_link_gets_the_command_only_if_its_master_knows_it() {
    let mut cluster = Cluster::start().await;
    let (listener, revision) = (
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
        Arc::new(AtomicU8::new(1)),
    );
    let settings = Settings {
        master: vec![listener.local_addr().unwrap().to_string()],
        ..Settings::default()
    };
    let (master, current) = (cluster.address.clone(), revision.clone());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(
                client,
                master.clone(),
                current.load(Ordering::SeqCst),
            ));
        }
    });
    let dfs = Dfs::connect(settings, Arc::new(SystemClock)).await.unwrap();
    dfs.enable_write_behind();
    let mut expected = Vec::new();
    for (round, next) in [0, 1, 0].into_iter().enumerate() {
        cluster.stop_master().await;
        revision.store(next, Ordering::SeqCst);
        cluster.start_master().await;
        let end = End::Removed(remover().filter(|_| next > 0));
        let [direct, inner] = ["direct", "inner"].map(|text| format!("{round}-{text}"));
        put(&dfs, InodeId::ROOT, &direct, b"").await.unwrap();
        let top = warm(&dfs, &round.to_string()).await;
        mkdir(&dfs, top, &inner).await.unwrap();
        snapshot(&cluster).await;
        let names = [name(&direct), name(&inner)];
        let mut removal = pin!(maybe_done(dfs.rmdir_by(top, &names[1], remover())));
        // Such a master could not take the removal as a late change.
        assert!(removal.as_mut().now_or_never().is_none(), "it is deferred");
        removal.await;
        dfs.unlink_by(InodeId::ROOT, &names[0], remover())
            .await
            .unwrap();
        expected.extend([(direct, end.clone()), (inner, end)]);
    }
    cluster.stop_master().await;
    assert_eq!(admin::ends(&cluster.data), expected);
}
