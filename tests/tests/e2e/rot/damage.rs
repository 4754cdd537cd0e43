//! Corrupts each kind of daemon file in each way while the daemon is down, then restarts it.
//!
//! The daemon must either serve correct data or stop with an error that names the file. No
//! acknowledged change may be lost.

use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, long, pattern, shell, wait,
};
use std::{
    collections::BTreeSet,
    fmt, fs,
    path::{Path, PathBuf},
    time::Duration,
};

const FILES: usize = 6;
/// The size of a large file.
const LARGE: u64 = 1500 << 10;
/// Timeout for a daemon to start or refuse to start.
const REFUSES: Duration = Duration::from_secs(15);
/// Timeout for full recovery.
const REPAIRED: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Damage {
    /// One bit flipped in the middle of the used bytes.
    Flipped,
    /// A page of zeros.
    Zeroed,
    Halved,
    Removed,
    /// Replaced by an earlier version.
    Older,
    /// Replaced by the content of another file of the same kind.
    Swapped,
}

const DAMAGES: [Damage; 6] = [
    Damage::Flipped,
    Damage::Zeroed,
    Damage::Halved,
    Damage::Removed,
    Damage::Older,
    Damage::Swapped,
];

/// A daemon's reaction to the damage.
#[derive(PartialEq, Eq, Debug)]
enum Outcome {
    /// The daemon runs and all data is correct.
    Right,
    /// The daemon runs and reports some data as unreadable.
    Reported,
    /// The daemon refused to start, or stopped, with this message.
    Refused(String),
    /// This damage does not apply to the file.
    Inapplicable,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Right => write!(f, "runs"),
            Outcome::Reported => write!(f, "runs and reports unreadable data"),
            Outcome::Refused(said) => write!(f, "refused: {said}"),
            Outcome::Inapplicable => write!(f, "not applicable"),
        }
    }
}

/// A kind of file: its label, a path predicate, and a word that the error message must contain.
struct Kind {
    name: &'static str,
    is: fn(&str) -> bool,
    word: &'static str,
}

/// Returns the relative paths of all files below a folder.
fn files(folder: &Path) -> BTreeSet<String> {
    let said = shell::ok(&format!("cd {} && find . -type f", folder.display()));
    let names = said.lines().filter_map(|line| line.strip_prefix("./"));
    names.map(str::to_owned).collect()
}

/// Copies a quiescent folder.
fn copy(from: &Path, to: &Path) {
    let (from, to) = (from.display(), to.display());
    shell::ok(&format!("rm -rf {to} && cp -a --sparse=always {from} {to}"));
}

/// Damages one file in `data`, of which `older` is an earlier copy. Returns whether the damage
/// applied.
fn damage(how: Damage, data: &Path, name: &str, sibling: Option<&Path>, older: &Path) -> bool {
    let path = data.join(name);
    let mut bytes = fs::read(&path).expect("is there");
    let used = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |at| at + 1);
    let other = match how {
        Damage::Older => fs::read(older.join(name)).ok(),
        Damage::Swapped => sibling.and_then(|path| fs::read(path).ok()),
        _ => None,
    };
    match how {
        Damage::Flipped if used > 0 => bytes[used * 3 / 5] ^= 1,
        Damage::Zeroed if used > 0 => {
            let page = (used / 2) & !4095;
            bytes[page..used.min(page + 4096)].fill(0);
        }
        Damage::Halved if used > 1 => bytes.truncate(used / 2),
        Damage::Removed => {
            fs::remove_file(&path).expect("removed");
            return true;
        }
        _ => match other.filter(|other| *other != bytes) {
            Some(other) => bytes = other,
            None => return false,
        },
    }
    fs::write(&path, bytes).expect("written");
    true
}

struct Matrix {
    cluster: Cluster,
    /// The path, seed and length of each synced file.
    written: Vec<(PathBuf, u64, u64)>,
    aside: PathBuf,
}

