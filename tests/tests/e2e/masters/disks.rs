//! One of three machines has a paused or full disk.

use super::three_lines;
use dfs_tests::{
    cluster::{Machine, Machines},
    shell,
    space::SmallDisk,
};
use std::path::Path;

const WRITE: &str = "seq 100000 > mnt/dfs/numbers; sync mnt/dfs/numbers";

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
        b.fails("dfs machine can-stop", "writes need 2 minions");
        drop(frozen);
        b.until("dfs status --check");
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
