//! Tests how many calls to the master common workloads cost.
//!
//! The master counts the calls of each session (`dfs status --json` shows them). The long poll
//! `events` renews the session regardless of the workload and is not counted here.

use dfs_tests::{
    cluster::{Cluster, Shape},
    long, shell, wait,
};
use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    path::{Path, PathBuf},
    time::Duration,
};

/// Timeout for contention on the root directory to subside.
const SOON: Duration = Duration::from_secs(10);

/// Call counts by method name.
type Calls = BTreeMap<String, u64>;

/// A cluster whose calls are counted.
struct Counted {
    cluster: Cluster,
    paths: [PathBuf; 2],
}

impl Counted {
    fn new() -> Counted {
        Counted::with(&[], &[])
    }

    fn with(master: &[&str], mount: &[&str]) -> Counted {
        let owned = |options: &[&str]| options.iter().map(|&one| one.to_owned()).collect();
        let cluster = Cluster::of(Shape {
            mounts: 2,
            master: owned(master),
            mount: owned(mount),
            ..Shape::default()
        });
        let paths = cluster.paths::<2>();
        Counted { cluster, paths }
    }

    /// Waits until the mounts have reported their access times, which they do in the background.
    fn settle(&self) {
        (0..self.paths.len()).for_each(|mount| self.cluster.wait_accesses_flushed(mount));
        // That wait creates and removes marker files in the root from each mount. The contention
        // may suspend leases on the root for a while.
        for (mount, path) in self.paths.iter().enumerate() {
            // Also stats the directories that tests use. Listing them would cause new access
            // reports.
            let inside = ["", "warm", "r"].map(|name| path.join(name));
            let look = || inside.iter().for_each(|one| drop(fs::metadata(one)));
            wait::until(SOON, "a lease on the root", || {
                look();
                self.during(mount, look) == Calls::new()
            });
        }
    }

    /// Returns a mount's calls since the master started.
    fn so_far(&self, mount: usize) -> Calls {
        let sessions = self.cluster.status().sessions.into_iter();
        let path = self.paths[mount].display().to_string();
        let mut of_it = sessions.filter(|session| session.purpose.ends_with(&path));
        let mut calls = of_it.next().expect("the mount has a session").calls;
        calls.remove("events");
        calls
    }

    /// Returns a mount's calls while `body` runs.
    fn during(&self, mount: usize, body: impl FnOnce()) -> Calls {
        let before = self.so_far(mount);
        body();
        let after = self.so_far(mount).into_iter();
        let more = after.map(|(name, count)| {
            let more = count - before.get(&name).copied().unwrap_or(0);
            (name, more)
        });
        more.filter(|(_, more)| *more > 0).collect()
    }
}

/// Removes the closes of earlier files, which reach the master later, in a few batches.
fn without_closes(mut calls: Calls) -> Calls {
    let closes = calls.remove("close");
    assert!(closes <= Some(10), "{closes:?} closes");
    calls
}

fn sum(calls: &Calls) -> u64 {
    calls.values().sum()
}

/// Creates a directory of files, caches them on both mounts, and returns their names.
fn warm(counted: &Counted, files: usize) -> Vec<String> {
    fs::create_dir(counted.paths[0].join("warm")).expect("made");
    let names: Vec<String> = (0..files).map(|n| format!("warm/f{n}")).collect();
    for name in &names {
        let content = name.repeat(800);
        fs::write(counted.paths[0].join(name), content).expect("written");
    }
    for path in &counted.paths {
        for name in &names {
            assert_eq!(
                fs::read(path.join(name)).expect("reads").len(),
                name.len() * 800
            );
        }
    }
    counted.settle();
    names
}

#[test]
fn cached_files_need_no_calls_to_the_master() {
    let counted = Counted::new();
    let names = warm(&counted, 200);
    for mount in [0, 1] {
        let path = &counted.paths[mount];
        let stats = counted.during(mount, || {
            for name in &names {
                let found = fs::metadata(path.join(name)).expect("there");
                assert_eq!(found.len(), name.len() as u64 * 800);
            }
        });
        assert_eq!(
            without_closes(stats),
            Calls::new(),
            "{} stats on mount {mount}",
            names.len()
        );
        let reads = counted.during(mount, || {
            for name in &names {
                let found = fs::read(path.join(name)).expect("reads");
                assert_eq!(found, name.repeat(800).as_bytes(), "{name}");
            }
        });
        assert_eq!(
            without_closes(reads),
            Calls::new(),
            "{} opens, reads and closes",
            names.len()
        );
    }
    counted.cluster.end();
}

