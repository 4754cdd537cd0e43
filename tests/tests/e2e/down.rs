//! Tests that calls wait while daemons are down, that their programs can be killed, and that `df` and
//! `umount` do not wait.

use dfs_proto::timing::Timing;
use dfs_tests::{
    cluster::{Cluster, Shape},
    kernel, logs, pattern, process, shell, wait,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File},
    os::unix::{fs::FileExt, process::ExitStatusExt},
    process::{Child, Command, Stdio},
    time::Duration,
};

/// Starts a script in the mount, and returns once the mount reports its request `verb` as waiting.
fn waiting_in(cluster: &Cluster, verb: &str, script: &str) -> Child {
    // A test that runs in the background inherits an ignored SIGINT.
    let mut command = Command::new("env");
    let script = script.replace('@', &cluster.path().display().to_string());
    command
        .args(["--default-signal", "sh", "-c", &script])
        .stdout(Stdio::piped());
    let child = command.spawn().expect("starts");
    let mounts = format!("{} mounts --json", process::binary("dfs").display());
    wait::until(wait::PATIENCE, "the request to wait", || {
        shell::run(&mounts).output.contains(&format!("\"{verb}\""))
    });
    child
}

/// Sends a signal, and returns the one by which the program has ended.
fn end(mut child: Child, signal: Signal) -> Option<i32> {
    kill(Pid::from_raw(child.id().cast_signed()), signal).expect("runs");
    let ended = wait::poll(Duration::from_secs(8), || {
        child.try_wait().expect("a child")
    });
    ended.expect("the program has ended").signal()
}

/// Kills the master, and waits until the mount's caches have expired.
fn lose_master(cluster: &mut Cluster) {
    cluster.announce(&[logs::MASTER_DOWN, logs::MINION_DOWN].concat());
    cluster.master.kill();
    wait::last(Timing::DEFAULT.lease_expiry());
}

mod waiting {
    use super::*;

    #[test]
    fn a_call_waits_for_the_master_and_only_a_fatal_signal_ends_it() {
        let mut cluster = Cluster::start();
        fs::write(cluster.path().join("file"), "kept").unwrap();
        let locked = File::open(cluster.path().join("file")).unwrap();
        locked.sync_all().unwrap();
        lose_master(&mut cluster);
        for signal in [Signal::SIGINT, Signal::SIGKILL, Signal::SIGUSR1] {
            let reader = waiting_in(&cluster, "lookup", "exec cat @/file");
            assert_eq!(end(reader, signal), Some(signal as i32));
        }
        // A handled signal must not fail the call: the glob would be empty.
        let lister = waiting_in(&cluster, "readdirplus", "trap : INT; echo @/*");
        kill(Pid::from_raw(lister.id().cast_signed()), Signal::SIGINT).unwrap();
        wait::last(Duration::from_secs(1));
        cluster.start_master();
        let listed = lister.wait_with_output().unwrap().stdout;
        assert!(listed.ends_with(b"/file\n"), "{listed:?}");
        drop(locked);
        cluster.end();
    }

    #[test]
    fn the_change_of_a_killed_program_overtakes_no_later_one() {
        let shape = Shape {
            mount: vec!["-odirsync".into()],
            ..Shape::default()
        };
        let mut cluster = Cluster::of(shape);
        cluster.announce(logs::MASTER_DOWN);
        cluster.add_mount();
        for round in 0..3 {
            let path = cluster.path().join("file");
            fs::write(&path, "old").unwrap();
            fs::metadata(&path).unwrap();
            cluster.master.freeze();
            let remover = waiting_in(&cluster, "unlink", "exec unlink @/file");
            end(remover, Signal::SIGKILL);
            let script = format!("echo {round} > {}", path.display());
            let writer = shell::start(&script);
            wait::last(Duration::from_millis(300));
            cluster.master.thaw();
            writer.end(wait::PATIENCE).assert_success();
            for at in cluster.paths::<2>() {
                assert_eq!(
                    fs::read_to_string(at.join("file")).unwrap(),
                    format!("{round}\n")
                );
            }
        }
        cluster.end();
    }

    #[test]
    fn a_name_that_a_killed_rename_may_have_taken_is_not_resolved() {
        let mut cluster = Cluster::of(Shape {
            mount: vec!["-odirsync".into()],
            ..Shape::default()
        });
        cluster.announce(logs::MASTER_DOWN);
        let at = cluster.path().display().to_string();
        shell::ok(&format!(
            "cd {at}; mkdir old; echo kept > old/file; ls -lR . new || true"
        ));
        cluster.master.freeze();
        let mover = waiting_in(&cluster, "rename", "exec mv -T @/old @/new");
        end(mover, Signal::SIGKILL);
        let remover = shell::start(&format!("rm -rf {at}/old"));
        wait::last(Duration::from_millis(300));
        cluster.master.thaw();
        remover.end(wait::PATIENCE).assert_success();
        assert_eq!(
            fs::read(cluster.path().join("new/file")).unwrap(),
            b"kept\n"
        );
        cluster.end();
    }

    #[test]
    fn the_bytes_of_a_refused_write_are_not_read_back() {
        let mut cluster = Cluster::of(Shape {
            mounts: 2,
            ..Shape::default().with_short_terms()
        });
        cluster.announce(&[logs::MOUNT_DOWN, logs::SESSION_LOST, logs::CALLS_FAIL].concat());
        let [here, there] = cluster.paths().map(|at| at.join("file"));
        let lost = File::create(&here).unwrap();
        lost.sync_all().and_then(|()| lost.lock()).unwrap();
        cluster.mounts[0].daemon().freeze();
        let taker = File::create(&there).unwrap();
        taker
            .lock()
            .and_then(|()| taker.write_all_at(b"newer", 0))
            .unwrap();
        drop(taker);
        cluster.mounts[0].daemon().thaw();
        let is_newer = || fs::read(&here).is_ok_and(|bytes| bytes == b"newer");
        wait::until(wait::PATIENCE, "the newer content", is_newer);
        let fresh = File::open(&here).unwrap();
        assert!(is_newer());
        assert!(lost.write_all_at(b"BAD", 0).is_err());
        assert!(is_newer());
        drop((lost, fresh));
        cluster.end();
    }

