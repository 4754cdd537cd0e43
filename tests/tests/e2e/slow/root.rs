//! Tests that the short timeouts of a mount's root do not mistake a distant master for an outage.

use dfs_tests::{cluster::Cluster, logs, mount::Mount};
use std::{
    fs::{self, File},
    io::{self, Write},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    runtime::Runtime,
    sync::mpsc,
    time::sleep,
};

/// Longer than the 100 ms that a mount gives the master during an outage.
const LATENCY: Duration = Duration::from_millis(120);

/// Forwards a link to `master`, and delays the replies.
async fn delay(mut near: TcpStream, master: String) -> io::Result<()> {
    let mut far = TcpStream::connect(master).await?;
    near.set_nodelay(true).and(far.set_nodelay(true))?;
    let ((mut requests, mut back), (mut replies, mut on)) = (near.split(), far.split());
    let (queue, mut queued) = mpsc::channel(1024);
    let receive = async {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = replies.read(&mut buffer).await {
            let _ = queue.send((sleep(LATENCY), buffer[..count].to_vec())).await;
        }
    };
    let deliver = async {
        while let Some((due, bytes)) = queued.recv().await {
            due.await;
            back.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::select! {
        () = receive => Ok(()),
        ended = deliver => ended,
        ended = tokio::io::copy(&mut requests, &mut on) => ended.map(drop),
    }
}

mod alone {
    use super::*;

    #[test]
    fn a_listing_of_the_root_waits_for_a_frozen_writer_under_a_distant_master() {
        let mut cluster = Cluster::start();
        cluster.announce(&[logs::MOUNT_DOWN, logs::SESSION_LOST].concat());
        // The new mount would move to the socket.
        fs::remove_file(cluster.master_data().join("socket")).expect("is removed");
        let (runtime, master) = (
            Runtime::new().expect("a runtime"),
            cluster.address().to_owned(),
        );
        let listener = runtime
            .block_on(TcpListener::bind("127.0.0.1:0"))
            .expect("a port");
        let address = listener.local_addr().expect("is bound").to_string();
        runtime.spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                tokio::spawn(delay(near, master.clone()));
            }
        });
        let point = cluster.folder().join("distant");
        let mut distant = Mount::to_be(
            "distant",
            &point,
            &address,
            &[],
            point.with_extension("log"),
        );
        distant.start();

        let mut file = File::create(cluster.path().join("dirty")).expect("is made");
        file.write_all(b"unsent").expect("is written");
        cluster.mounts[0].daemon().freeze();
        let entries = fs::read_dir(&point).expect("opens");
        let names: io::Result<Vec<_>> = entries.map(|entry| Ok(entry?.file_name())).collect();
        cluster.mounts[0].daemon().thaw();
        assert_eq!(names.expect("no error"), ["dirty"]);
        drop(file);
        assert_eq!(distant.leave(), Some(0));
        cluster.end();
    }
}