#[test]
fn a_second_git_status_asks_the_master_nothing() {
    let counted = Counted::new();
    let at = counted.paths[0].join("r");
    let at = at.display();
    shell::ok(&format!(
        "git init -q {at}; cd {at}; cp -rL /usr/include/linux tree; git add -A
         git -c user.name=a -c user.email=a@example.org -c gc.auto=0 commit -qm one; git status -s"
    ));
    counted.settle();
    // Avoids git's index lock, a file that is created and removed on every run.
    let quiet = counted.during(0, || {
        let said = shell::ok(&format!("git --no-optional-locks -C {at} status -s"));
        assert_eq!(said, "");
    });
    assert_eq!(without_closes(quiet), Calls::new());
    let locked = counted.during(0, || drop(shell::ok(&format!("git -C {at} status -s"))));
    println!("with a lock of the index: {locked:?}");
    assert!(sum(&without_closes(locked)) <= 4);
    counted.cluster.end();
}

#[test]
fn access_times_are_reported_once_and_in_batches() {
    let counted = Counted::new();
    let reports = |mount| counted.so_far(mount).get("access").copied().unwrap_or(0);
    let files = 200;
    let names = warm(&counted, files);
    // One call is for the marker file of `settle`. All other reads fell within a few seconds.
    let first = reports(1);
    println!("{files} files read: {first} calls");
    assert!((1..=10).contains(&first), "{first}");
    let all = names.iter().map(|name| counted.paths[1].join(name));
    let all: Vec<String> = all.map(|path| path.display().to_string()).collect();
    shell::ok(&format!(
        "for f in {}; do dd if=$f iflag=nocache count=0 status=none; cat $f | wc -c; done",
        all.join(" ")
    ));
    counted.settle();
    assert_eq!(reports(1), first + 1, "only the marker file is reported");
    counted.cluster.end();
}

#[test]
fn a_small_file_is_made_with_two_calls() {
    let counted = Counted::with(&[], &["-o", "dirsync"]);
    let files = 100;
    let folder = counted.paths[0].join("new");
    fs::create_dir(&folder).expect("made");
    let make = |name: String| {
        let mut file = fs::File::create(folder.join(name)).expect("is made");
        file.write_all(&[7; 4096]).expect("writes");
    };
    make("first".to_owned());
    let calls = counted.during(0, || (0..files).for_each(|n| make(format!("f{n}"))));
    println!("{files} files: {calls:?}");
    assert_eq!(
        calls,
        Calls::from(["make", "commit"].map(|call| (call.to_owned(), files)))
    );
    counted.cluster.end();
}

#[test]
fn the_sync_options_turn_write_behind_off() {
    let cases: [(&[&str], &[&str]); 2] = [(&["--sync", "always"], &[]), (&[], &["-o", "sync"])];
    for (master, mount) in cases {
        let counted = Counted::with(master, mount);
        let nested = counted.paths[0].join("a/b/c/d");
        let calls = counted.during(0, || fs::create_dir_all(nested).expect("made"));
        assert_eq!(
            calls.get("make"),
            Some(&4),
            "{master:?} {mount:?}: {calls:?}"
        );
        counted.cluster.end();
    }
}

#[test]
fn a_tree_is_unpacked_and_removed_in_batches() {
    let counted = Counted::new();
    let (top, archive) = (
        counted.paths[0].join("top"),
        counted.cluster.folder().join("tree.tar"),
    );
    let (top, archive) = (top.display(), archive.display());
    let files = shell::ok(&format!("tar cvf {archive} -C /usr/include linux | wc -l"));
    let files: u64 = files.trim().parse().expect("a number");
    let mut calls = counted.during(0, || {
        shell::ok(&format!(
            "mkdir {top}; tar xf {archive} -C {top}; tar df {archive} -C {top}; rm -r {top}"
        ));
    });
    println!("{files} files: {calls:?}");
    // Each file takes five changes or more. A slow machine puts few into a batch.
    assert!(
        calls
            .remove("batch")
            .is_some_and(|batches| batches < 5 * files)
    );
    calls.remove("close");
    assert!(sum(&calls) < files / 4, "{files} files: {calls:?}");
    counted.cluster.end();
}

/// The minimum average number of entries per call, including a few initial calls.
const LISTED_AT_ONCE: u64 = 500;

#[test]
fn a_long_listing_takes_few_calls() {
    let counted = Counted::new();
    let files: u64 = if long() { 10_000 } else { 5_000 };
    let folder = counted.paths[0].join("many");
    fs::create_dir(&folder).expect("made");
    (0..files).for_each(|n| fs::write(folder.join(format!("f{n}")), "").expect("made"));
    let list = |folder: &Path| {
        let said = shell::ok(&format!("ls -l {} | wc -l", folder.display()));
        assert_eq!(said.trim(), (files + 1).to_string());
    };
    let seen = counted.paths[1].join("many");
    let mut first = counted.during(1, || list(&seen));
    println!("first: {first:?}");
    // The first lookups show that the program needs attributes.
    assert!(first.remove("lookup") < Some(100));
    assert!(sum(&first) <= files / LISTED_AT_ONCE, "{first:?}");
    let second = counted.during(1, || list(&seen));
    println!("second: {second:?}");
    assert!(sum(&second) <= files / LISTED_AT_ONCE, "{second:?}");
    counted.cluster.end();
}

