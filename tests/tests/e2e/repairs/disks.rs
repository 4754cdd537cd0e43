//! Tests that a failing disk is taken out of service immediately and its blocks are re-replicated.
//!
//! No acknowledged data may be lost, and no failed operation may count as a success.

use super::{REPAIRED, written};
use dfs_proto::service::Status;
use dfs_tests::{
    cluster::{Cluster, Shape},
    kernel, logs, pattern,
    process::binary,
    shell, wait,
};
use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

const FILE: u64 = 6 << 20;

fn cluster() -> Cluster {
    let patience = ["--suspect-after=2", "--dead-after=4", "--repair-after=5"];
    let mut cluster = Cluster::of(Shape {
        minions: 4,
        minion_disk: Some(400),
        master: patience.map(String::from).to_vec(),
        ..Shape::default()
    });
    cluster.announce(&[logs::MINION_DOWN, logs::DAMAGE, logs::DISK_FAILED].concat());
    cluster
}

/// Returns why the disk of a minion (zero-based) is out of service, if it is.
fn failed(status: &Status, minion: usize) -> Option<String> {
    let host = format!("host-{}", minion + 1);
    let of = status.minions.iter().find(|one| one.host == host);
    of.expect("a minion").disks[0].failed.clone()
}

fn wait_failed(cluster: &Cluster, minion: usize) -> String {
    let why = wait::poll(REPAIRED, || failed(&cluster.status(), minion));
    why.expect("the disk is out of service")
}

/// Waits until every block is fully replicated on the other minions.
fn wait_repaired(cluster: &Cluster, minion: usize) {
    let mut last = None;
    let host = format!("host-{}", minion + 1);
    let repaired = wait::poll(REPAIRED, || {
        let status = cluster.status();
        let whole = status.surveyed && status.under_replicated.iter().all(|n| *n == 0);
        let mut minions = status.minions.iter();
        let empty = minions.any(|one| one.host == host && one.replicas == 0);
        last = Some(status);
        (whole && empty).then_some(())
    });
    repaired.unwrap_or_else(|| panic!("not repaired within {REPAIRED:?}: {last:#?}"));
}

/// Appends synced records until `over` is set. Returns the number acknowledged.
fn log(path: &Path, over: &AtomicBool) -> u64 {
    let mut file = fs::File::create(path).expect("made");
    let mut records = 0u64;
    while !over.load(Ordering::SeqCst) {
        file.write_all(&[&records.to_le_bytes()[..], &[9; 4088]].concat())
            .expect("written");
        file.sync_data().expect("synced");
        records += 1;
    }
    records
}

fn verify_log(path: &Path, records: u64) {
    let found = fs::read(path).expect("reads");
    assert!(found.len() as u64 >= records * 4096, "a record is lost");
    for (n, record) in (0u64..records).zip(found.chunks(4096)) {
        assert_eq!(record[..8], n.to_le_bytes(), "record {n}");
        assert!(record[8..].iter().all(|byte| *byte == 9), "record {n}");
    }
}

/// Lets `fail` break a disk under a synced log, then verifies the log and older files without that
/// minion. Returns the minion and the reported reason.
fn survives(cluster: &mut Cluster, fail: impl FnOnce(&Cluster, usize)) -> (usize, String) {
    let folder = cluster.path().to_path_buf();
    let paths: Vec<PathBuf> = (0..4).map(|n| folder.join(format!("file-{n}"))).collect();
    for (seed, path) in (0..).zip(&paths) {
        pattern::write(path, seed, FILE).expect("is written");
    }
    let over = AtomicBool::new(false);
    let path = folder.join("log");
    let (minion, why, records) = std::thread::scope(|scope| {
        let writing = scope.spawn(|| log(&path, &over));
        let ends = wait::Ends(&over);
        wait::until(REPAIRED, "some records", || {
            fs::metadata(&path).is_ok_and(|file| file.len() > 100 << 12)
        });
        let minion = written(cluster);
        fail(cluster, minion);
        let why = wait_failed(cluster, minion);
        wait_repaired(cluster, minion);
        drop(ends);
        (minion, why, writing.join().expect("does not panic"))
    });
    assert!(records > 0);
    let said = shell::ok(&cluster.dfs("minion list"));
    assert!(
        said.contains("0 of 1") && said.contains("out of service"),
        "{said}"
    );
    let said = shell::ok(&format!("{:?} why {:?}", binary("dfs"), paths[0]));
    assert!(
        said.contains("out of service") && said.contains("dfs disk add"),
        "{said}"
    );

    cluster.mounts[0].restart();
    for (seed, path) in (0..).zip(&paths) {
        pattern::verify(path, seed, FILE).expect("every byte is right");
    }
    verify_log(&path, records);
    println!("{records} synced records, none lost; {why}");
    (minion, why)
}

