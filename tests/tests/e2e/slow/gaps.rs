//! Tests the open files and working directories of a mount that was away.

use super::distance::distant_mount;
use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, shell,
    wait::{self, PATIENCE},
};
use std::{
    fs::{self, File},
    io::{Seek, SeekFrom, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, MetadataExt},
    },
    thread,
    time::Duration,
};

fn start(mounts: usize) -> Cluster {
    let mut cluster = Cluster::of(Shape {
        mounts,
        minions: 1,
        copies: 1,
        ..Shape::default().with_short_terms()
    });
    cluster.announce(
        &[
            logs::MOUNT_DOWN,
            logs::MINION_DOWN,
            logs::MASTER_DOWN,
            logs::SESSION_LOST,
        ]
        .concat(),
    );
    cluster
}

fn read(file: &File) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![0; 20_000];
    let count = file.read_at(&mut bytes, 0)?;
    Ok(bytes[..count].to_vec())
}

#[test]
fn calls_that_wait_through_a_gap_find_the_new_end_of_their_file() {
    let cluster = start(1);
    let (_proxy, mut far) = distant_mount(&cluster, Duration::from_millis(60));
    let cases = [(5000, false), (9000, false), (5000, true), (9000, true)];
    let files = cases.map(|case| {
        let name = format!("{case:?}");
        fs::write(cluster.path().join(&name), [1; 8000]).expect("is written");
        let file = File::open(far.path().join(&name)).expect("opens");
        assert_eq!(read(&file).expect("is read").len(), 8000);
        (case, name, file)
    });
    far.daemon().freeze();
    for ((size, _), name, _) in &files {
        fs::write(cluster.path().join(name), vec![2; *size]).expect("is written");
    }
    thread::scope(|scope| {
        for ((size, locks), _, mut file) in files {
            scope.spawn(move || {
                if locks {
                    file.lock().expect("is locked");
                    assert_eq!(file.seek(SeekFrom::End(0)).expect("seeks"), size as u64);
                }
                let bytes = read(&file).expect("is read");
                assert!(bytes == vec![2; size], "{} of {size} bytes", bytes.len());
            });
        }
        wait::poll(PATIENCE, || {
            far.waiting().is_none_or(|count| count >= 4).then_some(())
        });
        far.daemon().thaw();
    });
    assert_eq!(far.leave(), Some(0));
    cluster.end();
}

/// Runs a script on each data folder `$d`, while only the second mount exists.
fn while_stopped(cluster: &mut Cluster, script: &str) {
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    cluster.minions[0].terminate(PATIENCE);
    cluster.master.terminate(PATIENCE);
    shell::ok(&format!(
        "for d in {:?} {:?}; do {script}; done",
        cluster.master_data(),
        cluster.minion_data(0)
    ));
    cluster.start_master();
    cluster.start_minion(0);
    cluster.wait_alive();
    cluster.mounts[0].start();
}

#[test]
fn handles_reach_no_other_file_after_a_restore_from_images() {
    let mut cluster = start(2);
    let [near, away] = [0, 1].map(|mount: usize| cluster.mounts[mount].path().to_owned());
    let create = |name: &str| {
        shell::ok(&format!(
            "cd {near:?}; mkdir {name}; echo {name} | tee {name}/file > old; sync ."
        ));
        [name, &format!("{name}/file")]
            .map(|path| near.join(path).metadata().expect("exists").ino())
    };
    // The mount moves its open files to the next session in turn, so these delay the move of `old`.
    shell::ok(&format!("cd {near:?}; touch $(seq 300) old"));
    let others = (1..=300).map(|n| File::open(away.join(n.to_string())).expect("opens"));
    let others = Vec::from_iter(others);
    while_stopped(&mut cluster, "cp -a $d $d.image");
    let ids = create("lost");
    let directory = File::open(away.join("lost")).expect("opens");
    let mut file = File::options()
        .read(true)
        .append(true)
        .open(away.join("lost/file"))
        .expect("opens");
    let old = File::open(away.join("old")).expect("opens");
    assert_eq!(read(&old).expect("is read"), b"lost\n");
    // Two more renewals follow the mount's question for the epoch.
    let polls = || {
        cluster
            .status()
            .sessions
            .iter()
            .filter_map(|one| one.calls.get("events").copied())
            .next()
    };
    let before = polls();
    wait::until(PATIENCE, "renewals", || {
        polls() > before.map(|count| count + 2)
    });

    cluster.mounts[1].daemon().freeze();
    while_stopped(&mut cluster, "rm -r $d; mv $d.image $d");
    assert_eq!(create("kept"), ids, "the ids are repeated");
    // The log passes the position that the absent mount has seen.
    shell::ok(&format!(
        "cd {near:?}; for n in $(seq 100); do touch kept; sync .; done"
    ));
    cluster.mounts[1].daemon().thaw();

    assert_eq!(read(&old).expect("is read"), b"kept\n");
    for _ in 0..2 {
        assert!(fs::remove_file(format!("/proc/self/fd/{}/file", directory.as_raw_fd())).is_err());
        assert!(read(&file).is_err() && file.write(b"more").is_err());
        assert_eq!(
            fs::read(away.join("kept/file")).expect("is read"),
            b"kept\n"
        );
    }
    drop((directory, file, old, others));
    cluster.end();
}
