//! Tests a master whose tables are not in memory (M21).

use dfs_tests::{cluster::Cluster, logs, shell};
use std::{fs, time::Duration};

/// The files of the tested directory. Each has its inode and its content on pages of their own.
const FILES: u64 = 300;
/// The files that are created between two of them.
const SPACING: u64 = 40;

/// The disk reads of a process through mapped files, and those of its runtime thread.
fn disk_reads(pid: u32) -> [u64; 2] {
    [
        format!("/proc/{pid}/stat"),
        format!("/proc/{pid}/task/{pid}/stat"),
    ]
    .map(|path| {
        let line = fs::read_to_string(path).expect("the master runs");
        let (_, fields) = line.rsplit_once(')').expect("a name");
        let faults = fields.split_whitespace().nth(9).expect("a field");
        faults.parse().expect("a number")
    })
}

/// Restarts the master without its page cache, and the mount.
fn reboot(cluster: &mut Cluster) {
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    assert_eq!(cluster.master.terminate(Duration::from_secs(60)), Some(0));
    let tables = cluster.master_data().join("tables/tables.mdb");
    shell::ok(&format!("dd if={tables:?} iflag=nocache count=0"));
    cluster.start_master();
    cluster.mounts[0].start();
}

#[test]
fn other_threads_read_the_rows_of_queries_and_changes() {
    let mut cluster = Cluster::start();
    cluster.announce(logs::MASTER_DOWN);
    let [old, others] = ["old", "others"].map(|name| cluster.path().join(name));
    shell::ok(&format!("mkdir {old:?} {others:?}"));
    for number in 0..FILES * SPACING {
        match number % SPACING {
            0 => fs::write(old.join((number / SPACING).to_string()), [7; 3000]).unwrap(),
            _ => fs::write(others.join(number.to_string()), []).unwrap(),
        }
    }
    let names = format!("$(seq 0 {})", FILES - 1);
    for work in [
        "ls -l".to_owned(),
        format!("stat {names}"),
        format!("cat {names} | cksum"),
        "chmod -R go-r .".to_owned(),
        cluster.dfs("ls /old"),
        cluster.dfs("quota set /old --bytes 1GiB"),
        cluster.dfs("clone /old /copy"),
        "rm -r ../old".to_owned(),
    ] {
        reboot(&mut cluster);
        let before = disk_reads(cluster.master.pid());
        shell::ok(&format!("cd {:?}/old && {work}", cluster.path()));
        let after = disk_reads(cluster.master.pid());
        let [all, own] = [0, 1].map(|which| after[which] - before[which]);
        println!("{work}: {own} of {all} disk reads on the runtime thread");
        assert!(all > FILES / 2, "the rows were cached");
        assert!(own < FILES / 6);
    }
    cluster.end();
}
