//! A secured cluster of an earlier build is upgraded machine by machine, and grows to three masters.

use super::{kill, leader, start, under_load, until_whole};
use dfs_tests::{cluster::Machines, shell};

/// The last build with one master whose protocol is still supported.
const EARLIER: &str = "4455e92";

/// The folder of its programs: `DFS_EARLIER_BIN`, or else a build.
fn earlier_programs() -> String {
    std::env::var("DFS_EARLIER_BIN").unwrap_or_else(|_| {
        let folder = format!("{}/{EARLIER}", env!("CARGO_TARGET_TMPDIR"));
        let building = shell::start(&format!(
            "mkdir -p '{folder}'; git -C '{}/..' archive {EARLIER} | tar -C '{folder}' -x; cd '{folder}'
             cargo build --quiet --locked --bins --target-dir target -p=dfs-{{master,minion,fuse,cli}}",
            env!("CARGO_MANIFEST_DIR")
        ));
        building.end(shell::PATIENCE * 8).assert_success();
        format!("{folder}/target/debug")
    })
}

mod as_root {
    use super::*;

    #[test]
    #[ignore = "needs a build of an earlier commit"]
    fn a_cluster_with_one_master_is_upgraded_and_grows_under_load() {
        let earlier = |script: &str| format!("PATH='{}':$PATH; {script}", earlier_programs());
        let (_machines, [alpha, beta, gamma]) = Machines::named(["alpha", "beta", "gamma"]);
        alpha.ok(&earlier("dfs init"));
        for machine in [&beta, &gamma] {
            machine.ok(&earlier(&alpha.ok(&earlier("dfs invite"))));
        }
        gamma.ok("seq 100000 > mnt/dfs/numbers; sync mnt/dfs/numbers");
        for (round, (machine, busy)) in
            (0..).zip([(&alpha, &beta), (&beta, &gamma), (&gamma, &alpha)])
        {
            under_load([busy], round, || {
                if round == 0 {
                    kill(machine, "master");
                    start(machine, "master");
                    alpha.until("dfs status --check");
                }
                alpha.fails("dfs invite master", "earlier build");
                kill(machine, "minion");
                start(machine, "minion");
                machine.ok("dfs umount mnt/dfs");
                start(machine, "mount");
                machine.until("seq 100000 | cmp - mnt/dfs/numbers; dfs status --check");
            });
        }
        under_load([&alpha, &beta, &gamma], 3, || {
            for machine in [&beta, &gamma] {
                machine.ok(&alpha.ok("dfs invite master"));
            }
            until_whole(&alpha);
            kill(&alpha, "master");
            assert_ne!(leader(&beta), "alpha");
            start(&alpha, "master");
            until_whole(&beta);
        });
        beta.until("dfs status --check");
        beta.ok("dfs check");
    }
}
