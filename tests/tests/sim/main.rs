//! Deterministic simulation of a whole cluster on one thread, with simulated disks, clocks and
//! network.
//!
//! The masters, minions and clients run as libraries. The same seed gives the same run.
//!
//! `DFS_SEED=7 cargo test -p dfs-tests --test sim one_seed -- --ignored --nocapture` repeats a run
//! and shows its log.
//!
//! `DFS_SEEDS=200 cargo test -p dfs-tests --test sim storms` tries more seeds, starting at
//! `DFS_SEED`.

mod book;
mod client;
mod commits;
mod deposed;
mod distance;
mod faults;
mod halves;
mod invariants;
mod losses;
mod machine;
mod margin;
mod masters;
mod names;
mod network;
mod newcomers;
mod progress;
mod run;
mod scenarios;
mod shared;
mod survey;
mod tenants;
mod world;
mod years;

use dfs_host::{
    clock::{Clock, SystemClock},
    logs,
};
use dfs_tests::wait::Stopwatch;
use run::{run, run_commits, run_directed, run_loss, run_years};
use world::Kind;

use std::{
    process::{Command, Output},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

fn from_environment(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{name}={text}: write a number")))
}

/// The log filter of every run. It is fixed because logging draws from the shared random source.
const LOGGED: &str = "info,sim=debug,dfs_master=debug,dfs_minion=debug,dfs_client=debug,\
                      dfs_proto=debug,tarpc=off,openraft=error,turmoil=off";

/// The value of `DFS_SCENARIO` for a run with random faults.
const STORM: &str = "";

/// The value of `DFS_SCENARIO` for a storm with a volume.
const TAKEOVERS: &str = "takeovers";

/// The value of `DFS_SCENARIO` for power cuts amid the commits of a database.
const COMMITS: &str = "commits";

/// The value of `DFS_SCENARIO` for an ageing cluster, before its number of periods.
const YEARS: &str = "years-";

/// Odd seeds have one master and even seeds three, unless `DFS_MASTERS` names the number.
fn masters(seed: u64) -> usize {
    let count = from_environment("DFS_MASTERS").unwrap_or(3 - seed % 2 * 2);
    usize::try_from(count).expect("is small")
}

/// Seeds 3 and 4 of every four work in one shared tree. Of every sixteen, 6 and 13 have only slow links, and 9 and
/// 10 a volume. `DFS_SHARED` and `DFS_SLOW` override that with 0 or 1, and the scenario [`TAKEOVERS`] does.
fn kind(seed: u64, scenario: &str) -> Kind {
    let chosen = ["DFS_SLOW", "DFS_SHARED"].map(from_environment);
    match chosen {
        _ if scenario == TAKEOVERS => Kind::Volume,
        _ if scenario == COMMITS => Kind::Commits,
        [Some(1..), _] => Kind::Slow,
        [_, Some(1..)] => Kind::Shared,
        [None, None] if matches!(seed % 16, 9 | 10) => Kind::Volume,
        [None, _] if matches!(seed % 16, 6 | 13) => Kind::Slow,
        [_, None] if matches!(seed % 4, 0 | 3) => Kind::Shared,
        _ => Kind::Separate,
    }
}

/// The command that repeats a run.
fn repeat(seed: u64, scenario: &str) -> String {
    let chosen = kind(seed, scenario);
    let [shared, slow] = [Kind::Shared, Kind::Slow].map(|one| u8::from(chosen == one));
    let masters = masters(seed);
    let kind = match scenario {
        STORM | TAKEOVERS if chosen == Kind::Volume => {
            format!("DFS_MASTERS={masters} DFS_SCENARIO={TAKEOVERS}")
        }
        STORM => format!("DFS_MASTERS={masters} DFS_SHARED={shared} DFS_SLOW={slow}"),
        name => format!("DFS_SCENARIO={name}"),
    };
    format!(
        "DFS_SEED={seed} {kind} cargo test -p dfs-tests --test sim one_seed -- --ignored --nocapture"
    )
}

/// Runs a seed in its own process, and saves its log on failure.
///
/// A runtime's task drop order depends on how many tasks the process has had before.
fn run_apart(seed: u64, scenario: &str) -> (bool, String) {
    let program = std::env::current_exe().expect("this test has a file");
    let ran = Command::new(program)
        .args(["--exact", "one_seed", "--ignored", "--nocapture"])
        .env("DFS_SEED", seed.to_string())
        .env("DFS_SCENARIO", scenario)
        .env("RUST_BACKTRACE", "0")
        .output();
    let Output {
        status,
        stdout,
        stderr,
    } = ran.expect("it starts");
    let summary = String::from_utf8_lossy(&stdout);
    let line = summary.lines().find(|line| line.starts_with("seed "));
    let mut line = line.unwrap_or("no summary line").to_owned();
    if !status.success() {
        let log = format!("{}/sim-{seed}{scenario}.log", env!("CARGO_TARGET_TMPDIR"));
        std::fs::write(&log, &stderr).expect("writes the log");
        let stderr = String::from_utf8_lossy(&stderr);
        let why = stderr.lines().filter(|line| line.contains("ERROR"));
        let why: Vec<&str> = why.take(3).collect();
        line = format!(
            "{line}\n{}\nfull log: {log}\nrepeat it: {}",
            why.join("\n"),
            repeat(seed, scenario)
        );
    }
    (status.success(), line)
}

/// Runs `count` seeds starting at `first`, one per processor at a time. Returns the failures.
fn run_all(first: u64, count: u64, scenario: &str) -> Vec<String> {
    let (next, broken) = (AtomicU64::new(first), Mutex::new(Vec::new()));
    let processors = std::thread::available_parallelism().map_or(2, usize::from);
    let take_turns = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + count {
                return;
            }
            let watch = Stopwatch::start();
            let (well, summary) = run_apart(seed, scenario);
            println!("{summary}, {:.1} s here", watch.elapsed().as_secs_f64());
            if !well {
                broken.lock().expect("no panic under it").push(summary);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..processors {
            scope.spawn(take_turns);
        }
    });
    broken.into_inner().expect("no panic under it")
}

