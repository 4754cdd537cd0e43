//! Tests that a program's clean-up after a crash of its mount spares another mount's lock file.

use super::{await_requests, crash, kill, reload};
use dfs_tests::{cluster::Cluster, kernel, logs, shell, wait};
use std::{fs, io, sync::mpsc, thread, time::Duration};

fn is_eio(result: io::Result<()>) -> bool {
    result.is_err_and(|error| error.raw_os_error() == Some(libc::EIO))
}

fn two_mounts() -> Cluster {
    let mut cluster = Cluster::with_mounts(2);
    cluster.announce(&[logs::MASTER_DOWN, logs::MOUNT_DOWN, logs::SESSION_LOST].concat());
    cluster
}

/// Crashes the first mount in a rename of the directory `lock`, which the program removes after a second crash.
/// The second mount runs one script before, and one while the answer is unread. Returns whether `lock` is left.
fn is_lock_left(before: &str, meanwhile: &str) -> bool {
    let mut cluster = two_mounts();
    let [here, there] = cluster.paths();
    shell::ok(&format!(
        "cd {there:?}; {before}; cd {here:?}; ls -l . lock done"
    ));
    cluster.master.freeze();
    let (resume, resumed) = mpsc::sync_channel(1);
    let program = thread::spawn(move || {
        assert!(is_eio(fs::rename(here.join("lock"), here.join("done"))));
        resumed.recv().expect("succeeds");
        fs::remove_dir(here.join("lock"))
    });
    await_requests(&cluster, 1);
    cluster.mounts[0].daemon().freeze();
    cluster.master.thaw();
    shell::ok(&format!("cd {there:?}; {meanwhile}"));
    crash(&mut cluster);
    crash(&mut cluster);
    resume.send(()).expect("succeeds");
    let is_refused = is_eio(program.join().expect("succeeds"));
    assert_eq!(there.join("lock").exists(), is_refused);
    cluster.end();
    is_refused
}

#[test]
fn the_clean_up_of_a_rename_that_applied_in_a_crash_spares_the_next_lock() {
    assert!(is_lock_left(
        "mkdir lock done",
        "until mkdir lock 2> /dev/null; do sleep 0.05; done"
    ));
}

#[test]
fn the_clean_up_of_a_rename_that_did_not_apply_removes_its_own_lock() {
    assert!(!is_lock_left("mkdir -p lock done/occupied", "true"));
}

/// Makes `lock` in a new folder while the master is frozen. A busy mount may have no lease just then,
/// and waits instead of deferring the change. The master then thaws.
fn defers_lock(cluster: &Cluster, folder: &str) -> bool {
    let (folder, master) = (cluster.path().join(folder), cluster.master.pid());
    fs::create_dir(&folder).expect("succeeds");
    // Only a burst of creations is deferred.
    for number in 0..40 {
        fs::write(folder.join(number.to_string()), "").expect("succeeds");
    }
    fs::File::open(&folder)
        .and_then(|folder| folder.sync_all())
        .expect("succeeds");
    cluster.master.freeze();
    let (done, waiting) = mpsc::sync_channel(1);
    let watch = thread::spawn(move || {
        let thaw = |_: &_| kernel::signal(master, libc::SIGCONT).expect("succeeds");
        waiting
            .recv_timeout(Duration::from_secs(1))
            .inspect_err(thaw)
    });
    fs::create_dir(folder.join("lock")).expect("succeeds");
    let _ = done.send(());
    watch.join().expect("succeeds").is_ok()
}

#[test]
fn the_clean_up_of_a_lock_that_a_successor_has_set_aside_spares_the_real_one() {
    let mut cluster = two_mounts();
    cluster.announce(&["cannot be continued", "the session ended"]);
    let folder = (0..20)
        .map(|n| n.to_string())
        .find(|name| defers_lock(&cluster, name))
        .unwrap();
    let [here, there] = cluster.paths().map(|path| path.join(&folder));
    let supervisor = cluster.mounts[0].daemon().first_pid();
    kernel::signal(supervisor, libc::SIGSTOP).unwrap();
    kill(&mut cluster);
    cluster.master.kill();
    cluster.start_master();
    fs::create_dir(there.join("lock")).unwrap();
    kernel::signal(supervisor, libc::SIGCONT).unwrap();
    wait::until(wait::PATIENCE, "the conflict", || {
        here.with_file_name("dfs-conflicts").exists()
    });
    // The guard outlasts a further crash and a reload.
    crash(&mut cluster);
    assert!(reload(cluster.path()).status.success());
    assert!(is_eio(fs::remove_dir(here.join("lock"))));
    assert!(there.join("lock").exists());
    cluster.end();
}
