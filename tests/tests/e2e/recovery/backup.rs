//! Tests taking a metadata backup under load and restoring it as a master's data folder.
//! Files that dfs has moved since must survive that.

use super::{
    BACKUP, CATCH_UP, announce_recovery, documented, fill, refused, restore, verify, wait_standbys,
};
use dfs_host::report::kind;
use dfs_tests::{
    cluster::{Cluster, Shape},
    kernel, logs, pattern, shell, wait,
};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

#[test]
fn a_backup_is_written_under_load_and_restored() {
    let mut cluster = Cluster::of(Shape {
        minions: 2,
        copies: 2,
        ..Shape::default()
    });
    announce_recovery(&mut cluster);
    let files = fill(cluster.path(), "before");
    let file = cluster.folder().join("backup");
    let master = cluster.address().to_owned();
    let name = format!("{BACKUP}$(date +%F)");
    let names = [
        (name.as_str(), &*file.display().to_string()),
        ("10.0.0.1:7400", &master),
    ];
    let line = documented("dfs backup", &names);
    let over = AtomicBool::new(false);
    let folder = cluster.path().to_path_buf();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 0.. {
                if over.load(Ordering::SeqCst) {
                    break;
                }
                fs::write(folder.join(format!("load-{number}")), b"load").expect("is written");
            }
        });
        let written = shell::run(&line);
        over.store(true, Ordering::SeqCst);
        written.assert_success();
        println!("{}", written.output);
    });
    refused(&shell::run(&line), "already exists");
    let printed = shell::run(&cluster.dfs("backup -"));
    assert!(printed.output.contains("standard output") && !printed.status.success());
    let after = folder.join("after");
    fs::write(&after, b"after").expect("is written");
    wait_standbys(&cluster);
    cluster.master.kill();

    let data = cluster.master_data();
    refused(&restore(&file, "", &data), "is not empty");
    fs::remove_dir_all(&data).expect("removes");
    let damaged = cluster.folder().join("damaged");
    let mut bytes = fs::read(&file).expect("reads");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&damaged, bytes).expect("writes");
    refused(&restore(&damaged, "", &data), "is damaged");
    let restored = restore(&file, "--discard-newer", &data);
    restored.assert_success();
    println!("{}", restored.output);
    cluster.start_master();
    cluster.wait_alive();
    wait::until(CATCH_UP, "the mount to work again", || {
        File::create(folder.join("new")).is_ok()
    });
    assert!(!after.exists(), "it was not in the backup");
    verify(&files);
    wait_standbys(&cluster);
    cluster.end();
}

const PATIENCE: Duration = Duration::from_secs(90);
const MIB: u64 = 1 << 20;

fn dfs(cluster: &Cluster, arguments: &str) -> String {
    shell::ok(&cluster.dfs(arguments))
}

/// The key `backup` of the status.
fn shown(cluster: &Cluster) -> serde_json::Value {
    let line = format!("{} 2> /dev/null", cluster.dfs("status --json"));
    let status = serde_json::from_str::<serde_json::Value>(&shell::run(&line).output);
    status.unwrap_or_default()["backup"].take()
}

/// Writes a photo and a database of `bytes`, whose block is open and mostly dead at the backup. Then has
/// that block sealed and compacted.
fn compacted_since_a_backup(minion_disk: Option<u64>, bytes: u64) -> Cluster {
    let shape = Shape {
        minions: 1,
        copies: 1,
        minion_disk,
        snapshots: false,
        ..Shape::default()
    };
    let mut cluster = Cluster::of(shape.with_short_terms());
    announce_recovery(&mut cluster);
    pattern::write(&cluster.path().join("photo"), 1, 200_000).expect("is written");
    let file = File::create(cluster.path().join("database")).expect("is made");
    for mut pages in [vec![0; 16 << 10], vec![0; 12 << 10]] {
        // Small flushes in no order share the photo's block.
        for at in (0..bytes >> 14).rev().map(|number| number << 14) {
            pattern::fill(2, at, &mut pages);
            file.write_all_at(&pages, at).expect("is written");
            if at.is_multiple_of(256 << 10) {
                file.sync_all().expect("is synced");
            }
        }
    }
    drop(file);
    assert!(shown(&cluster).is_null());
    dfs(
        &cluster,
        &format!("backup {:?}", cluster.folder().join("backup")),
    );
    cluster.mounts[0].remount();
    wait::until(PATIENCE, "the retained source", || {
        shown(&cluster)["bytes_retained"].as_u64() >= Some(bytes)
    });
    cluster
}