    #[test]
    fn a_killed_program_gains_no_lock() {
        let mut cluster = Cluster::with_mounts(2);
        cluster.announce(logs::MASTER_DOWN);
        let [here, there] = cluster.paths().map(|at| at.join("file"));
        fs::write(&here, "").unwrap();
        for option in ["-n", "-x"] {
            let _open = File::open(&here).unwrap();
            cluster.master.freeze();
            let locker = waiting_in(
                &cluster,
                "lock",
                &format!("exec flock {option} 3 3< @/file"),
            );
            end(locker, Signal::SIGKILL);
            cluster.master.thaw();
            shell::ok(&format!(
                "sync {}; flock -w 30 {} true",
                here.display(),
                there.display()
            ));
        }
        cluster.end();
    }

    #[test]
    fn a_read_outwaits_minions_that_the_master_counts_as_dead() {
        let shape = Shape {
            master: vec!["--suspect-after=2".into(), "--dead-after=4".into()],
            ..Shape::default()
        };
        let mut cluster = Cluster::of(shape);
        cluster.announce(&[logs::MINION_DOWN, logs::REPLICAS_MOVE].concat());
        pattern::write(&cluster.path().join("file"), 1, 300_000).unwrap();
        shell::ok(&format!("sync {}/file", cluster.path().display()));
        cluster.minions.iter_mut().for_each(|minion| minion.kill());
        cluster.mounts[0].remount();
        let mut reader = waiting_in(&cluster, "read", "exec cat @/file");
        wait::until(wait::PATIENCE, "all minions to count as dead", || {
            let minions = cluster.status().minions;
            minions
                .iter()
                .all(|minion| minion.liveness == dfs_proto::minion::Liveness::Dead)
        });
        wait::last(Duration::from_secs(3));
        assert!(reader.try_wait().unwrap().is_none(), "the read has failed");
        (0..3).for_each(|minion| cluster.start_minion(minion));
        let read = reader.wait_with_output().unwrap();
        assert!(read.status.success() && read.stdout == pattern::bytes(1, 300_000));
        cluster.end();
    }
}

#[test]
fn the_root_keeps_its_acl_while_the_master_is_down() {
    let mut cluster = Cluster::start();
    cluster.announce(&[logs::MASTER_DOWN, logs::CALLS_FAIL].concat());
    let first = cluster.path().display();
    shell::ok(&format!("setfacl -m u:1001:--- {first}"));
    // The new mount's kernel has not requested the ACL.
    cluster.add_mount();
    cluster.master.kill();
    let at = cluster.mounts[1].path().display();
    let script = format!("df {at} && ls -l $(dirname {at}) && getfacl -n {at}");
    let ended = shell::start(&script).end(Duration::from_secs(20));
    ended.assert_says("user:1001:---");
    cluster.start_master();
}

mod alone {
    use super::*;

    #[test]
    fn with_every_daemon_down_and_op_timeout_nothing_hangs() {
        let mut cluster = Cluster::of(Shape {
            mount: vec!["--op-timeout=4s".into(), "--cache-bytes=4MiB".into()],
            ..Shape::default()
        });
        cluster.announce(&[logs::MASTER_DOWN, logs::MINION_DOWN, logs::CALLS_FAIL].concat());
        let at = cluster.path().to_path_buf();
        let place = at.display();
        shell::ok(&format!(
            "head -c 20000000 /dev/urandom > {place}/file; mkdir {place}/folder; sync {place}/file"
        ));
        let file = File::open(at.join("file")).expect("opens");
        kernel::evict(&file).expect("is evicted");
        drop(file);
        for minion in &mut cluster.minions {
            minion.kill();
        }
        cluster.master.kill();
        let second = Duration::from_secs(1);
        for command in [
            format!("df {place}"),
            format!("ls -l $(dirname {place})"),
            format!("stat -f {place}"),
        ] {
            let ended = shell::start(&command).end(Duration::from_secs(20));
            assert!(
                ended.took < second,
                "{command} took {:?}: {}",
                ended.took,
                ended.output
            );
        }
        let reading = shell::start(&format!("cat {place}/file > /dev/null"));
        let dfs = process::binary("dfs");
        wait::until(Duration::from_secs(3), "dfs why to report the wait", || {
            let why = format!("{} why --timeout 200ms {place}/file", dfs.display());
            let said = shell::start(&why).end(Duration::from_secs(10)).output;
            said.contains("has waited for") && said.contains("the mount waits for")
        });
        let ended = reading.end(Duration::from_secs(30));
        assert!(!ended.status.success(), "no replica is reachable");
        ended.assert_says("Input/output error");
        assert!(
            ended.took < Duration::from_secs(8),
            "the deadline is 4 s, it took {:?}",
            ended.took
        );
        let ended = shell::start(&format!("umount {place}")).end(Duration::from_secs(30));
        assert!(
            ended.status.success() && ended.took < second,
            "{:?}: {}",
            ended.took,
            ended.output
        );
        wait::until(
            Duration::from_secs(10),
            "the mount's process to end",
            || !cluster.mounts[0].daemon().runs(),
        );
        assert_eq!(
            process::stuck(&at.display().to_string()),
            Vec::<String>::new()
        );
    }
}
