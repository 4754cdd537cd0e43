//! The disks of three machines are paused, slow or full.

use super::{leader, one_master, three_lines, until_whole};
use crate::slow::disk::SlowDisk;
use dfs_host::report::kind;
use dfs_tests::{
    cluster::{Machine, Machines},
    shell,
    space::SmallDisk,
    wait,
};
use std::{path::Path, time::Duration};

const WRITE: &str = "seq 100000 > mnt/dfs/numbers; sync mnt/dfs/numbers";

/// A copy of the command, run by a user whose requests the mount relays.
const KEYLESS: &str = "cd mnt/dfs; setpriv --reuid 11 --regid 11 --clear-groups ../../dfs";

/// A frozen file system, until this is dropped.
struct Frozen<'a>(&'a Path);

impl Frozen<'_> {
    fn command(&self, option: &str) -> String {
        format!(
            "PATH=$PATH:/sbin:/usr/sbin fsfreeze {option} {}",
            self.0.display()
        )
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        shell::run(&self.command("--unfreeze"));
    }
}

fn own_disk(machine: &Machine, folder: &str, mebibytes: u64) -> SmallDisk {
    machine.ok(&format!("mkdir -p {folder}"));
    SmallDisk::new(&machine.root().join(folder), mebibytes)
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn status_names_the_paused_disk_of_a_master_and_its_minion() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        let disk = own_disk(&a, "var/lib/dfs", 1500);
        three_lines([&a, &b, &c]);
        b.until("dfs status --check");
        b.ok(WRITE);
        let frozen = Frozen(disk.path());
        shell::ok(&frozen.command("--freeze"));
        b.ok(WRITE);
        b.until("dfs status | grep 'Disk .* on a has not finished a write'");
        b.until("dfs status | grep 'The disk of master a takes'");
        b.until(&format!("dfs status --json | grep {}", kind::MASTER_BEHIND));
        b.until("dfs master list | grep '^a .* behind'");
        b.ok("cp $(command -v dfs) .");
        b.until(&format!("{KEYLESS} status --json | grep '\"behind\": \"'"));
        b.ok(&format!("{KEYLESS} disk list b | grep -E ' (fast|slow) '"));
        b.fails("dfs machine can-stop", "writes need 2 minions");
        drop(frozen);
        b.until("dfs status --check");
    }

    #[test]
    fn can_stop_finds_the_paused_disk_of_an_idle_minion() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        let disk = own_disk(&c, "var/lib/dfs/minion", 200);
        c.ok("rm -df var/lib/dfs/minion/lost+found");
        three_lines([&a, &b, &c]);
        b.until("dfs machine can-stop");
        let frozen = Frozen(disk.path());
        shell::ok(&frozen.command("--freeze"));
        b.fails("dfs machine can-stop", "writes need 2 minions");
        b.until("dfs status | grep 'on c has not finished a write'");
        drop(frozen);
        b.until("dfs machine can-stop");
    }

    #[test]
    fn the_first_status_finds_the_paused_disk_of_an_idle_minion() {
        let (_machines, [a]) = Machines::named(["a"]);
        let disk = own_disk(&a, "var/lib/dfs/minion", 200);
        a.ok("rm -df var/lib/dfs/minion/lost+found");
        one_master(&[&a]);
        a.until("dfs status --json | grep '\"surveyed\": *true'");
        let frozen = Frozen(disk.path());
        shell::ok(&frozen.command("--freeze"));
        // A trial stands for a second.
        wait::last(Duration::from_secs(1));
        a.fails("dfs status --check", "on a has not finished a write");
        drop(frozen);
        a.until("dfs status > said; ! grep 'not finished' said");
    }

    #[test]
    fn the_first_status_finds_the_paused_disk_of_a_lone_master() {
        let (_machines, [a]) = Machines::named(["a"]);
        let disk = own_disk(&a, "var/lib/dfs/master", 1500);
        a.ok("rm -df var/lib/dfs/master/lost+found");
        one_master(&[&a]);
        a.until("dfs events | grep -i 'cop[yi]'");
        let frozen = Frozen(disk.path());
        shell::ok(&frozen.command("--freeze"));
        wait::last(Duration::from_secs(1));
        // A change of its own would silence the master.
        a.ok("dfs status > said || exit 0; grep 'disk of master a takes' said");
        drop(frozen);
        a.until("dfs status > said; ! grep 'disk of master' said");
    }

    #[test]
    fn a_followers_page_and_metrics_find_paused_idle_disks() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        let disk = own_disk(&c, "var/lib/dfs", 1500);
        three_lines([&a, &b, &c]);
        c.ok("echo slow > var/lib/dfs/minion/class");
        b.until("dfs status --check");
        let frozen = Frozen(disk.path());
        shell::ok(&frozen.command("--freeze"));
        b.until("curl -fs 127.0.0.1:7480/metrics | grep 'disk_hangs.* 1$'");
        b.until("curl -fs 127.0.0.1:7480 | grep 'The disk of master c takes'");
    }

    #[test]
    fn a_handover_outwaits_an_election_on_slow_disks() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        until_whole(&a);
        a.ok("dfs master lead a");
        let slow = [&a, &b, &c].map(|machine| {
            let pid = machine.ok("cat run/dfs/master.pid").trim().parse();
            SlowDisk::of_process(pid.expect("a pid"), "fdatasync", Duration::from_secs(1))
        });
        let moving = a.start("dfs master lead b");
        wait::last(Duration::from_secs(15));
        drop(slow);
        moving.end(shell::PATIENCE).assert_success();
        assert_eq!(leader(&a), "b");
    }

    #[test]
    fn a_full_follower_does_not_count_and_recovers_after_a_removal() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        let _disk = own_disk(&c, "var/lib/dfs/master", 24);
        c.ok("rm -df var/lib/dfs/master/lost+found");
        three_lines([&a, &b, &c]);
        a.until("dfs master lead a");
        a.ok("cd mnt/dfs; mkdir -p tree/0; touch tree/0/{1..6}
            for i in {1..10}; do setfattr -n user.$i -v $(printf %060000d 0) tree/0/*; done
            for i in {1..7}; do dfs clone tree/0 tree/$i; done");
        a.until("dfs status | grep 'master c is full'");
        a.until("dfs master list | grep 'one more loss stops'");
        b.fails("dfs machine can-stop", "needs 2 masters");
        let alarm = format!("dfs status --json | grep {}", kind::MASTER_DISK_FULL);
        a.until(&alarm);
        a.ok("rm -r mnt/dfs/tree; dfs forget mnt/dfs/tree");
        until_whole(&a);
        a.until(&format!("! {alarm}"));
    }

    #[test]
    fn one_full_disk_of_three_leaves_free_space() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        let disk = own_disk(&c, "var/lib/dfs/minion", 200);
        c.ok("rm -df var/lib/dfs/minion/lost+found");
        three_lines([&a, &b, &c]);
        disk.fill(1 << 20);
        a.until("dfs status | grep 'on c is full'");
        a.ok("dfs status | grep ^weakened");
        a.until("test $(df -m --output=avail mnt/dfs | tail -n 1) -gt 200");
        a.ok(WRITE);
    }
}
