//! A mount that is far from its master, made with a proxy.

use dfs_tests::{cluster::Cluster, mount::Mount};
use std::{fs, io, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    runtime::Runtime,
    sync::mpsc,
    time::sleep,
};

/// Forwards a link to `master`, and delays the requests.
async fn delay(mut near: TcpStream, master: String, latency: Duration) -> io::Result<()> {
    let mut far = TcpStream::connect(master).await?;
    near.set_nodelay(true).and(far.set_nodelay(true))?;
    let ((mut requests, mut back), (mut replies, mut on)) = (near.split(), far.split());
    let (queue, mut queued) = mpsc::channel(1024);
    let receive = async {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = requests.read(&mut buffer).await {
            let _ = queue.send((sleep(latency), buffer[..count].to_vec())).await;
        }
        drop(queue);
        Ok(())
    };
    let deliver = async {
        while let Some((due, bytes)) = queued.recv().await {
            due.await;
            on.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = async { tokio::try_join!(receive, deliver) } => ended.map(drop),
        ended = tokio::io::copy(&mut replies, &mut back) => ended.map(drop),
    }
}

/// Returns an address of the master with this latency. The runtime serves its proxy.
pub(super) fn distant_master(cluster: &Cluster, latency: Duration) -> (Runtime, String) {
    // A new mount would move to the socket.
    fs::remove_file(cluster.master_data().join("socket")).expect("is removed");
    let runtime = Runtime::new().expect("a runtime");
    let listener = runtime
        .block_on(TcpListener::bind("127.0.0.1:0"))
        .expect("a port");
    let address = listener.local_addr().expect("is bound").to_string();
    let master = cluster.address().to_owned();
    runtime.spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            tokio::spawn(delay(near, master.clone(), latency));
        }
    });
    (runtime, address)
}

/// Starts a mount with this latency. The runtime serves its proxy.
pub(super) fn distant_mount(cluster: &Cluster, latency: Duration) -> (Runtime, Mount) {
    let (runtime, address) = distant_master(cluster, latency);
    let point = cluster.folder().join("distant");
    let log = point.with_extension("log");
    let mut mount = Mount::to_be("distant", &point, &address, &[], log);
    mount.start();
    (runtime, mount)
}