impl Matrix {
    fn new() -> Matrix {
        let mut cluster = Cluster::of(Shape {
            mount: vec!["--cache-bytes=4MiB".into()],
            master: vec!["--log-segment=1MiB".into()],
            ..Shape::default()
        });
        cluster.announce(
            &[
                logs::MASTER_DOWN,
                logs::MINION_DOWN,
                logs::DAMAGE,
                logs::FATAL,
            ]
            .concat(),
        );
        let aside = cluster.folder().join("aside");
        fs::create_dir(&aside).expect("made");
        let mut matrix = Matrix {
            cluster,
            written: Vec::new(),
            aside,
        };
        matrix.write("old");
        // Unmounting seals the blocks.
        matrix.cluster.mounts[0].remount();
        matrix
    }

    /// Writes and syncs more files, both inline and large.
    fn write(&mut self, name: &str) {
        for number in 0..FILES {
            let bytes = if number % 2 == 0 {
                LARGE
            } else {
                700 * number as u64
            };
            let path = self.cluster.path().join(format!("{name}-{number}"));
            let seed = pattern::mix(self.written.len() as u64);
            pattern::write(&path, seed, bytes).expect("is written");
            self.written.push((path, seed, bytes));
        }
        let folder = fs::File::open(self.cluster.path()).expect("opens");
        folder.sync_all().expect("is synced");
        wait::until(REPAIRED, "up-to-date standby copies", || {
            let status = self.cluster.status();
            let whole = |one: &&dfs_proto::log::StandbyStatus| one.whole && one.behind == 0;
            status.standby_copies.iter().filter(whole).count() == 2
        });
    }

    /// Whether all files read back without EIO. Panics on wrong or missing bytes.
    fn reads_right(&self) -> bool {
        let read = |(path, seed, bytes): &(PathBuf, u64, u64)| {
            let verified = pattern::verify_uncached(path, *seed, *bytes);
            let refused = verified.err().map(|error| (error.raw_os_error(), error));
            match refused {
                None => true,
                Some((Some(libc::EIO), _)) => false,
                Some((_, error)) => panic!("{}: {error}", path.display()),
            }
        };
        self.written.iter().filter(|one| !read(one)).count() == 0
    }

    /// Repeats `dfs check --repair` until it is clean. Returns the report of an unreadable row in
    /// the master's tables, if any.
    fn repair(&self) -> Option<String> {
        let check = format!("timeout 30 {}", self.cluster.dfs("check --repair --hurry"));
        let mut said = String::new();
        wait::poll(REPAIRED, || {
            let ended = shell::run(&check);
            said = ended.output;
            let row = said.lines().find(|line| line.contains("tables.mdb"));
            match row {
                Some(row) => Some(Some(row.to_owned())),
                None => matches!(ended.status.code(), Some(0)).then_some(None),
            }
        })
        .unwrap_or_else(|| {
            panic!(
                "the repair does not finish: {said}\n{:#?}",
                self.cluster.status()
            )
        })
    }

    /// Returns the line at the end of a log that names this kind of file.
    fn why(log: &Path, kind: &Kind) -> String {
        let tail = logs::tail(log, 6);
        assert!(!tail.contains("panicked"), "{tail}");
        let line = tail.lines().rev().find(|line| line.contains(kind.word));
        let line = line.unwrap_or_else(|| panic!("{}: nothing about it in {tail}", kind.name));
        line.chars().take(200).collect()
    }
}

const OF_MINIONS: [Kind; 6] = [
    Kind {
        name: "marker",
        is: |name| name == "marker",
        word: "marker",
    },
    Kind {
        name: "sealed block",
        is: |name| name.starts_with("blocks/0"),
        word: "block",
    },
    Kind {
        name: "open block",
        is: |name| name.starts_with("blocks/0"),
        word: "block",
    },
    Kind {
        name: "manifest of a standby copy",
        is: |name| name == "keepsake/manifest",
        word: "standby copy",
    },
    Kind {
        name: "segment of a standby copy",
        is: |name| name.starts_with("keepsake/") && name.ends_with(".seg"),
        word: "standby copy",
    },
    Kind {
        name: "snapshot of a standby copy",
        is: |name| name.starts_with("keepsake/snapshot"),
        word: "standby copy",
    },
];

