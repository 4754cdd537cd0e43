//! Two mounts share a git repository, an SQLite database and a maildir, with three masters.
//!
//! The *laptop* fails at random instants while the *office* works on. colleagues.py has the programs
//! and their checks. It needs python3, git and sqlite3.

use dfs_tests::{
    cluster::{Machine, Machines},
    kernel, long, process,
    shell::{self, Running},
    wait,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{fs, path::PathBuf, time::Duration};

/// Removes the settings that the harness gives to each master.
const DEFAULTS: &str = "unset ${!DFS_MASTER_@}";

#[derive(Clone, Copy, Debug)]
enum Fault {
    Frozen,
    CutOff,
    /// The serving process dies, and its successor starts at the end of the fault.
    Killed,
}

/// The running programs of both mounts.
struct Programs {
    notes: PathBuf,
    running: Vec<(String, Running)>,
}

impl Programs {
    fn start(office: &Machine, laptop: &Machine) -> Programs {
        let notes = office.root().with_file_name("notes");
        fs::create_dir(&notes).expect("is made");
        fs::write(notes.join("colleagues.py"), include_str!("colleagues.py")).expect("writes");
        office.ok(&command("office", "setup"));
        let mut running = Vec::new();
        for (side, machine) in [("office", office), ("laptop", laptop)] {
            for program in ["git", "sqlite", "mail"] {
                running.push((
                    format!("{side}-{program}"),
                    machine.start(&command(side, program)),
                ));
            }
        }
        Programs { notes, running }
    }

    fn set(&self, flag: &str) {
        fs::write(self.notes.join(flag), "").expect("writes");
    }

    fn clear(&self, flag: &str) {
        fs::remove_file(self.notes.join(flag)).expect("is set");
    }

    /// Waits until each program has acknowledged another step.
    fn await_progress(&mut self) {
        let read = |name: &str| fs::read_to_string(self.notes.join(name)).unwrap_or_default();
        let before: Vec<String> = self.running.iter().map(|(name, _)| read(name)).collect();
        for ((name, mut program), before) in
            std::mem::take(&mut self.running).into_iter().zip(before)
        {
            let mut has_moved = || (!program.runs() || read(&name) != before).then_some(());
            // Git's locks are not fair. On a busy machine, one side can lose each race for the branch.
            let moved = wait::poll(wait::PATIENCE / 3, &mut has_moved).or_else(|| {
                self.set(&format!("{name}-loses"));
                let moved = wait::poll(wait::PATIENCE * 2 / 3, has_moved);
                self.clear(&format!("{name}-loses"));
                moved
            });
            assert!(
                program.runs(),
                "{name} has failed: {}",
                program.end(wait::PATIENCE).output
            );
            assert!(
                moved.is_some(),
                "{name} is stuck; its last error: {}",
                read(&format!("{name}.error"))
            );
            self.running.push((name, program));
        }
    }

    fn end(self) {
        self.set("over");
        for (_, program) in self.running {
            program.end(shell::PATIENCE).assert_success();
        }
    }
}

fn command(side: &str, program: &str) -> String {
    format!("exec python3 ../notes/colleagues.py {side} {program}")
}

/// Runs `meanwhile` during a fault of the laptop's mount.
fn strike(laptop: &Machine, fault: Fault, meanwhile: impl FnOnce()) {
    let pid = fs::read_to_string(laptop.root().join("run/dfs/mount.pid")).expect("is mounted");
    let supervisor = pid.trim().parse().expect("is a number");
    let serving = process::child_of(supervisor).expect("the mount runs");
    let signal = |pid, signal| kernel::signal(pid, signal).expect("the mount runs");
    match fault {
        Fault::Frozen => {
            signal(serving, libc::SIGSTOP);
            meanwhile();
            signal(serving, libc::SIGCONT);
        }
        Fault::CutOff => {
            laptop.ok("tc qdisc add dev eth0 root pfifo limit 0");
            meanwhile();
            laptop.ok("tc qdisc del dev eth0 root");
        }
        Fault::Killed => {
            signal(supervisor, libc::SIGSTOP);
            signal(serving, libc::SIGKILL);
            meanwhile();
            signal(supervisor, libc::SIGCONT);
        }
    }
}

fn work_through_faults(cluster: u64, instants: usize) {
    let watch = wait::Stopwatch::start();
    let (_machines, [office, beta, gamma, laptop]) =
        Machines::named(["office", "beta", "gamma", "laptop"]);
    office.ok(&format!("{DEFAULTS}; dfs init"));
    for machine in [&beta, &gamma] {
        let join = office.ok("dfs invite all");
        machine.ok(&format!(
            "{DEFAULTS}; {}",
            join.replace("dfs join", "dfs join --no-mount")
        ));
    }
    office.until("dfs master list | grep '3 of 3 answer'");
    laptop.ok(&office.ok("dfs invite client --squash-root=no"));
    let (mut programs, mut random) = (
        Programs::start(&office, &laptop),
        StdRng::seed_from_u64(cluster),
    );
    programs.await_progress();
    let faults = [Fault::CutOff, Fault::Frozen, Fault::Killed]
        .into_iter()
        .cycle();
    for (round, fault) in faults.take(instants).enumerate() {
        let length_ms = match fault {
            _ if long() => 3_000..45_000,
            // This just outlasts a write lease.
            Fault::CutOff => 10_000..12_000,
            _ => 3_000..5_000,
        };
        let length = Duration::from_millis(random.random_range(length_ms));
        println!(
            "round {round} of cluster {cluster}, at {:.0?}: {fault:?} for {length:?}",
            watch.elapsed()
        );
        programs.set("burst");
        wait::last(Duration::from_millis(random.random_range(300..1_200)));
        programs.set("away");
        strike(&laptop, fault, || {
            programs.clear("burst");
            wait::last(length);
        });
        programs.clear("away");
        programs.await_progress();
    }
    programs.end();
    // The first sync may report work that was set aside.
    laptop.until("sync mnt/dfs");
    office.until(&command("office", "check"));
    if long() {
        laptop.ok(&command("laptop", "check"));
    }
    // A mount that thaws may eject a minion. Its next block gets the third copy after 20 s.
    // Any other fault must fail at once, before a repair hides it.
    let passing = "rows of the tables|is under-replicated: 2 good|faults? left";
    office.ok(&format!(
        "dfs check > said || {{ test $? = 4 && ! grep -Ev '{passing}' said; }}"
    ));
    office.until("dfs check");
    println!(
        "{instants} faults in cluster {cluster} passed after {:.0?}",
        watch.elapsed()
    );
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_mount_that_returns_late_damages_no_repository_database_or_maildir() {
        let (clusters, instants) = if long() { (5, 20) } else { (1, 3) };
        std::thread::scope(|scope| {
            for cluster in 0..clusters {
                scope.spawn(move || work_through_faults(cluster, instants));
            }
        });
    }
}
