//! Runs the commands that alarms about masters and minions print, and sees each alarm end.

use super::{
    super::{kill, one_master, past, start, three_lines, until_whole},
    HEALTHY, READ, WRITE, await_kind, obey, printed, source, until_ended,
};
use dfs_host::report::kind;
use dfs_tests::{cluster::Machines, process::binary, shell};
use std::collections::BTreeSet;

#[test]
fn each_alarm_with_a_command_has_a_test() {
    let tests = ["remedies", "disks", "mounts"].map(|name| format!("masters/upkeep/{name}"));
    let tests = tests.iter().map(String::as_str).chain([
        "history/space",
        "masters/disks",
        "mounts/outages/conflicts",
        "masters/snapshots/named",
        "masters/snapshots/offsite",
        "masters/volumes/past",
        "recovery/backup",
    ]);
    let tests = String::from_iter(tests.map(|name| source(&format!("tests/tests/e2e/{name}.rs"))));
    let table = source("dfs-host/src/report/problem.rs");
    let table = table
        .split("\nproblems! {")
        .nth(1)
        .unwrap()
        .split("\n}")
        .next()
        .unwrap();
    let commands = ["`dfs ", "sudo dfs ", "clear(&host)"];
    let with_command = table
        .split(";\n")
        .filter(|row| commands.iter().any(|one| row.contains(one)));
    let mut kinds = Vec::from_iter(with_command.filter_map(|row| row.split_whitespace().nth(1)));
    assert!(kinds.len() > 20, "{kinds:?}");
    // These two have no status with a leader; `keep_as_printed` runs their command.
    kinds.retain(|name| !["LOGS_LOST", "ROLLED_BACK"].contains(name));
    // These name a `dfs` command as one of several ways. Other tests run it, and the next one parses it.
    let shared = [
        "VOTERS_SHARE_HOST",
        "SNAPSHOTS_PAUSED",
        "STANDBY_NEWER",
        "CHANGES_SAVED",
    ];
    kinds.retain(|name| !shared.contains(name));
    kinds.retain(|name| !tests.contains(&format!("kind::{name}")));
    assert_eq!(kinds, Vec::<&str>::new());
}