fn check(cluster: &Cluster) {
    shell::ok(&cluster.dfs("check --hurry"));
}

/// Uses strace to fail a daemon's system call with EIO while `script` runs. `when` selects the
/// invocations, counted per thread.
fn inject(pid: u32, call: &str, when: &str, script: &str) {
    shell::ok(&format!(
        "timeout 60 strace -f -qq -o /dev/null -e trace={call} \
         -e inject={call}:error=EIO:when={when} -p {pid} & tracer=$!
         for i in $(seq 300); do
           if grep -q 'TracerPid:.[1-9]' /proc/{pid}/status; then break; fi; sleep 0.1
         done
         {script}
         kill $tracer; wait $tracer || true"
    ));
}

/// Restarts a minion and asserts that its disk is in service and its data is intact.
fn comes_back(cluster: &mut Cluster, minion: usize) {
    cluster.minions[minion].kill();
    cluster.start_minion(minion);
    wait::until(REPAIRED, "the disk to be in service", || {
        failed(&cluster.status(), minion).is_none()
    });
    cluster.wait_alive();
    check(cluster);
}

mod as_root {
    use super::*;

    #[test]
    fn a_failed_sync_takes_a_disk_out_of_service() {
        let mut cluster = cluster();
        let (minion, why) = survives(&mut cluster, |cluster, minion| {
            // Only the first sync of each thread fails. Later ones would succeed.
            let pid = cluster.minions[minion].pid();
            inject(pid, "fdatasync", "1", "sleep 3");
        });
        assert!(why.contains("a sync failed"), "{why}");
        comes_back(&mut cluster, minion);
        cluster.end();
    }

    #[test]
    fn a_failed_write_takes_a_disk_out_of_service() {
        let mut cluster = cluster();
        let (minion, why) = survives(&mut cluster, |cluster, minion| {
            let pid = cluster.minions[minion].pid();
            inject(pid, "pwritev", "1", "sleep 3");
        });
        assert!(why.contains("write") && why.contains("os error 5"), "{why}");
        comes_back(&mut cluster, minion);
        cluster.end();
    }

    #[test]
    fn a_failed_read_takes_a_disk_out_of_service() {
        let mut cluster = cluster();
        let (minion, why) = survives(&mut cluster, |cluster, minion| {
            let pid = cluster.minions[minion].pid();
            let read = cluster.dfs("check --hurry") + " || true";
            inject(pid, "pread64", "3+", &read);
        });
        assert!(why.contains("read") && why.contains("os error 5"), "{why}");
        comes_back(&mut cluster, minion);
        cluster.end();
    }

    #[test]
    fn a_disk_that_is_pulled_out_is_replaced_by_an_empty_one() {
        let mut cluster = cluster();
        let (minion, why) = survives(&mut cluster, |cluster, minion| {
            kernel::detach(&cluster.minion_data(minion)).expect("was mounted");
        });
        assert!(why.contains("marker") || why.contains("blocks"), "{why}");
        let (data, host) = (cluster.minion_data(minion), format!("host-{}", minion + 1));
        let before = cluster.status().minions;
        let number = before.iter().find(|one| one.host == host);
        let number = number.expect("one of them").minion;
        cluster.minions[minion].kill();
        assert!(
            !data.join("blocks").exists(),
            "nothing was written below the mount"
        );
        let image = data.with_extension("ext4");
        shell::ok(&format!(
            "PATH=$PATH:/sbin:/usr/sbin mkfs.ext4 -q -m 0 -F {image} 400M; mount -o loop {image} {data}",
            image = image.display(),
            data = data.display()
        ));
        cluster.minions[minion]
            .arguments()
            .push("--accept-new-disks".into());
        cluster.start_minion(minion);
        wait::until(REPAIRED, "the new disk", || {
            let status = cluster.status();
            let mut new = status.minions.iter().filter(|one| one.minion != number);
            new.any(|one| one.host == host && one.disks[0].failed.is_none())
        });
        // The new disk makes a new minion. The old one stays listed as dead until an operator removes
        // it.
        let remove = cluster.dfs(&format!("minion remove {number}"));
        wait::until(REPAIRED, "the old one to be dead", || {
            shell::run(&remove).status.success()
        });
        check(&cluster);
        cluster.end();
    }
}
