//! Tests reservations: simultaneous reboots, `dfs machine run`, and the recipe for unattended upgrades.

use super::{
    super::{kill, one_master, start, three_lines},
    HEALTHY, install, recipe,
};
use dfs_tests::{
    cluster::{Machine, Machines},
    long, shell, wait,
};
use std::{collections::BTreeSet, sync::Mutex, time::Duration};

const DAEMONS: [&str; 2] = ["master", "minion"];

/// Prefixes a command that must find only the stand-in for `reboot`.
const STAND_IN: &str = "PATH=$PWD/bin:$DFS_BIN";

fn replace_reboot(machine: &Machine) {
    install(machine, "bin/reboot", "#!/bin/sh\n: > rebooted");
}

/// All machines ask to reboot at once, beside SQLite on a client. Two of them always run, and two voters.
fn reboot_all(all: &[&Machine], client: &Machine) {
    client.ok(&all[0].ok("dfs invite client --squash-root=no"));
    client.ok("sqlite3 mnt/dfs/db 'create table t(n)'");
    let sqlite = client.start(
        "n=0; until test -e stop; do n=$((n + 1))
             test $(sqlite3 mnt/dfs/db 'insert into t values(randomblob(9000)); select count(*) from t') = $n; sleep 0.2
         done; test $n != 0; test $(sqlite3 mnt/dfs/db 'pragma integrity_check') = ok",
    );
    let (off, seen) = (Mutex::new(BTreeSet::new()), Mutex::new(Vec::new()));
    let reboot = |at: usize| {
        let asked = all[at].start(&format!("{STAND_IN} dfs machine reboot; rm rebooted"));
        asked.end(Duration::from_secs(180)).assert_success();
        off.lock().expect("no panic").insert(at);
        seen.lock()
            .expect("no panic")
            .push(off.lock().expect("no panic").clone());
        // A shutdown stops other services first, and then the machine stays off for a while.
        wait::last(Duration::from_secs(2));
        DAEMONS.iter().for_each(|daemon| kill(all[at], daemon));
        wait::last(Duration::from_secs(2));
        off.lock().expect("no panic").remove(&at);
        DAEMONS.iter().for_each(|daemon| start(all[at], daemon));
    };
    all.iter().for_each(|machine| replace_reboot(machine));
    for _ in 0..if long() { 5 } else { 1 } {
        std::thread::scope(|scope| {
            (0..all.len()).for_each(|at| _ = scope.spawn(move || reboot(at)))
        });
    }
    for off in seen.lock().expect("no panic").iter() {
        assert!(
            off.len() <= all.len() - 2 && off.range(..3).count() <= 1,
            "{off:?}"
        );
    }
    all[0].until(&format!("{HEALTHY}; dfs machine list --check"));
    client.ok("touch stop");
    sqlite.end(shell::PATIENCE).assert_success();
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn three_machines_that_reboot_at_once_take_turns() {
        let (_machines, [a, b, c, client]) = Machines::named(["a", "b", "c", "client"]);
        three_lines([&a, &b, &c]);
        reboot_all(&[&a, &b, &c], &client);
    }

    #[test]
    fn four_machines_that_reboot_at_once_take_turns() {
        let (_machines, [a, b, c, d, client]) = Machines::named(["a", "b", "c", "d", "client"]);
        three_lines([&a, &b, &c]);
        d.ok(&a.ok("dfs invite all"));
        reboot_all(&[&a, &b, &c, &d], &client);
    }

    #[test]
    fn a_command_holds_its_reservation_through_restarts_and_a_failover() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        a.until("dfs master lead a");
        let work = "dfs machine run -- sh -c ': > began; until test -e finish; do sleep 0.1; done; exit 7'";
        let first = a.start(work);
        a.until("test -e began");
        let second = b.start("dfs machine run -- touch began 2> said");
        b.until("grep waiting said");
        DAEMONS.iter().for_each(|daemon| kill(&a, daemon));
        DAEMONS.iter().for_each(|daemon| start(&a, daemon));
        c.until("dfs master list | grep '3 of 3'; test $(dfs minion list | grep -c alive) = 3");
        c.fails("dfs machine can-stop", "would be left");
        b.ok("test ! -e began");
        a.ok("touch finish");
        assert_eq!(first.end(shell::PATIENCE).status.code(), Some(7));
        second.end(shell::PATIENCE).assert_success();
        c.fails("dfs machine run -- dfs machine run -- true", "already");
        c.ok(HEALTHY);
    }

    #[test]
    fn a_short_reservation_leaves_a_longer_one_and_a_client_needs_none() {
        let (_machines, [a, b, c, client]) = Machines::named(["a", "b", "c", "client"]);
        three_lines([&a, &b, &c]);
        c.ok("dfs machine away --for 2h --wait; dfs machine can-stop --wait; dfs machine run -- true");
        c.fails(&format!("{STAND_IN} dfs machine reboot"), "run reboot");
        b.fails("dfs machine can-stop", "would be left");
        assert!(a.json("machine list")[2]["away_ms"].as_u64() > Some(3_600_000));
        client.ok(&a.ok("dfs invite client"));
        replace_reboot(&client);
        client.ok(&format!(
            "dfs machine run -- touch ran; {STAND_IN} dfs machine reboot; rm ran rebooted"
        ));
    }

    #[test]
    fn a_lone_master_needs_force_and_a_failed_reboot_ends_its_reservation() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        a.until(HEALTHY);
        b.fails(&format!("{STAND_IN} dfs machine reboot"), "run reboot");
        b.ok(HEALTHY);
        replace_reboot(&a);
        a.fails(&format!("{STAND_IN} dfs machine reboot"), "--force");
        a.ok(&format!(
            "test ! -e rebooted; {STAND_IN} dfs machine reboot --force; rm rebooted"
        ));
    }

    #[test]
    fn unattended_upgrades_run_and_reboot_under_a_reservation() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        replace_reboot(&b);
        let upgrade = "#!/bin/sh\ndfs machine list > listed; : > run/reboot-required";
        install(&b, "bin/apt.systemd.daily", upgrade);
        let unit = recipe("machines", "apt.systemd.daily").replace("/usr/bin/", "");
        let unit = unit.replace("/usr/lib/apt/", "").replace("/run/", "run/");
        for (_, command) in unit.lines().filter_map(|line| line.split_once('=')) {
            b.ok(&format!("{STAND_IN}; {command}"));
        }
        b.ok("grep '^b  *away' listed; rm rebooted");
        c.fails("dfs machine can-stop", "would be left");
    }
}