#[test]
fn each_dfs_command_of_a_remedy_exists_with_its_options() {
    let files = [
        "dfs-host/src/report/problem.rs",
        "dfs-host/src/report/text.rs",
        "dfs-console/src/verdict.rs",
    ];
    let text = String::from_iter(files.map(source));
    let quoted = text.split('`').skip(1).step_by(2);
    let commands = quoted.filter_map(|one| one.trim_start_matches("sudo ").strip_prefix("dfs "));
    let commands = BTreeSet::from_iter(commands.filter(|one| !one.starts_with('{')));
    assert!(commands.len() > 20, "{commands:?}");
    for command in commands {
        // A placeholder such as {minion} passes as a name.
        let (dfs, words) = (binary("dfs"), command.trim_end_matches(" -- {}"));
        let words = words.replace("{mebibytes}", "1");
        shell::ok(&format!("'{}' {words} --help", dfs.display()));
    }
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_lone_masters_authority_backup_and_identities() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        one_master(&[&a, &b]);
        obey(&a, kind::AUTHORITY_UNEXPORTED, "export");
        a.ok("dfs backup backups --every 1s --no-timer");
        obey(&a, kind::BACKUP_LATE, "--unschedule");
        kill(&a, "master");
        a.ok("rm -r var/lib/dfs/master
              dfs restore backups/* --data $PWD/var/lib/dfs/master --authority dfs-authority --discard-newer");
        start(&a, "master");
        a.ok(&printed(&a, kind::IDENTITIES_UNCONFIRMED, "list"));
        obey(&a, kind::IDENTITIES_UNCONFIRMED, "confirm");
        kill(&a, "master");
        a.ok("rm -r var/lib/dfs/authority");
        start(&a, "master");
        obey(&a, kind::AUTHORITY_MISSING, "init");
    }

    #[test]
    fn a_group_restored_at_a_new_address_asks_for_that_address_before_any_removal() {
        let (_machines, [a, b, c, d]) = Machines::named(["a", "b", "c", "d"]);
        three_lines([&a, &b, &c]);
        a.ok(WRITE);
        a.ok("dfs umount mnt/dfs; dfs authority export ../d/authority; dfs backup ../d/saved");
        [&a, &b, &c].iter().for_each(|one| kill(one, "master"));
        d.ok(
            "mkdir -p {etc,run,var/lib,var/log}/dfs; echo 'listen = []' > etc/dfs/master.toml
              dfs restore saved --data $PWD/var/lib/dfs/master --authority authority",
        );
        start(&d, "master");
        obey(&d, kind::IDENTITIES_UNCONFIRMED, "confirm");
        let remedy = |kind| await_kind(&d, kind, true).unwrap()["remedy"].to_string();
        for remedy in [kind::MINION_DEAD, kind::BLOCKS_UNREADABLE].map(remedy) {
            assert!(remedy.contains("not heard from a, b, c."), "{remedy}");
            assert!(!remedy.contains("sudo dfs "), "{remedy}");
        }
        d.fails("dfs minion remove 1", "--lose-blocks");
        for one in [&a, &b, &c] {
            kill(one, "minion");
            one.ok(&format!(
                r#"sed -i '/^master *=/d' etc/dfs/minion.toml; echo 'master = ["{}:7400"]' >> etc/dfs/minion.toml"#,
                d.host().address()
            ));
            start(one, "minion");
        }
        until_ended(&d, kind::MINION_DEAD);
        until_ended(&d, kind::BLOCKS_UNREADABLE);
    }

    #[test]
    fn a_lone_master_without_its_second_machine() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b]);
        a.ok("mkdir mnt/dfs/safe; dfs policy set mnt/dfs/safe --copies 2 --copies-min 2");
        kill(&b, "minion");
        a.ok(&format!(
            "{} | grep safe",
            printed(&a, kind::POLICY_UNMET, "policy")
        ));
        a.ok("dfs policy remove mnt/dfs/safe");
        until_ended(&a, kind::POLICY_UNMET);
        kill(&a, "master");
        start(&a, "master");
        printed(&a, kind::MINION_DEAD, "minion remove 2");
        a.ok("dfs status > said || true; grep 'is dead' said; ! grep recovered said");
        obey(&a, kind::MASTER_UNCONFIRMED, "minion remove 2");
        until_ended(&a, kind::MINION_DEAD);
        start(&b, "minion");
        a.until("dfs status | grep 'Add a third machine'");
        c.ok(&a.ok(&printed(&a, kind::FEW_COPIES, "invite")));
        until_ended(&a, kind::FEW_COPIES);
    }

    #[test]
    fn a_lost_machine_is_retired_and_replaced() {
        let (_machines, [a, b, c, d]) = Machines::named(["a", "b", "c", "d"]);
        three_lines([&a, &b, &c]);
        a.ok(WRITE);
        d.fails(
            &format!("hostname c; {}", a.ok("dfs invite")),
            c.host().address(),
        );
        ["mount", "minion", "master"]
            .iter()
            .for_each(|daemon| kill(&c, daemon));
        d.ok(&a.ok(&printed(&a, kind::MASTERS_SILENT, "invite")));
        obey(&a, kind::MINION_DEAD, "machine retire c");
        until_ended(&a, kind::MASTERS_SILENT);
        until_whole(&a);
        d.until(&format!("{HEALTHY}; {READ}"));
    }

    #[test]
    fn a_silent_master_is_replaced_without_another_command() {
        let (_machines, [a, b, c, d]) = Machines::named(["a", "b", "c", "d"]);
        three_lines([&a, &b, &c]);
        kill(&c, "master");
        d.ok(&a.ok(&printed(&a, kind::MASTERS_SILENT, "invite")));
        until_ended(&a, kind::MASTERS_SILENT);
    }

    #[test]
    fn a_silent_learner_and_two_voters() {
        let (_machines, [a, b, c, d, e]) = Machines::named(["a", "b", "c", "d", "e"]);
        three_lines([&a, &b, &c]);
        d.ok(&a.ok("dfs invite master"));
        a.until("dfs master list | grep learner");
        kill(&d, "master");
        obey(&a, kind::LEARNER_SILENT, "master remove d");
        a.ok("dfs master remove c");
        e.ok(&a.ok(&printed(&a, kind::TWO_VOTERS, "invite")));
        until_ended(&a, kind::TWO_VOTERS);
    }

    #[test]
    fn a_master_that_was_kept_alone_gets_new_ones() {
        let (_machines, [a, b, c, d, e]) = Machines::named(["a", "b", "c", "d", "e"]);
        three_lines([&a, &b, &c]);
        past::lose_logs([&a, &b, &c]);
        past::keep_as_printed(&a);
        // A second master alone gets no vote.
        kill(&c, "master");
        let invite = printed(&a, kind::MASTER_KEPT, "invite");
        [&d, &e].iter().for_each(|one| _ = one.ok(&a.ok(&invite)));
        until_ended(&a, kind::MASTER_KEPT);
    }

    #[test]
    fn a_drain_names_its_silent_target_and_is_cancelled() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        a.ok(&format!(
            "dfs policy set mnt/dfs --copies 2; {WRITE}; dfs minion drain b"
        ));
        a.ok("dfs policy set mnt/dfs --copies 3");
        obey(&a, kind::FEW_COPIES, "undrain");
        b.ok("seq 99999 > mnt/dfs/more; sync mnt/dfs/more");
        kill(&c, "minion");
        let drain = a.start("dfs minion drain b --wait 2> said");
        a.until("grep 'minion 3 on c is silent' said");
        obey(&a, kind::DRAIN_WAITS, "undrain");
        drop(drain);
    }

    #[test]
    fn dfs_up_restarts_a_minion() {
        let (_machines, [a]) = Machines::named(["a"]);
        let at_home = |command: &str| a.ok(&format!("export HOME=$PWD/mnt; {command}"));
        at_home("mkdir mnt; dfs up; kill -9 $(cat state/dfs/*/run/minion-1.pid)");
        at_home(&printed(&a, kind::MINION_UNREACHABLE, "dfs up"));
        a.until(HEALTHY);
    }
}
