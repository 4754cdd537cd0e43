//! A new cluster: three machines in three lines, a limited client, and a revocation.

use super::search::{eavesdrop, join_lines};
use dfs_tests::{
    cluster::{Machine, Machines},
    wait::{self, Stopwatch},
};
use serde_json::json;
use std::time::Duration;

fn a_client_is_limited_to_reading_one_subtree(alpha: &Machine, laptop: &Machine) {
    alpha.ok(
        "mkdir -p -m 777 mnt/dfs/home/ann; seq 50000 > mnt/dfs/home/ann/notes
              dfs invite client --below /home/ann --read-only > ../laptop/token",
    );
    assert!(
        laptop
            .ok("dfs join - < token")
            .contains("(read-only), mounted at")
    );
    assert_eq!(
        laptop.ok("seq 50000 | cmp - mnt/dfs/notes; ls -A mnt/dfs"),
        "notes\n"
    );
    laptop.fails("touch mnt/dfs/new", "Read-only file system");
    laptop.ok("test ! -e var/lib/dfs/minion");
    let as_admin = "dfs --identity ../alpha/var/lib/dfs/identity/admin";
    laptop.fails(
        &format!("{as_admin} invite client --below mnt/dfs"),
        "the whole path",
    );
    let listed = alpha.ok("dfs identity list | grep laptop");
    assert!(
        listed.contains("read-only, below /home/ann, root squashed"),
        "{listed}"
    );

    let changed = &alpha.json("identity set Laptop --read-only=no --squash-root=no")[0];
    assert_eq!(
        (&changed["read_only"], &changed["below"]),
        (&json!(false), &json!("/home/ann"))
    );
    laptop.until("touch mnt/dfs/new");
}

fn a_revoked_mount_is_cut_off_within_ten_seconds(
    alpha: &Machine,
    beta: &Machine,
    laptop: &Machine,
) {
    // The holder has a lock, a write lease with an open block, and a read lease with cached data.
    let holder = laptop.start(
        "exec 3> mnt/dfs/held 4< mnt/dfs/notes; flock 3; seq 50000 >&3; sync mnt/dfs/held
         cat mnt/dfs/notes > /dev/null; mkfifo revoked; read < revoked
         if seq 50000 | dd conv=fsync >&3; then exit 1; fi
         if grep -q later <&4; then exit 2; fi",
    );
    laptop.until("test -p revoked");
    beta.ok("cd mnt/dfs/home/ann; if flock -n held true; then exit 1; fi");

    wait::stood_still();
    // One script measures the time, because a busy host is slow to start each.
    let micros = alpha.ok("start=${EPOCHREALTIME/[.,]}; dfs revoke laptop > revocation
         cd ../beta/mnt/dfs/home/ann; exec 3>> held; flock 3; echo later >> notes; echo 50001 >&3
         echo $((${EPOCHREALTIME/[.,]} - start))");
    let took = Duration::from_micros(micros.trim().parse().unwrap());
    let revocation = alpha.ok("cat revocation");
    assert!(
        revocation.contains("confirmed by 3 of 3 minions"),
        "{revocation}"
    );
    println!("the lock and the leases were free after {took:?}: {revocation}");
    assert!(
        took < Duration::from_secs(10) + wait::stood_still(),
        "{took:?}"
    );

    laptop.ok("echo > revoked");
    let held = holder.end(Duration::from_secs(60));
    assert!(held.status.success(), "{held:?}");
    laptop.fails("dfs status", "revoked");
    alpha.ok("seq 50001 | cmp - mnt/dfs/home/ann/held; dfs audit | grep 'revoke .*laptop'");
    assert_eq!(alpha.json("revoke laptop")["confirmed"], json!([1, 2, 3]));
    alpha.fails("dfs revoke labtop", "dfs identity list");
    let offered = alpha.ok("dfs candidates bash --timeout 20s 'dfs revoke '");
    assert!(offered.contains("beta") && !offered.contains("laptop"));

    laptop.ok(&alpha.ok("dfs invite client"));
    laptop.ok("grep later mnt/dfs/home/ann/notes");
    laptop.fails("dfs invite", "admin");
}

mod as_root {
    use super::*;

    #[test]
    fn three_machines_form_an_encrypted_cluster_in_three_lines() {
        let (_machines, [alpha, beta, gamma, laptop]) =
            Machines::named(["alpha", "beta", "gamma", "laptop"]);
        let watch = Stopwatch::start();
        let said = alpha.ok("sudo dfs init");
        let [second, third] = join_lines(&said);
        assert!(beta.ok(second).starts_with("beta is a master, minion 2 ("));
        assert!(gamma.ok(third).contains("mounted at"));
        println!("three machines took {:?}", watch.elapsed());
        alpha.until("dfs status --check");
        assert_eq!(eavesdrop(&beta, &gamma, "first-file"), (false, false));
        for machine in [&alpha, &beta, &gamma] {
            machine.ok(
                "grep -rq confidential var/lib/dfs/minion/blocks; grep -q s-10000 mnt/dfs/first-file",
            );
            machine.until("dfs status --check");
        }
        assert!(watch.elapsed() < Duration::from_secs(60));
        assert_eq!(alpha.json("status")["security"]["protection"], "secured");
        alpha.ok("dfs check");
        beta.ok("dfs invite");
        laptop.fails(second, "beta");

        a_client_is_limited_to_reading_one_subtree(&alpha, &laptop);
        a_revoked_mount_is_cut_off_within_ten_seconds(&alpha, &beta, &laptop);
    }
}
