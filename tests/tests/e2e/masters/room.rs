//! The tables' file on small disks: an image without room for two copies, and a rewrite.

use super::{kill, start, three_lines, until_whole};
use dfs_tests::cluster::{Machine, Machines};

const DATA: &str = "var/lib/dfs/master";

fn resize(free_mib: u32) -> String {
    format!(
        "mount -o remount,size=$(( $(df -m --output=used {DATA} | tail -1) + {free_mib} ))m {DATA}"
    )
}

fn leave_free(machine: &Machine, mib: u32) {
    machine.ok(&resize(mib));
}

/// Writes files that the tables hold inline.
fn write(machine: &Machine, numbers: std::ops::Range<u32>) {
    machine.ok(&format!(
        "mkdir -p mnt/dfs/small; cd mnt/dfs/small
        for name in $(seq {} {}); do printf %4000s > $name; done; sync .",
        numbers.start + 1,
        numbers.end
    ));
}

fn until_tables(machine: &Machine, comparison: &str) {
    machine.until(&format!(
        "test $(du -sm {DATA}/tables | cut -f1) {comparison}"
    ));
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_master_returns_to_a_nearly_full_disk_and_all_shrink_their_tables() {
        let (_machines, all) = Machines::named(["a", "b", "c"]);
        for machine in &all {
            machine.ok(&format!(
                "mkdir -p {DATA}; mount -t tmpfs -o size=160m,mode=700 tmpfs {DATA}"
            ));
        }
        let [a, b, c] = &all;
        three_lines([a, b, c]);
        a.until("dfs master lead a");
        write(a, 0..3000);
        all.iter().for_each(|one| until_tables(one, "-ge 12"));
        // The start would purge a longer log, and so make room for the image.
        c.until(&format!("test $(du -sm {DATA}/log | cut -f1) -le 7"));
        // A member that was catching up would retain the log for a minute.
        until_whole(a);
        kill(c, "master");
        leave_free(c, 7);
        write(a, 3000..3750);
        // These entries take at least three segments, which exceeds an absent member's quarter of the free space.
        // A purge of older entries frees space at any time, so each poll takes it away again.
        a.until(&format!(
            "{}; test $(ls {DATA}/log/*.seg | wc -l) -le 2",
            resize(8)
        ));
        leave_free(a, 56);
        start(c, "master");
        c.until("grep 'no room for an image' var/log/dfs/master.log");
        until_whole(a);
        until_tables(c, "-ge 12");
        leave_free(c, 56);
        a.ok("echo text > mnt/dfs/file; rm -r mnt/dfs/small; sync mnt/dfs; dfs forget mnt/dfs");
        all.iter().for_each(|one| until_tables(one, "-le 5"));
        kill(a, "master");
        b.ok("grep text mnt/dfs/file; echo more >> mnt/dfs/file; sync mnt/dfs/file");
        for machine in &all {
            machine.ok(&format!("umount -l {DATA}"));
        }
    }
}
