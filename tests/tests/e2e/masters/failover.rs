//! The pause of two busy mounts when the leader fails or hands over.

use super::{kill, leader, masters, start, three_lines, under_load, until_whole};
use dfs_tests::{
    cluster::{Machine, Machines},
    long, wait,
};
use std::time::Duration;

const FAILOVER: Duration = Duration::from_secs(3);
const FAILOVER_WITH_A_MOUNT: Duration = Duration::from_secs(4);
const HANDOVER: Duration = Duration::from_millis(500);
const NAMES: [&str; 7] = ["alpha", "beta", "gamma", "one", "two", "three", "four"];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    Killed,
    Frozen,
    CutOff,
    PowerLost,
    DiskFull,
    Handover,
}

/// Three machines with only a master, each on a small disk; two with a minion and a mount; two with a minion.
fn build(all: &[Machine; 7]) {
    for master in &all[..3] {
        master.ok("mkdir -p var/lib/dfs/master; mount -t tmpfs -o size=96m,mode=700 tmpfs var/lib/dfs/master");
    }
    all[0].ok("dfs init --no-minion --no-mount");
    let roles = ["master", "master", "machine", "machine", "minion", "minion"];
    for (machine, role) in all[1..].iter().zip(roles) {
        machine.ok(&all[0].ok(&format!("dfs invite {role}")));
    }
    until_whole(&all[0]);
    all[0].until("dfs status --check");
}

/// Fills the leader's disk until it resigns. It may first regain space by dropping a log segment.
fn fill_disk(victim: &Machine, name: &str, witness: &Machine) {
    let successor = || {
        let mut all = masters(witness).into_iter();
        all.find(|one| one["role"] == "leader" && one["machine"] != name)
    };
    wait::until(wait::PATIENCE, "a handover for a full disk", || {
        victim.ok("cat /dev/zero >> var/lib/dfs/master/filler || true");
        wait::poll(FAILOVER, successor).is_some()
    });
}

fn strike(all: &[Machine; 7], fault: Fault) {
    let name = leader(&all[0]);
    let at = NAMES
        .iter()
        .position(|one| *one == name)
        .expect("one of ours");
    let (victim, witness) = (&all[at], &all[(at + 1) % 3]);
    let others = || all.iter().filter(|one| one.root() != victim.root());
    let is_apart = matches!(fault, Fault::CutOff | Fault::PowerLost);
    if is_apart {
        // One command, so that all links fail at nearly the same moment.
        victim.ok("tc qdisc add dev eth0 root pfifo limit 0");
    }
    match fault {
        Fault::Killed | Fault::PowerLost => kill(victim, "master"),
        Fault::Frozen => drop(victim.ok("kill -STOP $(< run/dfs/master.pid)")),
        Fault::DiskFull => fill_disk(victim, &name, witness),
        Fault::Handover => drop(witness.ok(&format!("dfs master lead {}", NAMES[(at + 1) % 3]))),
        Fault::CutOff => {}
    }
    witness.until(&format!(
        "dfs master list | grep ' leader ' | grep -v ^{name}"
    ));
    wait::last(Duration::from_secs(if long() && fault == Fault::Frozen {
        30
    } else {
        3
    }));
    if is_apart {
        victim.ok("tc qdisc del dev eth0 root");
    }
    match fault {
        Fault::Killed | Fault::PowerLost => start(victim, "master"),
        Fault::Frozen => drop(victim.ok("kill -CONT $(< run/dfs/master.pid)")),
        Fault::DiskFull => drop(victim.ok("rm var/lib/dfs/master/filler")),
        Fault::CutOff | Fault::Handover => {}
    }
    others().take(2).for_each(until_whole);
}

mod alone_as_root {
    use super::*;

    #[test]
    #[ignore = "needs an optimized build and idle processors"]
    fn the_loss_of_the_leader_with_its_minion_and_mount_is_a_short_pause() {
        let (_machines, [alpha, beta, gamma]) = Machines::named(["alpha", "beta", "gamma"]);
        three_lines([&alpha, &beta, &gamma]);
        // Sessions that began with one master first outlast their long leases.
        under_load([&beta], 0, || wait::last(Duration::from_secs(8)));
        alpha.ok("dfs master lead alpha");
        wait::forget_stalls();
        let stalls = under_load([&beta], 1, || {
            // The mount dies with read leases on the survivor's directory.
            alpha.ok("ls -l mnt/dfs mnt/dfs/beta || true
                tc qdisc add dev eth0 root pfifo limit 0; kill -9 $(cat run/dfs/{master,minion,mount}.pid)");
            beta.until("dfs master list | grep ' leader ' | grep -v ^alpha");
            beta.ok("echo later > mnt/dfs/later; sync mnt/dfs/later");
        });
        println!("{:?} in {}", stalls.longest, stalls.what);
        let limit = FAILOVER_WITH_A_MOUNT + wait::stood_still();
        assert!(stalls.longest < limit, "{stalls:?}");
        gamma.ok("grep later mnt/dfs/later");
    }

    #[test]
    fn every_failure_of_the_leader_is_a_short_pause() {
        use Fault::{CutOff, DiskFull, Frozen, Handover, Killed, PowerLost};
        let (_machines, all) = Machines::named(NAMES);
        build(&all);
        let mounts = [&all[3], &all[4]];
        // Sessions that began with one master first outlast their long leases.
        let usual = under_load(mounts, 0, || wait::last(Duration::from_secs(8))).longest;
        let faults = [Killed, Frozen, CutOff, PowerLost, DiskFull, Handover]
            .into_iter()
            .cycle();
        for (round, fault) in (1..).zip(faults.take(if long() { 120 } else { 6 })) {
            wait::forget_stalls();
            let stalls = under_load(mounts, round, || strike(&all, fault));
            println!(
                "{fault:?}: {:?} in {}; usually {usual:?}",
                stalls.longest, stalls.what
            );
            let limit = if fault == Handover {
                HANDOVER + usual
            } else {
                FAILOVER
            };
            assert!(
                stalls.longest < limit + wait::stood_still(),
                "{fault:?}: {stalls:?}"
            );
        }
        all[0].ok("dfs check");
        for master in &all[..3] {
            master.ok("umount -l var/lib/dfs/master");
        }
    }
}
