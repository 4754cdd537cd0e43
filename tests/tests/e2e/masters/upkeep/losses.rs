//! Tests that `dfs check` names exactly the lost files of a secured cluster, which is healthy after their removal.

use super::{
    super::{kill, one_master, start},
    HEALTHY, WRITE, await_kind, obey, printed,
};
use dfs_host::report::kind;
use dfs_tests::cluster::{Machine, Machines};

/// Runs a check that finds faults, and compares the paths in its text and in its JSON with the file `lost`.
fn names_the_lost(machine: &Machine, check: &str) {
    machine.ok(&format!(
        r#"{check} > said 2> /dev/null && exit 1; (($? == 4 || $? == 12))
        grep -o '/.*' said | grep -v 'does not answer\|refused' | sort | diff - <(sort lost)
        {{ {check} --json 2> /dev/null || true; }} | sed -n '/"unreadable":/,/]/ s/.*"path": "\(.*\)".*/\1/p' | sort | diff - <(sort lost)"#
    ));
}

/// Removes the files in `lost`, whose old contents stay in the snapshots.
fn remove_the_lost(machine: &Machine) {
    machine.ok("dfs status | grep ^failing; sed 's,^,mnt/dfs,' lost | xargs rm");
    machine.until(HEALTHY);
    machine.ok("dfs check > said; grep 'snapshots lack' said; ! grep / said");
}

mod waiting_as_root {
    use super::*;

    /// The hard links of one file fill more than a reply.
    #[test]
    fn each_file_of_a_lost_minion_is_named_and_its_reads_end_with_the_removal() {
        let (_machines, [a, b, c, d]) = Machines::named(["a", "b", "c", "d"]);
        one_master(&[&a, &b, &c, &d]);
        a.ok("mkdir mnt/dfs/scratch; dfs policy set mnt/dfs/scratch --copies 1");
        a.ok("seq 100000 > mnt/dfs/thesis; dfs sync mnt/dfs");
        d.ok(r#"long=$(printf '%0240d' 0); deep=scratch/$long/$long/$long/$long/$long; mkdir -p mnt/dfs/$deep
            for n in $(seq 40); do printf '%5000d' $n > mnt/dfs/$deep/$n; echo /$deep/$n; done > ../a/lost
            for n in $(seq 41 500); do ln mnt/dfs/$deep/20 mnt/dfs/$deep/$n; echo /$deep/$n; done >> ../a/lost
            ln mnt/dfs/$deep/1 mnt/dfs/scratch/link; echo /scratch/link >> ../a/lost; dfs umount mnt/dfs"#);
        a.ok("dfs snapshot create; dfs locate mnt/dfs/scratch/link | grep -F '(d)'");
        kill(&d, "minion");
        let check = printed(&a, kind::BLOCKS_UNREADABLE, "check");
        names_the_lost(&a, &check);
        a.ok("grep '^501 files cannot be read until' said");
        a.ok("{ cat mnt/dfs/scratch/link || echo failed; } > read 2>&1 &");
        a.until("dfs why mnt/dfs/scratch/link | grep minion");
        a.ok("dfs minion remove d --lose-blocks");
        a.until("grep 'Input/output error' read");
        names_the_lost(&a, &check);
        a.ok("grep '^501 files cannot be read, because' said");
        b.fails("tar c mnt/dfs > all.tar", "Input/output error");
        remove_the_lost(&a);
        b.ok("seq 100000 | cmp - mnt/dfs/thesis");
    }

    #[test]
    fn rot_in_a_last_copy_costs_only_its_own_file() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        one_master(&[&a, &b, &c]);
        a.ok("dfs policy set mnt/dfs --copies 1");
        c.ok(
            "for n in $(seq 9); do seq -f file-$n-%g 20000 > mnt/dfs/$n; done; dfs umount mnt/dfs",
        );
        a.ok("dfs snapshot create; echo /5 > lost");
        c.ok("block=$(grep -l file-5-777 var/lib/dfs/minion/blocks/*)
            at=$(grep -abom 1 file-5-777 $block | cut -d : -f 1 | sed -n 1p)
            echo x | dd of=$block bs=1 seek=$at conv=notrunc");
        names_the_lost(&a, "dfs check");
        let neighbours =
            "for n in 1 2 3 4 6 7 8 9; do seq -f file-$n-%g 20000 | cmp - mnt/dfs/$n; done";
        a.ok(neighbours);
        names_the_lost(&a, "timeout 100 dfs check --repair");
        a.fails("cat mnt/dfs/5 > part", "Input/output error");
        names_the_lost(&a, &printed(&a, kind::BLOCKS_UNREADABLE, "check"));
        remove_the_lost(&a);
        a.ok("timeout 90 dfs minion drain c --wait");
        kill(&c, "minion");
        a.until("dfs minion remove c");
        b.ok(neighbours);
    }

    #[test]
    fn a_restored_master_gives_up_no_file_while_a_minion_has_not_reported() {
        let (_machines, [a, b, c, d]) = Machines::named(["a", "b", "c", "d"]);
        one_master(&[&a, &b, &c, &d]);
        a.ok("dfs policy set mnt/dfs --copies 1; echo /numbers > lost");
        b.ok(&format!("{WRITE}; dfs umount mnt/dfs"));
        a.until("dfs locate mnt/dfs/numbers | grep -F '(b)' && dfs check --quick");
        a.ok("dfs minion drain a --wait; dfs backup saved; dfs minion drain b --wait");
        let places = a.ok("dfs locate mnt/dfs/numbers; dfs umount mnt/dfs");
        let holder = if places.contains("(c)") { &c } else { &d };
        b.until("test -z \"$(ls var/lib/dfs/minion/blocks)\"");
        kill(holder, "minion");
        kill(&a, "master");
        a.ok("rm -r var/lib/dfs/master; dfs restore saved --data $PWD/var/lib/dfs/master --discard-newer");
        start(&a, "master");
        obey(&a, kind::IDENTITIES_UNCONFIRMED, "confirm");
        await_kind(&a, kind::MINION_DEAD, true);
        let alarm = await_kind(&a, kind::BLOCKS_UNREADABLE, true).expect("is present");
        assert!(alarm["remedy"].to_string().contains("Remove nothing yet"));
        names_the_lost(&a, "dfs check --quick");
        a.ok(
            "grep '^1 file cannot be read until' said; timeout 2 dfs cat /numbers || test $? = 124",
        );
        start(holder, "minion");
        a.ok("dfs cat /numbers | cmp - <(seq 100000)");
    }
}
