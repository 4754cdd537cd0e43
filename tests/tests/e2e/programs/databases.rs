//! Tests that PostgreSQL, MariaDB and SQLite keep each acknowledged transaction through power cuts and takeovers,
//! and in clones. The script tests/databases runs and checks them.

use crate::masters::{
    leader, start, three_lines, until_whole,
    volumes::{DB, call, enable},
};
use dfs_tests::{
    cluster::{Machine, Machines},
    kernel, long, shell,
    space::SmallDisk,
    wait,
};
use std::{fs, time::Duration};

const DATABASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/databases");
/// The timeout for the recovery and the check of all databases.
const RECOVERY: Duration = Duration::from_secs(240);

/// Checks the databases in `data`, and returns when each has acknowledged enough new transactions.
fn load(machine: &Machine, data: &str, round: usize) -> shell::Running {
    let mut running = machine.start(&format!("exec {DATABASES} load {data} ../notes {round}"));
    let is_busy = |kind: &&str| {
        let notes = fs::read_to_string(machine.root().join(format!("../notes/{kind}.{round}")));
        notes.is_ok_and(|notes| notes.lines().count() > 10 + round % 17)
    };
    let kinds = ["postgres", "maria", "wal", "delete"];
    wait::poll(RECOVERY, || {
        (kinds.iter().all(is_busy) || !running.runs()).then_some(())
    });
    assert!(
        kinds.iter().all(is_busy),
        "round {round}: {}",
        running.end(Duration::ZERO).output
    );
    running
}

/// Binds the volume as a container does. Its machine stays fenced until that ends.
fn load_volume(machine: &Machine, round: usize) -> shell::Running {
    machine.until(&call("Mount", ""));
    machine.ok(&format!("mkdir -p in; mount --bind {DB} in"));
    load(machine, "in", round)
}

/// Counts the transactions of all rounds.
fn report(machine: &Machine, round: usize) {
    let count = machine.ok("cat ../notes/* | wc -l");
    println!("round {round}: {} transactions so far", count.trim());
}

mod as_root {
    use super::*;

    #[test]
    #[ignore = "a long form: scripts/test --long"]
    fn databases_keep_their_transactions_in_power_cuts() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        let all = [&a, &b, &c];
        all.iter().for_each(|one| _ = one.ok("mkdir var"));
        let disks = all.map(|one| SmallDisk::new(&one.root().join("var/lib"), 6000));
        three_lines(all);
        c.ok(&format!(
            "mkdir ../notes mnt/dfs/db; {DATABASES} create mnt/dfs/db"
        ));
        for round in 0..if long() { 200 } else { 3 } {
            let leader = leader(&a);
            let running = load(&c, "mnt/dfs/db", round);
            let is_cut = |one: &Machine| match round % 3 {
                0 => true,
                1 => one.root() == c.root(),
                _ => one.root() == c.root() || one.root().ends_with(&leader),
            };
            let cut = Vec::from_iter(all.iter().zip(&disks).filter(|(one, _)| is_cut(one)));
            let processes = Vec::from_iter(cut.iter().flat_map(|(one, _)| one.processes()));
            // No process may see the end of another.
            for signal in [libc::SIGSTOP, libc::SIGKILL] {
                processes
                    .iter()
                    .for_each(|pid| _ = kernel::signal(*pid, signal));
            }
            cut.iter().for_each(|(_, disk)| disk.cut_power());
            drop(running);
            for daemon in ["master", "minion", "mount"] {
                cut.iter().for_each(|(one, _)| start(one, daemon));
            }
            until_whole(&a);
            c.until("test -d mnt/dfs/db");
            report(&a, round);
        }
        c.ok(&format!(
            "{DATABASES} check mnt/dfs/db ../notes; test ! -e mnt/dfs/dfs-conflicts"
        ));
    }

    #[test]
    #[ignore = "a long form: scripts/test --long"]
    fn databases_keep_their_transactions_in_takeovers_and_clones() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        [&b, &c].into_iter().for_each(enable);
        let (create, mount) = (call("Create", ""), call("Mount", ""));
        b.ok(&format!(
            "{create}; {mount}; chmod o+x mnt/dfs/volumes; mkdir ../notes; {DATABASES} create {DB}"
        ));
        let (mut owner, mut next, mut running) = (&b, &c, load_volume(&b, 0));
        for round in 1..=if long() { 50 } else { 3 } {
            a.ok(&format!(
                "rm -rf early mnt/dfs/clone; cp -r ../notes early; dfs clone {DB} mnt/dfs/clone"
            ));
            // The former owner's databases run on, so a transaction that they acknowledge too late is missed.
            let others = [&a, next].map(Machine::host);
            match round % 3 {
                0 => _ = next.ok("dfs volumes take db"),
                _ => others.iter().for_each(|other| owner.host().lose(other)),
            }
            let former = std::mem::replace(&mut running, load_volume(next, round));
            if round % 3 != 0 {
                others.iter().for_each(|other| owner.host().find(other));
            }
            former.kill();
            owner.until("umount in");
            a.ok(&format!("{DATABASES} check mnt/dfs/clone early"));
            until_whole(&a);
            (owner, next) = (next, owner);
            report(&a, round);
        }
        running.kill();
        owner.until("umount in");
        owner.ok(&format!(
            "{DATABASES} check {DB} ../notes; test ! -e mnt/dfs/dfs-conflicts"
        ));
    }
}
