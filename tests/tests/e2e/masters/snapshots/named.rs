//! Named snapshots outlast retention, failovers and a full cluster.

use super::super::{
    kill, one_master, start, three_lines,
    upkeep::{obey, printed},
};
use dfs_host::report::kind;
use dfs_tests::{cluster::Machines, space::SmallDisk};

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_name_is_exact_without_retention_under_an_exclusion_and_after_a_failover() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        a.ok("dfs master lead a; mkdir mnt/dfs/db; dfs policy set mnt/dfs/db --snapshots none; dfs snapshot keep none
              for n in 1 2 3; do seq $n 90000 1<> mnt/dfs/db/f; cp mnt/dfs/db/f ../f$n; dfs snapshot create v$n; done; rm mnt/dfs/db/f");
        for (name, words) in [
            ("v1", "already"),
            ("2h", "reads as a time"),
            ("a/b", "takes no path"),
            ("2026-01-02T03.04.05Z", "reads as a time"),
        ] {
            a.fails(&format!("dfs snapshot create {name}"), words);
        }
        a.fails("dfs snapshot remove v9", "dfs snapshot list");
        a.fails("dfs undo mnt/dfs/db --at v9", "dfs snapshot list");
        kill(&a, "master");
        b.until("dfs status | grep '^named  *3 snapshots with 1.5'");
        b.ok("for n in 1 2 3; do dfs undo mnt/dfs/db --at v$n --as db$n; cmp mnt/dfs/db$n/f ../f$n; done; rm -r mnt/dfs/db?");
        start(&a, "master");
        b.ok("cmp mnt/dfs/.snapshot/v1/db/f ../f1; dfs snapshot remove v1; dfs snapshot create v1; test ! -e mnt/dfs/.snapshot/v1/db/f");
        b.until("dfs snapshot list | grep 'v2  holds 5'; dfs check");
        b.until("grep '\"format\": 5' ../?/var/lib/dfs/master/dfs-master");
    }

    #[test]
    fn a_full_cluster_spares_a_named_snapshot_and_the_alarm_names_it() {
        let (_machines, [a]) = Machines::named(["a"]);
        let _disk = SmallDisk::new(&a.root().join("disk"), 260);
        a.ok("dfs init --masters 1 --data disk/dfs; head -c 100M /dev/urandom > data; cp data mnt/dfs/kept
              dfs snapshot create -- '-my name'; rm mnt/dfs/kept");
        a.fails("cat data data data > mnt/dfs/filler", "No space left");
        assert!(printed(&a, kind::SNAPSHOT_HOLDS_SPACE, "remove").contains("my name"));
        a.ok("cmp data mnt/dfs/.snapshot/-my*/kept");
        obey(&a, kind::SNAPSHOT_HOLDS_SPACE, "remove");
        a.ok("rm mnt/dfs/filler");
        a.ok("cp data mnt/dfs/filler; sync mnt/dfs/filler");
    }

    #[test]
    fn a_frozen_mount_is_named() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        one_master(&[&a, &b]);
        b.ok("mkdir mnt/dfs/d; touch mnt/dfs/d/{1..9}; kill -STOP $(pgrep -P $(< run/dfs/mount.pid))");
        a.ok("dfs snapshot create s 2>&1 | grep 'last changes on b'");
    }
}