/// Waits until garbage collection has freed a block that became unused after all others.
fn outwait_garbage(cluster: &mut Cluster) {
    let (path, before) = (cluster.path().join("garbage"), cluster.status().blocks);
    pattern::write(&path, 3, MIB).expect("is written");
    cluster.mounts[0].remount();
    // The trash would retain a removed file.
    File::create(path).expect("is emptied");
    wait::until(PATIENCE, "the collection", || {
        cluster.status().blocks <= before
    });
}

mod waiting {
    use super::*;

    #[test]
    fn files_that_were_compacted_and_drained_since_a_backup_survive_its_restore() {
        let mut cluster = compacted_since_a_backup(None, 4 * MIB);
        assert!(dfs(&cluster, "status").contains("of moved data for"));
        // Neither a backup that fails nor a new leader releases the block.
        let failed = cluster.dfs(&format!("backup {:?}", cluster.folder().join("failed")));
        refused(
            &shell::run(&format!(
                "trap '' XFSZ; (ulimit -f 0; {failed}) 2>&1 | cat; false"
            )),
            "too large",
        );
        cluster.restart_master();
        outwait_garbage(&mut cluster);
        // The backup knows neither this minion nor the block's seal.
        cluster.add_minion();
        dfs(&cluster, "minion drain 1 --wait");
        cluster.mounts[0].leave();
        cluster.master.kill();
        let data = cluster.master_data();
        fs::remove_dir_all(&data).expect("removes");
        restore(&cluster.folder().join("backup"), "--discard-newer", &data).assert_success();
        cluster.start_master();
        cluster.wait_alive();
        cluster.mounts[0].start();
        pattern::verify(&cluster.path().join("photo"), 1, 200_000).expect("is whole");
        pattern::verify(&cluster.path().join("database"), 2, 4 * MIB).expect("is whole");
        assert_eq!(shown(&cluster)["complete"], true);
        let is_well = || shell::run(&cluster.dfs("check")).status.success();
        wait::until(PATIENCE, "the seal of the moved block", is_well);
        cluster.end();
    }

    #[test]
    fn the_loss_of_a_retained_block_is_an_alarm_until_the_next_backup() {
        let mut cluster = compacted_since_a_backup(None, 4 * MIB);
        cluster.announce(&[logs::MINION_DOWN, logs::DAMAGE].concat());
        let is_raised = |cluster: &Cluster| {
            let status = shell::run(&cluster.dfs("status --json"));
            status.output.contains(kind::BACKUP_INCOMPLETE)
        };
        assert!(!is_raised(&cluster));
        cluster.minions[0].kill();
        let blocks = fs::read_dir(cluster.minion_data(0).join("blocks")).expect("lists");
        let oldest = blocks.map(|one| one.expect("lists").path()).min();
        fs::remove_file(oldest.expect("has blocks")).expect("removes");
        cluster.start_minion(0);
        cluster.wait_alive();
        wait::until(PATIENCE, "the alarm", || is_raised(&cluster));
        let next = cluster.folder().join("next");
        dfs(&cluster, &format!("backup {next:?}"));
        wait::until(PATIENCE, "the end of the alarm", || !is_raised(&cluster));
        pattern::verify(&cluster.path().join("photo"), 1, 200_000).expect("is whole");
        cluster.end();
    }

    #[test]
    fn the_next_backup_frees_the_blocks_of_the_last_one() {
        let cluster = compacted_since_a_backup(None, 4 * MIB);
        dfs(&cluster, "check");
        dfs(
            &cluster,
            &format!("backup {:?}", cluster.folder().join("next")),
        );
        wait::until(PATIENCE, "the collection", || cluster.taken() < 5 * MIB);
        assert_eq!(shown(&cluster)["bytes_retained"], 0);
        cluster.end();
    }
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn the_blocks_of_a_backup_give_way_to_a_write() {
        let mut cluster = compacted_since_a_backup(Some(300), 16 * MIB);
        cluster.announce(logs::DISK_FULL);
        // Writes leave the last 64 MiB of a disk alone.
        cluster.disks()[0].fill(68 * MIB);
        let free = || kernel::statfs(cluster.path()).expect("answers").0;
        wait::until(PATIENCE, "the shortage", || free() < 40 * MIB);
        assert!(free() > 20 * MIB && shown(&cluster)["given_up_at_unix_s"].is_null());
        pattern::write(&cluster.path().join("new"), 3, 16 * MIB).expect("fits");
        assert!(dfs(&cluster, "status").contains("run `dfs backup` again"));
        cluster.end();
    }
}
