//! Two servers and a witness. The integration tests cut their power and their links.

mod as_root {
    use super::super::search::join_lines;
    use dfs_tests::cluster::{Machine, Machines};

    const HEALTHY: &str = "dfs status --check; dfs master list | grep '3 of 3'";

    fn loses_a_minion(first: &Machine, second: &Machine) {
        first.until(HEALTHY);
        first.ok("mkdir mnt/dfs/own; dfs policy set mnt/dfs/own --copies 2");
        second.ok("kill -KILL $(< run/dfs/minion.pid)");
        first.ok("for file in mnt/dfs/{,own/}numbers; do seq 100000 > $file; sync $file; done");
        first.until("dfs status | grep '^weakened'; dfs status | grep 'new data has one copy'");
    }

    #[test]
    fn init_with_two_copies_invites_a_witness_and_writes_go_on_with_one_minion() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        a.ok("dfs init; dfs init --copies 2");
        let output = a.ok("dfs init");
        assert!(output.contains("on the witness"), "{output}");
        let [second, witness] = join_lines(&output);
        b.ok(second);
        c.ok(&format!("{witness}; test ! -e run/dfs/minion.pid"));
        a.fails("dfs init --copies 3", "dfs policy set");
        a.until(HEALTHY);
        a.ok("dfs master lead c");
        a.until("dfs master list | grep -w leader | grep -vw c");
        loses_a_minion(&a, &b);
    }

    #[test]
    fn a_policy_of_the_root_has_the_same_effect() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        b.ok(join_lines::<2>(&a.ok("dfs init"))[0]);
        c.ok(&a.ok("dfs invite master"));
        a.until("dfs policy set mnt/dfs --copies 2 --copies-min 1");
        loses_a_minion(&a, &b);
    }
}