/// Runs a scenario with one seed, or with more in the long form.
fn run_scenario(name: &str) {
    let (first, count) = match dfs_tests::long() {
        true => (today() * 1000, 20),
        false => (2, 1),
    };
    let first = from_environment("DFS_SEED").unwrap_or(first);
    let broken = run_all(first, from_environment("DFS_SEEDS").unwrap_or(count), name);
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// Runs the single seed in `DFS_SEED`, as a storm or with `DFS_SCENARIO`.
#[test]
#[ignore = "run with DFS_SEED"]
fn one_seed() {
    let seed = from_environment("DFS_SEED").unwrap_or(1);
    let scenario = std::env::var("DFS_SCENARIO").unwrap_or_default();
    let periods = scenario
        .strip_prefix(YEARS)
        .map(|n| n.parse().expect("a number"));
    let loss = losses::named(&scenario);
    let kind = kind(seed, &scenario);
    let steps =
        (![STORM, TAKEOVERS, COMMITS].contains(&&*scenario) && periods.is_none() && loss.is_none())
            .then(|| scenarios::named(&scenario));
    // Uses a fresh thread, which has not yet read the clock or drawn random bytes.
    let one = std::thread::Builder::new()
        .stack_size(16 << 20)
        .spawn(move || {
            machine::simulate(seed);
            logs::init(logs::LogFormat::Human, LOGGED);
            match (periods, loss) {
                _ if kind == Kind::Commits => run_commits(seed),
                (Some(periods), _) => run_years(seed, periods),
                (_, Some((loss, is_coded))) => run_loss(loss, is_coded),
                _ => steps.map_or_else(|| run(seed, masters(seed), kind), run_directed),
            }
        });
    let report = one.expect("starts").join().expect("see the panic above");
    println!("seed {seed}: {report}");
    assert!(
        report.violations.is_empty(),
        "{}\nrepeat it: {}",
        report.violations.join("\n"),
        repeat(seed, &scenario)
    );
}

/// The seeds of the first tier.
#[test]
fn one_master_and_three_each_survive_a_storm() {
    let broken = run_all(1, 2, STORM);
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let (well, summary) = run_apart(2, STORM);
    assert!(well, "{summary}");
    assert_eq!(run_apart(2, STORM), (well, summary));
}

#[test]
fn no_change_of_a_former_owner_reaches_a_volume() {
    run_scenario(TAKEOVERS);
}

#[test]
fn no_power_cut_amid_a_commit_loses_an_acknowledged_one() {
    run_scenario(COMMITS);
}

/// Two months, or in the long form half a year on ten seeds.
#[test]
fn months_of_changes_in_place_level_off() {
    let (first, count, periods) = match dfs_tests::long() {
        true => (today() * 1000, 10, 11),
        false => (20, 1, 3),
    };
    let first = from_environment("DFS_SEED").unwrap_or(first);
    let count = from_environment("DFS_SEEDS").unwrap_or(count);
    let broken = run_all(first, count, &format!("{YEARS}{periods}"));
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// Days since 1970.
fn today() -> u64 {
    let days = SystemClock.wall().as_nanos() / (86_400 * 1_000_000_000);
    u64::try_from(days).expect("after 1970")
}

#[test]
fn storms_break_no_invariant_and_the_cluster_recovers() {
    // The long form tries different seeds each day.
    let (first, count) = match dfs_tests::long() {
        true => (today() * 1000, 1000),
        false => (3, 4),
    };
    let first = from_environment("DFS_SEED").unwrap_or(first);
    let count = from_environment("DFS_SEEDS").unwrap_or(count);
    let watch = Stopwatch::start();
    let broken = run_all(first, count, STORM);
    let each = watch.elapsed().as_secs_f64() / count as f64;
    println!("{count} seeds from {first} on, one in {each:.2} s");
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}
