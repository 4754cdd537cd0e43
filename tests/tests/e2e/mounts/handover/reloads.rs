//! Tests `dfs reload`: under load, and each kind of refusal.

use super::{all_state_survives, crash, reload, report};
use dfs_tests::{cluster::Cluster, kernel, logs, long, process::binary, shell, wait};
use std::{
    fs::{self, File},
    io::Write,
    thread,
};

#[test]
fn files_locks_waiters_mappings_and_listings_survive_reloads() {
    let mut cluster = Cluster::with_mounts(2);
    all_state_survives(&mut cluster, |cluster| {
        (0..2).for_each(|_| reload(cluster.path()).assert_says("open files, 1 lock"));
    });
    assert_eq!(report(&cluster)["lineage"]["handovers"], 2);
    cluster.end();
}

#[test]
fn programs_notice_no_reload() {
    let (fsx, cluster) = (crate::posix::tool("fsx", "0.3.2"), Cluster::with_mounts(2));
    let ([here, there], stop) = (cluster.paths(), cluster.folder().join("stop"));
    shell::ok(&format!(
        "cd {here:?}; git init -q repo; sqlite3 db 'create table t(n)'; echo 0 > count"
    ));
    let count = "flock count sh -c 'echo $(($(cat count) + 1)) 1<> count; echo >> turns'";
    let programs = [
        (&here, "mkdir t; tar c -C /usr/include asm-generic | tar x -C t; diff -r {t,/usr/include}/asm-generic; rm -r t"),
        (&here, "cd repo; seq $n 9999 > f; git add f; git -c user.name=a -c user.email=a@b commit -qm $n; git show -s"),
        (&here, "test $(sqlite3 db 'insert into t values(1); select count(*) from t') = $n"),
        (&here, "echo $n >&3; seq $n | cmp - log"),
        (&here, &format!("{fsx:?} -N 200 -S $n fsx")),
        (&here, count),
        (&there, count),
    ].map(|(at, round)| shell::start(&format!("cd {at:?}; exec 3>> log; n=0; until test -e {stop:?}; do n=$((n + 1)); ({round}); done; test $n != 0")));
    for round in 1..=if long() { 200 } else { 8 } {
        let reloaded = reload(&here);
        reloaded.assert_success();
        print!("round {round}: {}", reloaded.output);
    }
    fs::write(stop, "").unwrap();
    programs
        .into_iter()
        .for_each(|program| program.end(shell::PATIENCE).assert_success());
    shell::ok(&format!(
        "cd {there:?}; test $(cat count) = $(wc -l < turns); git -C repo fsck"
    ));
    cluster.end();
}

#[test]
fn a_refused_reload_names_its_reason_and_the_mount_goes_on() {
    let mut cluster = Cluster::with_mounts(0);
    cluster.announce(
        &[
            logs::MASTER_DOWN,
            logs::MINION_DOWN,
            &["no reload", "dfs_host::logs", "mount.toml"],
        ]
        .concat(),
    );
    let settings = cluster.folder().join("mount.toml");
    let write =
        |more: &str| fs::write(&settings, format!("stop-timeout = \"3s\"\n{more}")).unwrap();
    write("");
    cluster.add_mount_with(&["--config", settings.to_str().unwrap()]);
    let mut file = File::create(cluster.path().join("file")).unwrap();
    write("options = [\"ro\"]");
    reload(cluster.path()).assert_says("need a new mount");
    write("threds = 3");
    reload(cluster.path()).assert_says("threds");
    // A crash must not apply the broken file.
    crash(&mut cluster);
    write("wait = \"1s\"");
    cluster.master.freeze();
    reload(cluster.path()).assert_says("no master admitted this mount");
    cluster.master.thaw();
    write("");
    cluster.minions.iter().for_each(|minion| minion.freeze());
    file.write_all(&[7; 100_000]).unwrap();
    let refused = reload(cluster.path());
    refused.assert_failure();
    refused.assert_says("the cluster has not stored");
    cluster.minions.iter().for_each(|minion| minion.thaw());
    file.sync_all().unwrap();
    assert_eq!(fs::read(cluster.path().join("file")).unwrap(), [7; 100_000]);
    drop(file);
    cluster.end();
}

#[test]
fn a_crash_ends_the_wait_for_a_new_program() {
    let mut cluster = Cluster::start();
    cluster.announce(&[logs::MASTER_DOWN, &["no reload"]].concat());
    let (point, supervisor) = (
        cluster.path().to_owned(),
        cluster.mounts[0].daemon().first_pid(),
    );
    let serving = cluster.mounts[0].daemon().pid();
    cluster.master.freeze();
    let reloading = thread::spawn(move || reload(&point));
    wait::until(wait::PATIENCE, "the new program", || {
        shell::ok(&format!("pgrep -cP {supervisor}")).trim() == "2"
    });
    cluster.announce(&["has crashed", "connection closed"]);
    kernel::signal(serving, libc::SIGKILL).unwrap();
    reloading.join().unwrap().assert_says("has crashed");
    cluster.master.thaw();
    super::await_successor(&cluster, serving);
    cluster.end();
}

mod as_root {
    use crate::daemons::up::{NOBODY, on_a_machine};

    #[test]
    fn an_ordinary_user_upgrades_both_processes_but_not_to_a_broken_program() {
        let script = r#"mkdir bin; cp /run/bin/dfs bin; bin/dfs up --minions 1; exec 3> dfs/file; echo one >&3
            install /bin/false bin/dfs; refuses 'is damaged' reload
            install /run/bin/dfs bin/dfs; dfs reload | grep '1 open file'; echo two >&3; exec 3>&-
            for name in dfs-fuse{,-serve}; do test /proc/$(pgrep -nx $name)/exe -ef bin/dfs; done
            test "$(xargs < dfs/file)" = 'one two'; dfs down; all_stopped"#;
        on_a_machine(&super::binary("dfs"), NOBODY, script);
    }
}
