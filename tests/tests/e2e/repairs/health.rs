//! Faults that heartbeats to the master do not reveal: unreachable, cloned and unmounted minions,
//! and connections that a relay has lost.

use dfs_tests::{
    cluster::{Cluster, Shape},
    logs,
    mount::Mount,
    process::Daemon,
    shell, wait,
};
use std::{fs, sync::Arc, time::Duration};
use tokio::{
    io,
    net::{TcpListener, TcpStream},
    sync::Notify,
};

const SOON: Duration = Duration::from_secs(30);

/// Two minions without Unix sockets, and no mount.
fn shape() -> Shape {
    let tcp = vec!["--socket=none".to_owned()];
    Shape {
        minions: 2,
        copies: 2,
        mounts: 0,
        master: tcp.clone(),
        minion: tcp,
        ..Shape::default()
    }
}

fn check(cluster: &Cluster) -> shell::Ended {
    shell::run(&cluster.dfs("status --check"))
}

fn assert_failing(cluster: &Cluster, part: &str) {
    let shell::Ended { status, output, .. } = check(cluster);
    assert_eq!(status.code(), Some(4), "{output}");
    assert!(
        output.lines().any(|line| line.starts_with("failing")) && output.contains(part),
        "{output}"
    );
}

fn wait_healthy(cluster: &Cluster) {
    wait::until(SOON, "health", || check(cluster).status.success());
}

fn assert_rejected(minion: &mut Daemon, code: i32, part: &str) {
    minion.start();
    assert_eq!(minion.wait_end(SOON), Some(code));
    let log = fs::read_to_string(minion.log()).expect("a log");
    assert!(log.contains(part), "{log}");
}

#[test]
fn a_wrong_advertised_address_fails_the_status_check() {
    let mut cluster = Cluster::of(shape());
    cluster.announce(logs::MINION_DOWN);
    wait_healthy(&cluster);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let wrong = silent.local_addr().expect("is bound").to_string();
    cluster.minions[1].kill();
    cluster.minions[1]
        .arguments()
        .push(format!("--advertise={wrong}").into());
    cluster.start_minion(1);
    wait::until(SOON, "the new address", || {
        cluster
            .status()
            .minions
            .iter()
            .any(|one| one.confirmed && one.addresses[0] == wrong)
    });
    let first = check(&cluster);
    first.assert_failure();
    first.assert_says(&format!(": {wrong}"));
    wait::until(wait::PATIENCE, "the leader's probes", || {
        check(&cluster).output.contains("from the leader")
    });
    assert_failing(&cluster, &format!(": {wrong}"));
}

#[test]
fn a_restarted_master_is_healthy_only_after_heartbeats() {
    let mut cluster = Cluster::of(shape());
    cluster.announce(&[logs::MASTER_DOWN, logs::MINION_DOWN].concat());
    cluster.minions[1].kill();
    cluster.master.arguments().push("--suspect-after=25".into());
    cluster.restart_master();
    assert_failing(&cluster, "not yet connected");
    cluster.start_minion(1);
    wait_healthy(&cluster);
}

#[test]
fn a_cloned_minion_stops_and_the_original_serves_on() {
    let mut cluster = Cluster::of(shape());
    cluster.announce(&["already runs on host-1"]);
    let data = cluster.folder().join("clone");
    fs::create_dir(&data).expect("made");
    fs::copy(cluster.minion_data(0).join("marker"), data.join("marker")).expect("copied");
    let path = data.to_str().expect("is text");
    let arguments = [
        "--data",
        path,
        "--master",
        cluster.address(),
        "--host=host-1",
        "--listen=127.0.0.1:0",
    ];
    let arguments = arguments.map(Into::into).to_vec();
    let mut clone = Daemon::new("clone", "dfs-minion", arguments, data.with_extension("log"));
    assert_rejected(&mut clone, 2, "already runs on host-1");
    wait_healthy(&cluster);
    cluster.end();
}

#[test]
fn an_empty_only_disk_needs_accept_new_disks() {
    let mut cluster = Cluster::of(shape());
    cluster.announce(&[logs::MINION_DOWN, logs::FATAL].concat());
    let data = cluster.minion_data(0);
    cluster.minions[0].kill();
    fs::remove_dir_all(&data).expect("removed");
    assert_rejected(&mut cluster.minions[0], 1, "not mounted");
    assert!(!data.join("marker").exists());
    assert_eq!(cluster.status().minions.len(), 2);
    cluster.minions[0]
        .arguments()
        .push("--accept-new-disks".into());
    cluster.start_minion(0);
    wait::until(SOON, "a new minion", || cluster.status().minions.len() == 3);
}

/// Forwards connections to `target`. After `lose`, the existing ones stay open and discard bytes.
async fn relay(listener: TcpListener, target: String, lose: Arc<Notify>) {
    while let Ok((mut near, _)) = listener.accept().await {
        let mut far = TcpStream::connect(&target).await.expect("listens");
        let lose = Arc::clone(&lose);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = lose.notified() => drop(io::copy(&mut near, &mut io::sink()).await),
                _ = io::copy_bidirectional(&mut near, &mut far) => {}
            }
        });
    }
}

mod as_root {
    use super::*;

    #[test]
    fn a_partition_between_minions_fails_the_status_check() {
        let mut cluster = Cluster::of(Shape {
            hosts: true,
            ..shape()
        });
        cluster.announce(logs::MINION_DOWN);
        wait_healthy(&cluster);
        cluster.host("minion-1").lose(cluster.host("minion-2"));
        assert_failing(&cluster, "no minion reaches another");
    }
}

mod waiting {
    use super::*;

    #[test]
    fn a_mount_reconnects_when_a_relay_loses_its_connections() {
        let cluster = Cluster::of(shape());
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let listener = runtime
            .block_on(TcpListener::bind("127.0.0.1:0"))
            .expect("a port");
        let address = listener.local_addr().expect("is bound").to_string();
        let lose = Arc::new(Notify::new());
        runtime.spawn(relay(listener, cluster.address().into(), Arc::clone(&lose)));
        let point = cluster.folder().join("relayed");
        let log = point.with_extension("log");
        let mut mount = Mount::to_be("relayed", &point, &address, &["--op-timeout=20s"], log);
        mount.start();
        lose.notify_waiters();
        fs::create_dir(point.join("after")).expect("succeeds over a new link");
        assert_eq!(mount.leave(), Some(0));
    }
}
