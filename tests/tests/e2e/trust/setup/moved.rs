//! A master that is recovered on another machine, and the return of its old machine.

use super::search::join_lines;
use dfs_tests::cluster::{Machine, Machines};

/// Kills a daemon that `dfs init` or `dfs join` has started.
fn kill(machine: &Machine, daemon: &str) {
    machine.ok(&format!("kill -KILL $(cat run/dfs/{daemon}.pid)"));
    machine.until(&format!("flock -n var/lib/dfs/{daemon}/lock true"));
}

/// Starts a daemon. Its output and then its exit code appear in the file `NAME.out`.
fn start(machine: &Machine, name: &str, line: &str) {
    machine.ok(&format!(
        "setsid bash -c '{line}; echo exit $?' > {name}.out 2>&1 < /dev/null &"
    ));
}

fn await_standbys(master: &Machine, hosts: &str) {
    master.until(&format!(
        "test $(dfs status --details | grep -cE '^  minion [0-9]+ on ({hosts}): ') = 2"
    ));
}

mod as_root {
    use super::*;

    #[test]
    fn a_replaced_master_acknowledges_no_change_and_stops() {
        let (_machines, [alpha, beta, gamma, delta]) =
            Machines::named(["alpha", "beta", "gamma", "delta"]);
        let said = alpha.ok("dfs init --masters 1");
        let [second, third] = join_lines(&said);
        beta.ok(second);
        await_standbys(&alpha, "alpha|beta");
        gamma.ok(third);
        alpha.ok("dfs authority export ../delta/saved; echo old > mnt/dfs/old; sync mnt/dfs/old");
        alpha.until("test ! -e var/lib/dfs/minion/keepsake/manifest");
        await_standbys(&alpha, "beta|gamma");
        kill(&alpha, "master");

        let [from, also, to] = [&beta, &gamma, &delta].map(|machine| machine.host().address());
        delta.ok(&format!(
        "dfs-master recover --from {from}:7500,{also}:7500 --data var/lib/dfs/master --authority saved"
    ));
        start(&delta, "master", "dfs-master --listen 0.0.0.0:7400");
        delta.until("dfs identity list");
        delta.ok("dfs status; dfs invite");
        for machine in [&beta, &gamma] {
            kill(machine, "minion");
            let line = format!("dfs-minion --config etc/dfs/minion.toml --master {to}:7400");
            start(machine, "minion", &line);
        }
        await_standbys(&delta, "beta|gamma");

        // The old machine returns, at first without a route to the others.
        for machine in [&beta, &gamma] {
            alpha.host().lose(machine.host());
        }
        start(&alpha, "master", "dfs-master --config etc/dfs/master.toml");
        alpha.until("dfs status | grep 'changes wait'");
        alpha.until("grep old mnt/dfs/old");
        start(
            &alpha,
            "writer",
            "echo new > mnt/dfs/new && sync mnt/dfs/new",
        );
        alpha.until("dfs mounts | grep 'may have been replaced'");
        alpha.host().find(beta.host());
        alpha.until("grep 'exit 1' master.out");
        alpha.ok("grep 'was replaced' master.out; test ! -s writer.out");

        // With a route, the master stops before it serves.
        alpha.ok("rm var/lib/dfs/master/replaced");
        let said = alpha.fails("dfs-master --config etc/dfs/master.toml", "was replaced");
        assert!(!said.contains("serving"), "{said}");
    }
}