const OF_THE_MASTER: [Kind; 4] = [
    Kind {
        name: "marker",
        is: |name| name == "dfs-master",
        word: "dfs-master",
    },
    Kind {
        name: "anchor",
        is: |name| name == "log/anchor",
        word: "log",
    },
    Kind {
        name: "segment",
        is: |name| name.starts_with("log/") && name.ends_with(".seg"),
        word: "log",
    },
    Kind {
        name: "tables",
        is: |name| name == "tables/tables.mdb",
        word: "tables",
    },
];

/// The short form applies every `nth` damage to each kind, varying by kind.
fn is_chosen(kind: usize, how: usize, nth: usize) -> bool {
    long() || (kind + how).is_multiple_of(nth)
}

/// Runs one case against a minion. `sealed` lists its files from when all its blocks were sealed.
fn damage_minion(
    matrix: &mut Matrix,
    kind: &Kind,
    how: Damage,
    sealed: &BTreeSet<String>,
) -> Outcome {
    let standbys: Vec<u32> = matrix
        .cluster
        .status()
        .standby_copies
        .iter()
        .map(|one| one.minion.0)
        .collect();
    let minion = standbys.first().map_or(0, |one| *one as usize - 1);
    let data = matrix.cluster.minion_data(minion);
    let other = matrix.cluster.minion_data((minion + 1) % 3);
    matrix.cluster.minions[minion].kill();
    let all = files(&data);
    let wants_open = kind.name.starts_with("open");
    let fits = |name: &&String| {
        let of_age = !kind.name.ends_with("block") || sealed.contains(*name) != wants_open;
        (kind.is)(name) && of_age
    };
    let largest = |name: &&String| fs::metadata(data.join(name)).map_or(0, |file| file.len());
    let Some(name) = all.iter().filter(fits).max_by_key(largest) else {
        matrix.cluster.start_minion(minion);
        return Outcome::Inapplicable;
    };
    let sibling = match kind.name.ends_with("block") {
        true => all
            .iter()
            .filter(|other| other.starts_with("blocks/0"))
            .find(|other| *other != name),
        false => None,
    };
    let sibling = sibling.map_or_else(|| other.join(name), |name| data.join(name));
    let before = fs::read(data.join(name)).expect("is there");
    let older = matrix.aside.join(format!("minion-{}", minion + 1));
    let done = damage(how, &data, name, Some(&sibling), &older);
    let _ = fs::remove_file(data.join("address"));
    matrix.cluster.minions[minion].start();
    let started = wait::poll(REFUSES, || {
        let runs = matrix.cluster.minions[minion].runs();
        (!runs || data.join("address").exists()).then_some(runs)
    });
    assert!(matrix.reads_right(), "the other replicas are correct");
    if !done {
        return Outcome::Inapplicable;
    }
    if started == Some(true) && !(kind.name == "marker" && how == Damage::Swapped) {
        matrix.cluster.wait_alive();
        assert_eq!(matrix.repair(), None, "the master's tables are whole");
        assert!(matrix.reads_right(), "after the repair");
        return Outcome::Right;
    }
    let said = match started {
        Some(true) => "by the master".to_owned(),
        _ => Matrix::why(matrix.cluster.minions[minion].log(), kind),
    };
    matrix.cluster.minions[minion].kill();
    fs::write(data.join(name), before).expect("is as it was");
    matrix.cluster.start_minion(minion);
    matrix.cluster.wait_alive();
    assert_eq!(matrix.repair(), None, "the master's tables are whole");
    Outcome::Refused(said)
}

#[test]
fn a_minion_with_a_damaged_file_serves_correctly_or_names_it() {
    let mut matrix = Matrix::new();
    let sealed = files(&matrix.cluster.minion_data(0));
    for minion in 0..3 {
        let name = format!("minion-{}", minion + 1);
        let data = matrix.cluster.minion_data(minion);
        copy(&data, &matrix.aside.join(name));
    }
    for (k, kind) in OF_MINIONS.iter().enumerate() {
        for (h, how) in DAMAGES
            .into_iter()
            .enumerate()
            .filter(|(h, _)| is_chosen(k, *h, 6))
        {
            matrix.written.truncate(FILES);
            matrix.write(&format!("new-{k}-{h}"));
            let outcome = damage_minion(&mut matrix, kind, how, &sealed);
            println!("{}, {how:?}: {outcome}", kind.name);
        }
    }
    matrix.cluster.end();
}

