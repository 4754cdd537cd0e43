//! Groups of masters: failovers, changes of the members, and the loss of a majority.

mod commits;
mod console;
mod costs;
mod disks;
mod failover;
mod halves;
mod links;
mod machines;
mod members;
mod past;
mod private;
mod python;
mod room;
mod snapshots;
mod upgrade;
mod upkeep;
pub(crate) mod volumes;

use dfs_tests::{
    cluster::Machine,
    ledger::{Acknowledge, Scribe},
    stall::{Meter, Stalls},
    wait,
};
use serde_json::Value;
use std::sync::atomic::{AtomicBool, Ordering};

/// Starts an installed daemon again, as its unit would.
pub(crate) fn start(machine: &Machine, daemon: &str) {
    let (program, words) = match daemon {
        "mount" => ("fuse", "--retry $PWD/mnt/dfs"),
        _ => (daemon, ""),
    };
    machine.ok(&format!(
        "setsid dfs-{program} --config $PWD/etc/dfs/{daemon}.toml {words} < /dev/null >> var/log/dfs/{daemon}.log 2>&1 &
         echo $! > run/dfs/{daemon}.pid"
    ));
}

/// Kills an installed daemon, and waits until it has released its folder.
fn kill(machine: &Machine, daemon: &str) {
    let pids = machine.ok(&format!("pid=$(< run/dfs/{daemon}.pid); kill -STOP $pid; set -- $(pgrep -P $pid) $pid; kill -9 $@; echo $@"));
    for pid in pids.split_whitespace() {
        machine.until(&format!("! test -e /proc/{pid}/fd/1"));
    }
    // The last thread releases the folder's lock.
    machine.until(&format!(
        "! grep -qs '^State:.[^ZX]' /proc/$(< run/dfs/{daemon}.pid)/task/*/status"
    ));
}

/// The masters, as `dfs` on this machine lists them once a master leads.
fn masters(from: &Machine) -> Vec<Value> {
    from.until("dfs master list");
    from.json("master list").as_array().expect("a list").clone()
}

pub(crate) fn leader(from: &Machine) -> String {
    let leader = masters(from)
        .into_iter()
        .find(|one| one["role"] == "leader");
    leader.expect("one leads")["machine"]
        .as_str()
        .expect("a name")
        .to_owned()
}

/// Waits for three healthy voters, and no other master.
pub(crate) fn until_whole(from: &Machine) {
    from.until(
        "dfs master list > listed; grep -q '3 of 3 answer' listed; test $(wc -l < listed) = 5",
    );
}

/// Runs `faults` beside a writer and a meter on each mount. Nothing may fail or be lost.
fn under_load<const N: usize>(mounts: [&Machine; N], round: u32, faults: impl FnOnce()) -> Stalls {
    let over = AtomicBool::new(false);
    let meters = mounts.map(|machine| {
        let own = machine
            .mount()
            .join(machine.root().file_name().expect("has a name"));
        (
            Meter::start(&own),
            Scribe::new(&own, round, round.into(), Acknowledge::Fsync),
        )
    });
    let (meters, mut scribes): (Vec<_>, Vec<_>) = meters.into_iter().unzip();
    std::thread::scope(|scope| {
        let _ends = wait::Ends(&over);
        for scribe in &mut scribes {
            scope.spawn(|| {
                scribe
                    .work(|| over.load(Ordering::SeqCst))
                    .expect("programs see no error")
            });
        }
        faults();
    });
    let stalls: Vec<Stalls> = meters.into_iter().map(Meter::end).collect();
    for (scribe, stalls) in scribes.iter_mut().zip(&stalls) {
        assert!(scribe.done() > 0);
        assert_eq!(scribe.verify(), Vec::<String>::new());
        assert_eq!(stalls.errors, Vec::<String>::new());
    }
    stalls
        .into_iter()
        .max_by_key(|one| one.longest)
        .expect("there is a mount")
}

/// Runs the README's three lines.
pub(crate) fn three_lines(machines: [&Machine; 3]) {
    let said = machines[0].ok("sudo dfs init");
    let lines = said
        .lines()
        .filter(|line| line.starts_with("  sudo dfs join"));
    let said: Vec<String> = lines
        .zip(&machines[1..])
        .map(|(line, one)| one.ok(line))
        .collect();
    assert!(said[0].contains("waits for a third master"), "{said:?}");
    until_whole(machines[0]);
}

/// Gives the first machine the only master, and each a minion and a mount.
fn one_master(machines: &[&Machine]) {
    machines[0].ok("dfs init --masters 1");
    for other in &machines[1..] {
        other.ok(&machines[0].ok("dfs invite"));
    }
}
