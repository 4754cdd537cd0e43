//! `dfs clone` copies no data, obeys its destination, and is whole or absent.

use super::{
    super::{kill, one_master, three_lines},
    EVERYTHING, manifest,
};
use dfs_tests::{cluster::Machines, wait};

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_clone_equals_its_source_and_needs_no_minion() {
        let (_machines, [a]) = Machines::named(["a"]);
        one_master(&[&a]);
        a.ok("mkdir mnt/dfs/{all,try,small}; dfs policy set mnt/dfs/all --snapshots none; dfs quota set mnt/dfs/small --bytes 1MiB");
        a.ok(EVERYTHING);
        let before = manifest(&a, "mnt/dfs/all");
        a.ok("dfs snapshot keep none; dfs clone mnt/dfs/all mnt/dfs/try; dfs snapshot create s; rm -r mnt/dfs/all");
        a.ok("dfs clone mnt/dfs/all mnt/dfs/again --at s; dfs snapshot remove s; dfs forget mnt/dfs/all || true");
        for copy in ["mnt/dfs/try/all", "mnt/dfs/again"] {
            assert_eq!(manifest(&a, copy), before, "{copy}");
        }
        a.fails("dfs clone mnt/dfs/again mnt/dfs/small", "MiB under");
        a.fails(
            "dfs clone mnt/dfs/again/small mnt/dfs/again/large",
            "exists",
        );
        a.fails("dfs clone mnt/dfs/all mnt/dfs/x", "--at");
        a.fails("dfs clone mnt/dfs/again mnt/dfs/x/y", "does not exist");
        a.ok("test -z \"$(ls -A mnt/dfs/small)\"; dfs check");
        kill(&a, "minion");
        a.ok("dfs clone mnt/dfs/again mnt/dfs/again/inside; test -s mnt/dfs/again/inside/large");
        a.until("test $(dfs snapshot list | wc -l) = 1");
    }

    #[test]
    fn a_clone_appears_whole_after_its_command_and_the_leader_are_killed() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        a.ok("dfs master lead a; cd mnt/dfs; mkdir -p 0/a; for n in {1..500}; do : > 0/a/$n; done
              for n in 1 2 3; do mkdir $n; dfs clone $((n - 1)) $n/a; dfs clone $((n - 1)) $n/b; done");
        let mut watching =
            b.start("until ls -A mnt/dfs | grep -E 'dfs-clone|copy' > seen; do :; done");
        let mut cloning = a.start("exec dfs clone mnt/dfs/3 mnt/dfs/copy");
        wait::until(wait::PATIENCE, "the clone begins", || {
            !watching.runs() || !cloning.runs()
        });
        assert!(cloning.runs(), "{}", cloning.end(wait::PATIENCE).output);
        cloning.kill();
        kill(&a, "master");
        b.ok("grep dfs-clone seen");
        b.until("test -e mnt/dfs/copy");
        b.ok("test $(find mnt/dfs/copy -type f | wc -l) = 4000; test \"$(ls -A mnt/dfs | xargs)\" = '0 1 2 3 copy'");
    }
}