/// Runs one case against the master.
fn damage_master(matrix: &mut Matrix, kind: &Kind, how: Damage) -> Outcome {
    let data = matrix.cluster.master_data();
    let (before, older) = (matrix.aside.join("before"), matrix.aside.join("older"));
    matrix.cluster.master.kill();
    copy(&data, &before);
    let all = files(&data);
    // Among segments, picks the active one.
    let Some(name) = all.iter().rfind(|name| (kind.is)(name)) else {
        matrix.cluster.start_master();
        return Outcome::Inapplicable;
    };
    let sibling = all
        .iter()
        .filter(|other| other.starts_with("log/"))
        .find(|other| *other != name);
    let sibling = sibling.map(|name| data.join(name));
    if !damage(how, &data, name, sibling.as_deref(), &older) {
        matrix.cluster.start_master();
        return Outcome::Inapplicable;
    }
    let _ = fs::remove_file(data.join("address"));
    matrix.cluster.master.start();
    let started = wait::poll(REFUSES, || {
        let runs = matrix.cluster.master.runs();
        (!runs || data.join("address").exists()).then_some(runs)
    });
    // A master that has lost log entries learns this from its standby minions.
    let kept = started == Some(true)
        && wait::poll(REPAIRED, || {
            let runs = matrix.cluster.master.runs();
            let status = dfs_tests::admin::status(matrix.cluster.address());
            let whole = |status: &dfs_proto::service::Status| {
                status.standby_copies.len() == 2
                    && status.standby_copies.iter().all(|one| one.whole)
            };
            (!runs || status.is_ok_and(|status| whole(&status))).then_some(runs)
        }) == Some(true);
    if kept {
        if matrix.reads_right() {
            matrix.cluster.wait_alive();
            // Only the check finds a damaged row that no read needs.
            if matrix.repair().is_none() {
                return Outcome::Right;
            }
        }
        assert_eq!(kind.name, "tables", "nothing else is read while it serves");
    }
    let outcome = match kept {
        true => Outcome::Reported,
        false => Outcome::Refused(Matrix::why(matrix.cluster.master.log(), kind)),
    };
    matrix.cluster.master.kill();
    match kept {
        // The master has served since, so its earlier log would count as a rollback.
        true => copy(&before.join(name), &data.join(name)),
        false => copy(&before, &data),
    }
    matrix.cluster.start_master();
    matrix.cluster.wait_alive();
    assert!(matrix.reads_right(), "as it was before");
    outcome
}

#[test]
fn a_master_with_a_damaged_file_serves_correctly_or_names_it() {
    let mut matrix = Matrix::new();
    matrix.cluster.announce(logs::SESSION_LOST);
    // The master reports a damaged row wherever it reads one.
    matrix
        .cluster
        .announce(&["failed and will be retried", "the log stops", "tables.mdb"]);
    for (k, kind) in OF_THE_MASTER.iter().enumerate() {
        for (h, how) in DAMAGES
            .into_iter()
            .enumerate()
            .filter(|(h, _)| is_chosen(k, *h, 3))
        {
            if how == Damage::Older {
                matrix.cluster.master.kill();
                copy(&matrix.cluster.master_data(), &matrix.aside.join("older"));
                matrix.cluster.start_master();
            }
            matrix.written.truncate(FILES);
            matrix.write(&format!("new-{k}-{h}"));
            let outcome = damage_master(&mut matrix, kind, how);
            println!("{}, {how:?}: {outcome}", kind.name);
            let loses_entries = kind.name == "segment" && how != Damage::Swapped;
            assert!(
                !loses_entries || matches!(outcome, Outcome::Refused(_)),
                "{outcome}"
            );
        }
    }
    matrix.cluster.end();
}