#[test]
fn locks_of_a_file_that_one_mount_uses_ask_the_master_nothing() {
    let counted = Counted::new();
    counted.settle();
    let path = counted.paths[0].join("rows");
    let path = path.display();
    shell::ok(&format!("sqlite3 {path} 'create table t(x)'"));
    let insert = "insert into t values(1);".repeat(20);
    let script = counted.cluster.folder().join("insert.sql");
    fs::write(&script, insert).expect("the local file system works");
    let calls = counted.during(0, || {
        shell::ok(&format!("sqlite3 {path} < {}", script.display()));
    });
    let asked = |name| calls.get(name).copied().unwrap_or(0);
    // Only the first lock after the open needs a call. Later locks are reported at close.
    assert!(asked("lock") <= 1, "{calls:?}");
    assert_eq!((asked("unlock"), asked("locks")), (0, 0), "{calls:?}");
    let rows = format!(
        "sqlite3 {} 'select count(*) from t'",
        counted.paths[1].join("rows").display()
    );
    assert_eq!(shell::ok(&rows).trim(), "20");
    counted.cluster.end();
}

#[test]
fn locks_are_delegated_again_after_another_mount_has_read_the_file() {
    let counted = Counted::new();
    let [ours, theirs] = counted.paths.each_ref().map(|path| path.join("lock"));
    fs::write(&ours, "x").expect("is written");
    let file = fs::File::open(ours).expect("opens");
    assert_eq!(fs::read(theirs).expect("reads"), b"x");
    wait::until(SOON, "local locks", || {
        let lock = |_| file.lock().and_then(|()| file.unlock()).expect("locks");
        !counted
            .during(0, || (0..20).for_each(lock))
            .contains_key("lock")
    });
    drop(file);
    counted.cluster.end();
}

#[test]
fn stats_of_a_whole_directory_take_few_lookups() {
    let counted = Counted::new();
    let [ours, theirs] = counted.paths.each_ref().map(|path| path.join("many"));
    let names = || (0..5000).map(|number: u32| number.to_string());
    fs::create_dir(&ours).expect("is made");
    names().for_each(|name| fs::write(ours.join(name), "").expect("is made"));
    let calls = counted.during(1, || {
        names().for_each(|name| assert!(theirs.join(name).exists()))
    });
    assert!(sum(&calls) < 2500, "{calls:?}");
    counted.cluster.end();
}

mod as_root {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    /// Creates directories in `shared` from both mounts in turns. Each is seen at once by `stat` if `checks`.
    fn take_turns(shared: &[PathBuf; 2], round: &mut u32, checks: bool) {
        for turn in 0..40 {
            *round += 1;
            fs::create_dir(shared[turn % 2].join(round.to_string())).expect("is made");
            if checks {
                let seen = shared
                    .each_ref()
                    .map(|one| fs::metadata(one).expect("exists"));
                let [ours, theirs] = seen.map(|one| (one.nlink(), one.mtime(), one.mtime_nsec()));
                assert_eq!((ours, ours.0), (theirs, u64::from(*round) + 2));
            }
        }
    }

    #[test]
    fn permission_checks_in_a_hot_directory_are_local_and_stat_and_chmod_stay_exact() {
        let (counted, mut round) = (Counted::new(), 0);
        let shared = counted.paths.each_ref().map(|path| path.join("shared"));
        fs::create_dir(&shared[0]).expect("is made");
        wait::until(wait::PATIENCE, "the directory is hot", || {
            let calls = counted.during(1, || take_turns(&shared, &mut round, false));
            calls.get("getattr").is_none_or(|calls| *calls < 10)
        });
        take_turns(&shared, &mut round, true);
        let [ours, theirs] = &shared;
        shell::ok(&format!(
            "user() {{ setpriv --reuid=2000 --regid=2000 --clear-groups \"$@\"; }}; cd {ours:?}
            heat() {{ mkdir $(for n in $(seq 9); do echo $1-a$n {theirs:?}/$1-b$n; done); }}
            for n in $(seq 10); do
                chmod 777 {theirs:?}; heat open$n; user touch yes$n
                chmod 755 {theirs:?}; heat closed$n; if user touch no$n; then exit 1; fi
            done"
        ));
    }
}
