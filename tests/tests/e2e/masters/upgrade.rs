//! A secured cluster of an earlier build is upgraded machine by machine, and grows to three masters.
//!
//! scripts/earlier-builds reads the commits from the constants of this file.

use super::{kill, leader, start, under_load, until_whole};
use dfs_tests::cluster::Machines;
use std::path::Path;

/// The last build with one master whose protocol is still supported.
const EARLIER: &str = "4455e92";

/// The first release with groups of masters.
const FIRST_GROUP: &str = "a0225a8";

/// The newest release.
const NEWEST: &str = "fc74d0f4";

/// The folder of a commit's programs: the one in this environment variable, or else that of the script.
fn programs(commit: &str, variable: &str) -> String {
    let built = || format!("{}/../earlier/{commit}", env!("CARGO_TARGET_TMPDIR"));
    let folder = std::env::var(variable).unwrap_or_else(|_| built());
    assert!(
        Path::new(&folder).is_dir(),
        "{folder} is missing: run scripts/earlier-builds"
    );
    folder
}

mod as_root {
    use super::*;

    #[test]
    fn a_group_is_upgraded_under_load_without_a_remount() {
        upgrade_group(&programs(FIRST_GROUP, "DFS_FIRST_GROUP_BIN"), true);
    }

    #[test]
    fn the_newest_release_is_upgraded_under_load_without_a_remount() {
        upgrade_group(&programs(NEWEST, "DFS_NEWEST_BIN"), false);
    }

    /// The first release with groups has neither marks nor named snapshots.
    fn upgrade_group(earlier: &str, is_first: bool) {
        let (_machines, all) = Machines::named(["alpha", "beta", "gamma"]);
        let installed = |script: &str| {
            format!(
                "mkdir bin; cp '{earlier}'/dfs{{,-master,-minion,-fuse}} bin; PATH=$PWD/bin:$PATH DFS_BIN=$PWD/bin; {script}"
            )
        };
        let said = all[0].ok(&installed("dfs init"));
        for (line, machine) in said
            .lines()
            .filter(|line| line.starts_with("  sudo dfs join"))
            .zip(&all[1..])
        {
            machine.ok(&installed(line));
        }
        until_whole(&all[0]);
        all[1].ok("seq 500000 > numbers; dfs put numbers /; dfs get /numbers | cmp - numbers; dfs rm /numbers");
        under_load(all.each_ref(), 0, || {
            for (machine, name) in all.iter().zip(["alpha", "beta", "gamma"]) {
                if is_first {
                    machine.fails(
                        "cat var/lib/dfs/master/masters; grep ^mark var/lib/dfs/master/masters",
                        "lineage",
                    );
                }
                for daemon in ["master", "minion"] {
                    kill(machine, daemon);
                    if is_first && (name, daemon) == ("gamma", "master") {
                        all[0].fails("dfs snapshot create first", "upgrade");
                    }
                    start(machine, daemon);
                }
                until_whole(machine);
                machine.ok("cp --remove-destination $DFS_BIN/dfs{,-fuse} bin; dfs reload mnt/dfs");
                machine.ok(&format!("dfs master lead {name}"));
                machine.until("dfs status --check");
            }
            all[0].until("grep ^mark var/lib/dfs/identity/client/masters");
        });
        all[1].ok("dfs snapshot create first; ls mnt/dfs/.snapshot/first; dfs check; test ! -e mnt/dfs/dfs-conflicts");
    }

    #[test]
    fn a_cluster_with_one_master_is_upgraded_and_grows_under_load() {
        let earlier = |script: &str| {
            format!(
                "PATH='{}':$PATH; {script}",
                programs(EARLIER, "DFS_EARLIER_BIN")
            )
        };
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
