//! A secured cluster of the previous release is upgraded machine by machine, and grows to three masters.
//!
//! scripts/earlier-builds reads the commit from this file.

use super::{kill, leader, start, three_lines, under_load, until_whole};
use dfs_proto::{checksum::Crc32c, wire::PROTOCOL_VERSION};
use dfs_tests::{
    cluster::{Machine, Machines},
    shell::Running,
};
use std::path::Path;

/// The newest release.
const NEWEST: &str = "b9322cfd";

/// The folder of its programs: `DFS_NEWEST_BIN`, or else that of the script.
fn programs() -> String {
    let built = || format!("{}/../earlier/{NEWEST}", env!("CARGO_TARGET_TMPDIR"));
    let folder = std::env::var("DFS_NEWEST_BIN").unwrap_or_else(|_| built());
    assert!(
        Path::new(&folder).is_dir(),
        "{folder} is missing: run scripts/earlier-builds"
    );
    folder
}

/// Replaces a daemon by a listener that answers each handshake as the release before the previous one does.
fn pose_as_too_old(machine: &Machine, daemon: &str, port: u16) -> Running {
    // A welcome, and the answer to an inquiry. Their revision is read before their body.
    let [welcome, authorities] = [2, 5].map(|kind| {
        let [low, high] = PROTOCOL_VERSION.to_le_bytes();
        let head = [0xd5, b'd', b'f', b's', low, high, kind, 18, 0, 0, 0, 0];
        [&head[..], &Crc32c::of(&head).0.to_le_bytes()].concat()
    });
    kill(machine, daemon);
    let listener = machine.start(&format!(
        r#"exec python3 -c '
import socketserver
class Old(socketserver.BaseRequestHandler):
    def handle(self):
        head = self.request.recv(4096)
        if head[1:4] == b"dfs":
            self.request.sendall(bytes({welcome:?} if head[6] == 1 else {authorities:?}))
socketserver.ThreadingTCPServer.allow_reuse_address = True
server = socketserver.ThreadingTCPServer(("", {port}), Old)
open("listens-{port}", "w")
server.serve_forever()'"#
    ));
    machine.until(&format!("test -e listens-{port}"));
    listener
}

mod as_root {
    use super::*;

    #[test]
    fn daemons_of_an_older_release_do_not_pass_for_lost() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        a.ok("dfs backup saved; dfs authority export authority");
        let _masters = [&b, &c].map(|machine| pose_as_too_old(machine, "master", 7400));
        let step = "upgrade all machines to 0.6.0 first";
        a.until(&format!("grep '{step}' <(dfs status 2>&1)"));
        kill(&a, "master");
        a.fails(
            "dfs-master recover --alone --data $PWD/var/lib/dfs/master",
            step,
        );
        let _minion = pose_as_too_old(&b, "minion", 7500);
        a.fails(
            "dfs restore saved --data $PWD/restored --authority authority",
            step,
        );
        a.ok("! grep -s 'made.: true' restored/dfs-master");
    }

    #[test]
    fn a_group_is_upgraded_under_load_without_a_remount() {
        let earlier = programs();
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
                for daemon in ["master", "minion"] {
                    kill(machine, daemon);
                    start(machine, daemon);
                }
                until_whole(machine);
                // Each command must understand the leader and the mount of the other release.
                for one in &all {
                    for dfs in [format!("'{earlier}'/dfs"), "dfs".to_owned()] {
                        one.ok(&format!("cd mnt/dfs; for words in 'master list' 'machine list' history du; do {dfs} $words; done"));
                    }
                }
                machine.ok("cp --remove-destination $DFS_BIN/dfs{,-fuse} bin; dfs reload mnt/dfs");
                machine.ok(&format!("dfs master lead {name}"));
                machine.until("dfs status --check");
            }
            all[0].until("grep ^mark var/lib/dfs/identity/client/masters");
        });
        all[1].ok("dfs snapshot create first; ls mnt/dfs/.snapshot/first; dfs check; test ! -e mnt/dfs/dfs-conflicts");
        // The previous release would apply the log by other rules.
        all[0].until("grep '\"format\": 5' var/lib/dfs/master/dfs-master");
        kill(&all[0], "master");
        all[0].fails(
            "bin/dfs-master --config etc/dfs/master.toml",
            "has format 5",
        );
    }

    #[test]
    fn a_cluster_with_one_master_is_upgraded_and_grows_under_load() {
        let earlier = |script: &str| format!("PATH='{}':$PATH; {script}", programs());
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
