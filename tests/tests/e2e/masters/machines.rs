//! Tests routine administration by host names: maintenance, retirement, disks, addresses and fleets.

mod waiting_as_root {
    use super::super::{kill, one_master, start, three_lines, until_whole};
    use dfs_tests::cluster::{Machine, Machines};

    const WRITE: &str = "seq 100000 > mnt/dfs/numbers; sync mnt/dfs/numbers";
    const READ: &str = "seq 100000 | cmp - mnt/dfs/numbers";
    const HEALTHY: &str = "dfs status --check";

    fn reinstall(machine: &Machine, daemons: &[&str], witness: &Machine) {
        machine.ok("dfs umount mnt/dfs");
        daemons.iter().for_each(|daemon| kill(machine, daemon));
        machine.ok("rm -r etc run; mv var/lib old");
        witness.until("dfs machine list | grep '  down'");
    }

    #[test]
    fn a_machine_that_is_away_raises_no_alarm_holds_back_the_others_and_is_logged() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        a.ok(&format!(
            "{WRITE}; dfs master lead a; dfs machine away C.example --for 1h --wait"
        ));
        b.fails(
            "dfs machine can-stop",
            "needs 2 masters, and 1 would be left",
        );
        a.fails("dfs machine away b", "--force");
        ["minion", "master"]
            .iter()
            .for_each(|daemon| kill(&c, daemon));
        a.until("dfs events | grep 'minion 3 on c is silent'");
        let status = b.json("status");
        assert_eq!(status["alarms"], serde_json::json!([]));
        assert!(
            status["sentence"]
                .to_string()
                .contains("weakened: c is away"),
            "{status}"
        );
        // The block of this open file has only two copies, and must get its third.
        let writer = a.start("exec 3> mnt/dfs/open; seq 100000 >&3; sync mnt/dfs/open; touch written; exec sleep inf");
        a.until("test -e written");
        ["master", "minion"]
            .iter()
            .for_each(|daemon| start(&c, daemon));
        a.until("dfs machine can-stop b");
        a.ok("dfs master lead b");
        c.until("dfs events | grep 'master b leads'");
        c.ok(
            "test $(dfs events | grep -c 'c is a member\\|c is away\\|absence of c has ended') = 3",
        );
        drop(writer);
    }

    #[test]
    fn repair_waits_for_the_end_of_an_absence() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        a.ok("dfs policy set mnt/dfs --copies 1");
        c.ok(&format!("{WRITE}; dfs umount mnt/dfs"));
        // A block is copied only once its first replica is known to be whole.
        a.ok("dfs policy set mnt/dfs --copies 2");
        a.until("dfs locate mnt/dfs/numbers | grep 'sealed  *2 '");
        c.fails("dfs machine away b", "only itself");
        c.fails("dfs machine away --for 2h", "at most 1 h");
        a.fails("dfs machine can-stop --wait", "needs 1 master");
        c.ok("dfs machine away --at-shutdown");
        kill(&c, "minion");
        a.until("dfs minion list | grep -E 'dead +3[4-9]'");
        let status = a.json("status");
        assert_eq!(
            (&status["healing"]["copies"], &status["endangered"][1]),
            (&1.into(), &1.into())
        );
        a.ok("dfs machine back c");
        a.until("dfs status --details | grep 'under-replicated blocks: none'");
        a.ok("dfs status > said; $(grep -o 'dfs machine retire c' said)");
        a.fails("dfs machine can-stop c", "there are: a, b");
    }

    #[test]
    fn the_leaders_machine_retires_with_its_only_copy_and_a_reinstalled_one_returns() {
        let (_machines, [a, b, c, d]) = Machines::named(["a", "b", "c", "d"]);
        three_lines([&a, &b, &c]);
        d.ok(&a.ok("dfs invite all"));
        reinstall(&c, &["minion", "master"], &a);
        c.ok(&a.ok("dfs invite all"));
        a.ok(&format!(
            "dfs master lead a; dfs policy set mnt/dfs --copies 1; {WRITE}"
        ));
        b.fails("dfs machine can-stop a --wait", "only copy of 1 block");
        a.fails("dfs machine retire a", "cannot retire itself");
        b.ok("dfs machine retire a");
        until_whole(&b);
        c.until(HEALTHY);
        c.ok(READ);
        let identities = b.json("identity list");
        let active = identities
            .as_array()
            .unwrap()
            .iter()
            .filter(|one| one["state"] == "active");
        assert_eq!(active.count(), 12, "{identities}");
    }

    #[test]
    fn a_retired_mount_first_flushes_its_open_files() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        one_master(&[&a]);
        b.ok(&a.ok("dfs invite client"));
        a.ok("head -c 8192 /dev/zero > mnt/dfs/mapped; chmod 666 mnt/dfs/mapped");
        // The kernel leaves a mapped page dirty for 30 s, so no timer of the mount sends it.
        let program = b.start(
            r#"python3 -c 'import mmap, os
pages = mmap.mmap(os.open("mnt/dfs/mapped", os.O_RDWR), 8192); pages[:4] = b"kept"
os.mkfifo("end"); open("end")'"#,
        );
        b.until("test -p end");
        a.ok("dfs machine retire b");
        assert_eq!(a.ok("head -c 4 mnt/dfs/mapped"), "kept");
        b.ok(": > end");
        drop(program);
    }

    #[test]
    fn a_reinstalled_machine_gives_up_no_last_copy() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        one_master(&[&a, &b]);
        a.ok("dfs policy set mnt/dfs --copies 1");
        b.ok(WRITE);
        reinstall(&b, &["minion"], &a);
        let line = a.ok("dfs invite");
        b.fails(&line, "only copy");
        b.ok(&format!("{} --data old/dfs/minion; {READ}", line.trim()));
    }

    #[test]
    fn a_disk_is_added_removed_and_replaced_with_one_command_each() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        a.ok("dfs policy set mnt/dfs --copies 1");
        c.ok(WRITE);
        c.fails("dfs disk remove var/lib/dfs/minion", "last disk");
        c.fails("dfs disk add mnt/dfs/inside", "inside a dfs mount");
        c.ok("dfs disk add 'second disk/'; dfs disk add './second disk'");
        c.fails(
            "unshare --mount sh -c 'mount -t tmpfs new second*; dfs disk add second*'",
            "sees another disk",
        );
        c.fails("dfs disk remove var/lib/dfs/minion", "only copy");
        a.ok("dfs policy remove mnt/dfs");
        c.until("dfs disk remove var/lib/dfs/minion");
        let has_copy = "find 'second disk/blocks' -type f | grep .; dfs status --check";
        c.until(has_copy);
        kill(&c, "minion");
        c.ok("rm -r 'second disk'; dfs disk add 'second disk'");
        c.until(has_copy);
        a.ok("dfs minion drain c | grep 'minion 3'");
    }

    #[test]
    fn new_addresses_of_a_minion_and_of_a_lone_master_are_followed() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        for (machine, last) in [(&c, 33), (&a, 11)] {
            machine.ok(&format!(
                "old=$(ip -o -4 address show eth0 | awk '{{ print $4 }}'); ip address del $old dev eth0
                 ip address add ${{old%.*}}.{last}/24 dev eth0"
            ));
            a.until(&format!("dfs minion list | grep 'alive.*[.]{last}:7500'"));
        }
        a.ok("dfs invite | grep [.]11:7400");
        b.ok(WRITE);
        b.until(HEALTHY);
        kill(&c, "minion");
        start(&c, "minion");
        a.until("dfs machine list | grep '^c  *up .*[.]33 '");
    }

    #[test]
    fn minions_and_mounts_follow_a_master_that_is_recovered_on_a_members_machine() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        a.ok("dfs authority export ../b/saved");
        a.until("test $(dfs status --details | grep -c 'on [bc]: up to date') = 2");
        ["master", "minion"]
            .iter()
            .for_each(|daemon| kill(&a, daemon));
        b.ok("dfs-master recover --from 127.0.0.1:7500 --data $PWD/var/lib/dfs/master --authority saved; echo 'listen = []' > etc/dfs/master.toml");
        start(&b, "master");
        c.until(WRITE);
        b.until(READ);
    }

    #[test]
    fn the_provisioner_of_kubernetes_manages_only_strictly_below_its_subtree() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        let manifests = a.ok("dfs kubernetes --image i --below /k/8s");
        assert_eq!(manifests, a.ok("dfs kubernetes --image i"));
        assert!(
            manifests.contains("PRIVATE KEY")
                && !a
                    .ok("dfs kubernetes --image i --no-secrets")
                    .contains("KEY")
        );
        a.fails("dfs kubernetes --image i --below /other", "omit --below");
        a.fails(
            "dfs kubernetes --image i --name two --below /k/8s/two",
            "overlaps",
        );
        a.fails("dfs kubernetes --image i --name kube", "kube-system");
        a.ok("mkdir mnt/dfs/k/8s/volume");
        let quota = |part, path| {
            format!(
                "dfs quota set {path} --bytes 1GiB --master 127.0.0.1:7400 --identity var/lib/dfs/kubernetes/*/{part}"
            )
        };
        a.ok(&quota("provisioner", "/volume"));
        a.fails(&quota("provisioner", "/"), "may not");
        a.fails(&quota("provisioner", "/../../k"), "no such");
        a.fails(&quota("node", "/volume"), "may not");
        a.ok("dfs authority renew --now | grep 'dfs kubernetes'; dfs kubernetes --image i; dfs revoke dfs-node");
    }

    #[test]
    fn a_spare_joins_with_installed_settings_and_stays_up_through_renewals_and_reloads() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        one_master(&[&a]);
        b.ok(r#"mkdir -p etc/dfs mnt/dfs/early; echo "master = 'unix:$PWD/var/lib/dfs/master/socket'" | tee etc/dfs/{minion,mount}.toml"#);
        let line = a.ok("dfs invite all");
        b.fails(&line, "move its files away");
        b.ok(&format!("rmdir mnt/dfs/early; {line}"));
        a.ok("dfs authority renew --now");
        a.until("dfs events | grep 'b is a member'");
        for _ in 0..3 {
            b.ok(&format!("{WRITE}; dfs reload mnt/dfs"));
            a.until("dfs status >> seen; dfs locate mnt/dfs/numbers | grep sealed");
        }
        a.until("dfs machine list | grep '^b  *up'");
        assert!(!a.ok("cat seen").contains("cannot be sealed"));
    }

    #[test]
    fn disks_that_are_removed_at_once_leave_a_copy() {
        let (_machines, all) = Machines::named(["a", "b", "c"]);
        one_master(&all.each_ref());
        all[0].ok(WRITE);
        all.iter().for_each(|one| _ = one.ok("dfs disk add second"));
        all[0].until(HEALTHY);
        let removals = all
            .each_ref()
            .map(|one| one.start("dfs disk remove var/lib/dfs/minion"));
        let ended = removals.map(|removal| removal.end(dfs_tests::shell::PATIENCE));
        assert!(ended.iter().any(|one| one.status.success()), "{ended:?}");
        all[1].until(&format!("{HEALTHY}; {READ}"));
    }

    #[test]
    fn a_cut_off_master_is_replaced_at_once_and_returns_as_a_plain_member() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        c.ok("ip link set eth0 down");
        a.until("dfs machine list | grep '^c  *down'");
        a.ok("dfs invite all; dfs machine retire c");
        c.ok("ip link set eth0 up");
        kill(&c, "mount");
        c.until(&a.ok("dfs invite"));
        c.ok("dfs status");
    }

    #[test]
    fn a_renamed_machine_takes_its_identities_along() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        c.ok("dfs umount mnt/dfs; echo 'host = \"new\"' >> etc/dfs/minion.toml");
        kill(&c, "minion");
        start(&c, "minion");
        a.until("dfs machine list | grep '^new  *up'");
        a.fails("dfs machine retire c", "there are: a, b, new");
        a.ok("dfs machine retire new; test $(dfs identity list | grep -c revoked) = 2");
    }

    #[test]
    fn one_token_admits_its_machines_across_a_failover_and_a_second_join_changes_nothing() {
        let (_machines, [a, b, c, d, e, f]) = Machines::named(["a", "b", "c", "d", "e", "f"]);
        three_lines([&a, &b, &c]);
        let [line, void] = [(); 2].map(|()| a.ok("dfs invite --machines 2 --for 7d"));
        a.ok("dfs master lead b");
        d.ok(&line);
        let state = "cat run/dfs/*.pid etc/dfs/* var/lib/dfs/identity/*/tls.crt";
        let before = [&b, &d].map(|machine| machine.ok(state));
        b.ok(&a.ok("dfs invite all"));
        kill(&a, "master");
        [&d, &e, &d]
            .iter()
            .for_each(|machine| _ = machine.ok(&line));
        assert_eq!(before, [&b, &d].map(|machine| machine.ok(state)));
        f.fails(&line, "all its machines");
        let brief = b.ok("dfs invite --for 1s");
        dfs_tests::wait::last(std::time::Duration::from_secs(1));
        f.fails(&brief, "expired");
        b.ok("dfs invite --cancel");
        f.fails(&void, "unknown");
    }

    #[test]
    fn notes_leave_the_verdict_alone_and_a_late_backup_is_an_alarm() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        a.until(HEALTHY);
        b.fails("dfs top -n 1", "master's machine");
        b.fails("dfs quota set / --inodes 9", "master's machine");
        let said = a.ok(HEALTHY);
        assert!(
            said.contains("NOTE   The master refused") && said.contains("no current export"),
            "{said}"
        );
        assert!(
            !a.ok("dfs authority export saved; dfs status")
                .contains("no current export")
        );
        a.ok("dfs authority renew; dfs status | grep 'no current export'");
        a.ok("mkdir backups; touch backups/other");
        a.until(
            "dfs backup backups --every 1s --keep 2 --no-timer >> made; test $(wc -l < made) = 3",
        );
        a.ok("test $(ls backups | wc -l) = 3; test -e backups/other");
        b.until("dfs status | grep '^weakened: The last scheduled backup'");
        a.ok("dfs backup --unschedule");
        b.until(HEALTHY);
    }
}
