//! An administrator loses, replaces and revokes the masters of three machines.

use super::{kill, leader, masters, start, three_lines, under_load, until_whole};
use crate::daemons::page::script;
use dfs_tests::cluster::{Machine, Machines};
use serde_json::Value;

fn lose(machine: &Machine) {
    ["master", "minion", "mount"]
        .into_iter()
        .for_each(|daemon| kill(machine, daemon));
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn one_line_replaces_the_first_machine_and_restarted_daemons_find_the_leader() {
        let (_machines, [alpha, beta, gamma, delta]) =
            Machines::named(["alpha", "beta", "gamma", "delta"]);
        three_lines([&alpha, &beta, &gamma]);
        alpha.ok("seq 100000 > mnt/dfs/numbers; sync mnt/dfs/numbers");
        beta.fails("dfs authority export saved", "on alpha");
        under_load([&beta], 0, || {
            lose(&alpha);
            beta.until("dfs status | grep 'one more loss stops'");
            beta.fails("dfs status --check", "alpha");
            for daemon in ["minion", "mount"] {
                kill(&gamma, daemon);
                start(&gamma, daemon);
            }
            gamma.until("seq 100000 | cmp - mnt/dfs/numbers");
            delta.ok(&gamma.ok("dfs invite all"));
            delta.ok("seq 100000 | cmp - mnt/dfs/numbers");
            beta.ok("dfs master remove alpha | grep 'dfs revoke'");
            until_whole(&beta);
            beta.ok("dfs master lead delta");
        });
        assert_eq!(leader(&gamma), "delta");
        start(&alpha, "master");
        alpha.until("test -e var/lib/dfs/master/removed");
        alpha.until("dfs status > said; grep '^masters ' said");
        // The master may have ended in the middle of a save, or after it notified `no_leader`.
        alpha.ok("cd var/lib/dfs/master; touch masters.new leaderless");
        alpha.ok(&delta.ok("dfs invite master"));
        assert_eq!(masters(&alpha).len(), 4);
        let said = beta.ok("dfs revoke alpha");
        assert!(said.matches("revoked ").count() > 3, "{said}");
        assert!(!said.contains("must join again"), "{said}");
        let status = gamma.ok("dfs status; dfs status");
        // Only alpha's master, which still runs, may be refused.
        let others = status.replace(
            &format!("The master refused {} ", alpha.host().address()),
            "",
        );
        assert!(!others.contains("The master refused"), "{status}");
        // That master may not know of its admission yet, and then still applies (T9).
        let is_member = |one: &Value| one["machine"] == "alpha" && one["role"] != "spare";
        assert_eq!(masters(&gamma).into_iter().find(is_member), None);
        let latest = delta.ok("grep -o 'using authority .*' var/log/dfs/master.log | tail -n 1");
        let log = alpha.ok("cat var/log/dfs/master.log");
        assert!(!log.contains(latest.trim()), "{log}");
    }

    #[test]
    fn a_master_that_missed_a_renewal_and_a_revocation_enforces_both_as_the_leader() {
        let (_machines, [alpha, beta, gamma, laptop]) =
            Machines::named(["alpha", "beta", "gamma", "laptop"]);
        three_lines([&alpha, &beta, &gamma]);
        laptop.ok(&alpha.ok("dfs invite client"));
        kill(&gamma, "master");
        alpha.ok("dfs authority renew; dfs revoke laptop");
        start(&gamma, "master");
        until_whole(&alpha);
        alpha.ok("dfs master lead gamma");
        laptop.fails("dfs status", "revoked");
        gamma.ok("dfs authority export saved; echo text > mnt/dfs/file; sync mnt/dfs/file");
        // Only the first certificate is compared, because the previous authority may end in between.
        alpha.ok("dfs master lead alpha; dfs authority export saved");
        alpha.ok("cmp <(sed /END/q saved) <(sed /END/q ../gamma/saved)");
        beta.ok("grep text mnt/dfs/file");
    }

    #[test]
    fn a_master_that_missed_a_forced_renewal_joins_again() {
        let (_machines, [alpha, beta, gamma]) = Machines::named(["alpha", "beta", "gamma"]);
        three_lines([&alpha, &beta, &gamma]);
        kill(&gamma, "master");
        let said = alpha.ok("dfs master lead alpha; dfs authority renew --now");
        assert!(
            said.contains("on gamma must join again (`dfs invite all`)"),
            "{said}"
        );
        start(&gamma, "master");
        gamma.ok(&alpha.ok("dfs invite all"));
        until_whole(&alpha);
        alpha.until("dfs master lead gamma");
        gamma.ok("dfs authority export saved; echo text > mnt/dfs/file; sync mnt/dfs/file");
    }

    #[test]
    fn a_revoked_master_leaves_the_group_and_the_others_keep_working() {
        let (_machines, [alpha, beta, gamma]) = Machines::named(["alpha", "beta", "gamma"]);
        three_lines([&alpha, &beta, &gamma]);
        alpha.ok("dfs authority export before");
        under_load([&alpha, &beta], 0, || drop(alpha.ok("dfs revoke gamma")));
        alpha.until("dfs master list | grep '2 of 2 answer'");
        alpha.ok("dfs master lead alpha; dfs authority export after; if cmp before after; then exit 1; fi");
        gamma.ok(&alpha.ok("dfs invite all"));
        until_whole(&beta);
    }

    #[test]
    fn a_reinstalled_machine_returns_under_its_name_and_every_view_follows() {
        let (_machines, [alpha, beta, gamma]) = Machines::named(["alpha", "beta", "gamma"]);
        three_lines([&alpha, &beta, &gamma]);
        alpha.ok("dfs master lead alpha; seq 100000 > mnt/dfs/numbers; sync mnt/dfs/numbers");
        lose(&gamma);
        alpha.until("dfs status | grep 'gamma is silent.*one more loss stops'");
        let ask = |machine: &Machine, path: &str| {
            machine.ok(&script("http://127.0.0.1:7480/", &format!("GET /{path}")))
        };
        for (machine, path, part) in [
            (&alpha, "machines", "2 of 3 voters answer"),
            (&beta, "machines", "2 of 3 voters answer"),
            (&alpha, "metrics", "dfs_master_tolerated_losses 0"),
            (&alpha, "metrics", "dfs_master_leader 1"),
            (&beta, "metrics", "dfs_master_leader 0"),
            (&beta, "metrics", "dfs_master_has_leader 1"),
        ] {
            let reply = ask(machine, path);
            assert!(reply.contains(part), "{part} in {reply}");
        }
        gamma.ok("umount -l mnt/dfs || true; rm -r etc var/lib run");
        alpha.ok("dfs revoke gamma");
        gamma.ok(&alpha.ok("dfs invite all"));
        until_whole(&gamma);
        gamma.ok("seq 100000 | cmp - mnt/dfs/numbers");
    }

    #[test]
    fn mounts_follow_one_new_address_and_the_masters_find_each_other_at_three() {
        let (_machines, [alpha, beta, gamma, laptop]) =
            Machines::named(["alpha", "beta", "gamma", "laptop"]);
        three_lines([&alpha, &beta, &gamma]);
        laptop.ok(&alpha.ok("dfs invite machine"));
        // The minions stay at the old addresses.
        let moved = |machine: &Machine, tens: u32| {
            let (network, host) = machine.host().address().rsplit_once('.').unwrap();
            let address = format!("{network}.{tens}{host}");
            machine.ok(&format!(
                "ip address add {address}/24 dev eth0; sed -i -E '/^(listen|advertise) /d' etc/dfs/master.toml
                 printf '%s\\n' 'listen = [\"{address}:7400\"]' 'advertise = \"{address}:7400\"' >> etc/dfs/master.toml"
            ));
            kill(machine, "master");
            format!("{address}:7400")
        };
        let all = [&alpha, &beta, &gamma];
        under_load([&laptop], 0, || {
            for machine in all {
                let address = moved(machine, 10);
                start(machine, "master");
                machine.until(&format!("dfs master list | grep {address}"));
                until_whole(machine);
            }
        });
        let addresses = all.map(|machine| moved(machine, 20));
        for machine in all {
            machine.ok(&format!(
                "sed -i '/^join /d' etc/dfs/master.toml; echo 'join = {addresses:?}' >> etc/dfs/master.toml"
            ));
            start(machine, "master");
        }
        for address in addresses {
            alpha.until(&format!("dfs master list | grep {address}"));
        }
        until_whole(&alpha);
        // This mount learns the addresses at its machine's socket. The others need the setting.
        alpha.ok("echo later > mnt/dfs/later; sync mnt/dfs/later");
    }

    #[test]
    fn a_join_that_loses_its_leader_names_the_remedy() {
        let (_machines, [alpha, beta, gamma, delta]) =
            Machines::named(["alpha", "beta", "gamma", "delta"]);
        three_lines([&alpha, &beta, &gamma]);
        let line = alpha.ok("dfs master lead alpha > /dev/null; dfs invite all");
        kill(&alpha, "master");
        assert_ne!(leader(&beta), "alpha");
        delta.fails(&line, "dfs invite");
        delta.ok(&beta.ok("dfs invite all"));
        delta.ok("echo text > mnt/dfs/file; sync mnt/dfs/file");
    }

    #[test]
    fn minions_that_fill_the_masters_disks_stop_no_master() {
        let (_machines, all) = Machines::named(["alpha", "beta", "gamma"]);
        for machine in &all {
            machine.ok("mkdir -p var/lib; mount -t tmpfs -o size=160m,mode=755 tmpfs var/lib");
        }
        let [alpha, beta, gamma] = &all;
        three_lines([alpha, beta, gamma]);
        beta.fails(
            "dd if=/dev/urandom of=mnt/dfs/large bs=1M count=200 conv=fsync",
            "No space left",
        );
        alpha.until("dfs master lead gamma");
        until_whole(alpha);
        beta.ok("rm mnt/dfs/large");
        gamma.until("head -c 20M /dev/urandom > mnt/dfs/small; sync mnt/dfs/small");
        for machine in &all {
            machine.ok("umount -l var/lib");
        }
    }

    #[test]
    fn the_status_of_two_machines_asks_for_a_third() {
        let (_machines, [alpha, beta]) = Machines::named(["alpha", "beta"]);
        alpha.ok("dfs init");
        beta.ok(&alpha.ok("dfs invite all"));
        alpha.until("dfs status | grep 'third machine.*dfs invite all'");
        alpha.until("dfs master list | grep -E 'spare +answers +0 '");
        alpha.until("dfs master list | grep ' leader ' | grep -vF -e '[::]' -e ' 0.0.0.0'");
    }

    #[test]
    fn forget_is_repeated_at_a_handover() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        a.ok("echo text > mnt/dfs/file; sync mnt/dfs/file; pids=
            for _ in 1 2 3; do (until test -e over; do dfs forget mnt/dfs/file || exit; done) & pids+=\" $!\"; done
            (trap 'touch over' EXIT; for next in b c a b c a; do dfs master lead $next; done)
            for pid in $pids; do wait $pid; done");
    }

    #[test]
    fn one_broken_link_between_minions_only_weakens_the_cluster() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        for (from, to) in [(&a, &c), (&c, &a)] {
            let address = to.host().address();
            from.ok(&format!("ip rule add to {address} dport 7500 prohibit"));
        }
        c.until("dfs status > seen; grep 'on c is unreachable from the leader' seen");
        c.ok("grep ^weakened seen; seq 100000 > mnt/dfs/numbers; sync mnt/dfs/numbers");
    }

    #[test]
    fn a_laptop_writes_through_the_one_minion_that_it_reaches() {
        let (_machines, [a, b, c, laptop]) = Machines::named(["a", "b", "c", "laptop"]);
        three_lines([&a, &b, &c]);
        laptop.ok(&a.ok("chmod 777 mnt/dfs; dfs invite client"));
        let rule = |to| format!("ip rule add to {to} dport 7500 prohibit");
        laptop.ok(&rule(b.host().address()));
        laptop.ok(&rule(c.host().address()));
        laptop.until("dfs status | grep '^weakened.*reaches only 1 of 3'");
        laptop.ok("seq 100000 > mnt/dfs/numbers; sync mnt/dfs/numbers");
        b.ok("seq 100000 | cmp - mnt/dfs/numbers");
        laptop.ok(&rule(a.host().address()));
        laptop.until("dfs status | grep '^failing.*reaches no minion'");
    }

    #[test]
    fn can_stop_needs_a_link_between_the_other_minions() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        a.until("dfs machine can-stop");
        let address = c.host().address();
        b.ok(&format!("ip rule add to {address} dport 7500 prohibit"));
        a.fails("dfs machine can-stop", "writes need 2 minions");
        a.until("dfs machine can-stop c");
    }

    #[test]
    fn a_spare_does_not_pass_for_a_survivor() {
        let (_machines, [alpha, beta]) = Machines::named(["alpha", "beta"]);
        alpha.ok("dfs init");
        beta.ok(&alpha.ok("dfs invite all"));
        kill(&alpha, "master");
        beta.fails("dfs status", "a spare without data");
        kill(&beta, "master");
        beta.fails(
            "dfs-master recover --alone --data $PWD/var/lib/dfs/master",
            "--from",
        );
    }

    #[test]
    fn one_survivor_recovers_and_the_old_majority_is_refused() {
        let (_machines, [alpha, beta, gamma]) = Machines::named(["alpha", "beta", "gamma"]);
        three_lines([&alpha, &beta, &gamma]);
        gamma.ok("seq 100000 > mnt/dfs/numbers; sync mnt/dfs/numbers");
        gamma.until("test $(dfs master list --json | grep -c 'lag.: 0') = 3");
        let recover = "dfs-master recover --alone --data $PWD/var/lib/dfs/master";
        kill(&gamma, "master");
        gamma.fails(recover, "answers");
        start(&gamma, "master");
        until_whole(&alpha);
        [&alpha, &beta]
            .into_iter()
            .for_each(|machine| kill(machine, "master"));
        gamma.until("! dfs status");
        gamma.fails("dfs why mnt/dfs/numbers", "1 of 3 answer");
        kill(&gamma, "master");
        gamma.ok(recover);
        start(&gamma, "master");
        beta.until(
            "seq 100000 | cmp - mnt/dfs/numbers; echo later > mnt/dfs/later; sync mnt/dfs/later",
        );
        [&alpha, &beta]
            .into_iter()
            .for_each(|machine| start(machine, "master"));
        for old in [&alpha, &beta] {
            old.until("test -e var/lib/dfs/master/replaced");
            old.ok("grep later mnt/dfs/later");
        }
        assert_eq!(leader(&alpha), "gamma");
    }
}
