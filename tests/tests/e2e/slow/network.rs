//! Tests that a mount behind a slow network stays correct and does not delay other mounts.

use dfs_tests::{
    cluster::{Cluster, Host, Shape},
    long, pattern, shell,
    wait::{self, Stopwatch},
};
use std::{fs::File, io::Write, path::Path, time::Duration};

/// Writes a pattern to a file without syncing, and returns the open file.
fn write_unsynced(path: &Path, bytes: u64) -> File {
    let mut file = File::create(path).expect("is made");
    let mut step = vec![0; 1 << 20];
    for at in (0..bytes).step_by(step.len()) {
        pattern::fill(1, at, &mut step);
        file.write_all(&step).expect("is written");
    }
    file
}

/// The bytes that a machine has sent and received.
fn traffic(host: &Host) -> u64 {
    let [program, namespace] = host.runs();
    let table = shell::ok(&format!("{program} {namespace} cat /proc/net/dev"));
    let rows = table.lines().filter_map(|row| row.split_once(':'));
    let rows = rows.filter(|(name, _)| name.trim() != "lo");
    let numbers = rows.flat_map(|(_, row)| row.split_whitespace().step_by(8));
    numbers
        .map(|number| number.parse::<u64>().expect("a count"))
        .sum()
}

mod waiting_as_root {
    use super::*;

    /// One MiB takes this link longer than any timeout of a call to a minion.
    #[test]
    fn a_transfer_on_a_narrow_link_is_sent_once() {
        let cluster = Cluster::of(Shape {
            mounts: 2,
            hosts: true,
            ..Shape::default()
        });
        let ([slow, fast], host, bytes) = (cluster.paths(), cluster.host("mount-1"), 3 << 20);
        pattern::write(&slow.join("before"), 1, 16 << 20).expect("is written");
        pattern::write(&fast.join("down"), 2, bytes).expect("is written");
        host.narrow(2);
        let before = traffic(host);
        let file = write_unsynced(&slow.join("up"), bytes);
        file.sync_all().expect("is synced");
        pattern::verify(&slow.join("down"), 2, bytes).expect("reads back");
        let moved = traffic(host) - before;
        assert!(
            moved < 2 * bytes * 13 / 10,
            "{moved} bytes for twice {bytes}"
        );
        pattern::verify(&fast.join("up"), 1, bytes).expect("reads back");
        drop(file);
        cluster.end();
    }
}

mod alone_as_root {
    use super::*;

    /// No operation fails, other mounts continue, and transfers take little longer than the bandwidth
    /// requires.
    #[test]
    fn a_mount_behind_a_slow_network_is_slow_and_nothing_else() {
        let cluster = Cluster::of(Shape {
            mounts: 2,
            hosts: true,
            ..Shape::default()
        });
        let [slow, fast] = [0, 1].map(|at| cluster.mounts[at].path().to_path_buf());
        let (megabits, bytes) = if long() {
            (8, 64 << 20)
        } else {
            (24, 24 << 20)
        };
        let needs = Duration::from_secs(bytes * 8 / 1_000_000 / u64::from(megabits));
        cluster.host("mount-1").narrow(megabits);

        // A remote read of dirty data waits for the flush.
        let watch = Stopwatch::start();
        let open = write_unsynced(&slow.join("there"), bytes);
        println!("written after {:?}", watch.elapsed());
        pattern::verify(&fast.join("there"), 1, bytes).expect("reads back");
        println!("read elsewhere after {:?} of {needs:?}", watch.elapsed());
        assert!(watch.elapsed() < needs * 3 / 2 + Duration::from_secs(5));
        drop(open);

        pattern::write(&fast.join("back"), 2, bytes).expect("is written");
        let watch = Stopwatch::start();
        std::thread::scope(|scope| {
            let read = scope.spawn(|| pattern::verify(&slow.join("back"), 2, bytes));
            let mut longest = Duration::ZERO;
            for number in 0.. {
                if read.is_finished() {
                    break;
                }
                let watch = Stopwatch::start();
                let path = fast.join(format!("other-{}", number % 10));
                pattern::write(&path, number, 100_000).expect("is written");
                pattern::verify(&path, number, 100_000).expect("is read");
                longest = longest.max(watch.elapsed());
                wait::last(Duration::from_millis(20));
            }
            read.join().expect("ends").expect("reads back");
            println!(
                "read after {:?} of {needs:?}, others {longest:?}",
                watch.elapsed()
            );
            assert!(longest < needs / 3, "the fast mount waited {longest:?}");
        });
        assert!(watch.elapsed() < needs * 3 / 2 + Duration::from_secs(5));

        cluster.host("mount-1").widen();
        shell::ok(&format!(
            "cmp {0}/there {1}/there",
            slow.display(),
            fast.display()
        ));
        cluster.end();
    }
}
