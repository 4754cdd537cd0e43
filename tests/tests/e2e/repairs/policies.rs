//! Tests per-directory replication policies.

use super::{REPAIRED, cluster, cluster_of};
use dfs_tests::{
    cluster::{Cluster, Shape},
    pattern,
    process::binary,
    shell, wait,
};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

const FILE: u64 = 3 << 20;

/// Runs `dfs policy` and returns its success and output.
fn policy(what: &str) -> (bool, String) {
    let ended = shell::run(&format!("{} policy {what}", binary("dfs").display()));
    (ended.status.success(), ended.output)
}

fn ok(what: &str) -> String {
    let (done, said) = policy(what);
    assert!(done, "dfs policy {what}: {said}");
    said
}

/// Returns a histogram of the replica counts of a file's extents, from `dfs locate`.
fn copies(path: &Path) -> BTreeMap<String, usize> {
    let dfs = binary("dfs");
    let said = shell::ok(&format!("{} locate {}", dfs.display(), path.display()));
    let lines = said.lines().skip(1).map(|line| line.split_whitespace());
    let of_extent = |mut fields: std::str::SplitWhitespace<'_>| fields.nth(5).map(str::to_owned);
    let mut counts = BTreeMap::new();
    let extents = lines.take_while(|fields| {
        let first = fields.clone().next();
        first.is_some_and(|offset| offset.parse::<u64>().is_ok())
    });
    for copies in extents.filter_map(of_extent) {
        *counts.entry(copies).or_default() += 1;
    }
    assert!(!counts.is_empty(), "{said}");
    counts
}

/// Returns the capacity that `df` reports for a directory.
fn size(folder: &Path) -> u64 {
    let said = shell::ok(&format!("df -B1 --output=size {}", folder.display()));
    let last = said.lines().last().expect("a line of figures");
    last.trim().parse().expect("a number")
}

/// Writes one large and one small file.
fn write(folder: &Path, seed: u64) -> [PathBuf; 2] {
    let large = folder.join(format!("large-{seed}"));
    pattern::write(&large, seed, FILE).expect("is written");
    let small = folder.join(format!("small-{seed}"));
    pattern::write(&small, seed, 20_000).expect("is written");
    [large, small]
}

fn verify(paths: &[PathBuf; 2], seed: u64) {
    for (path, bytes) in paths.iter().zip([FILE, 20_000]) {
        pattern::verify_uncached(path, seed, bytes).expect("every byte is right");
    }
}

/// Waits until every block of these files has one of the `wanted` numbers of replicas.
fn wait_for(cluster: &Cluster, paths: &[PathBuf], wanted: &[&str]) {
    let all = || {
        let has = |path: &PathBuf| {
            copies(path)
                .keys()
                .all(|copies| wanted.contains(&&**copies))
        };
        paths.iter().all(has)
    };
    let came = wait::poll(REPAIRED, || all().then_some(()));
    if came.is_none() {
        let found: Vec<_> = paths.iter().map(|path| (path, copies(path))).collect();
        panic!(
            "{wanted:?} copies wanted: {found:?}, {:#?}",
            cluster.status()
        );
    }
}

#[test]
fn a_directory_policy_sets_the_replica_count_of_its_files() {
    files_follow_their_policies(false);
}

#[test]
fn snapshots_may_retain_the_replicas_of_a_lowered_policy() {
    files_follow_their_policies(true);
}

fn files_follow_their_policies(snapshots: bool) {
    let cluster = cluster_of(Shape {
        minions: 4,
        snapshots,
        ..Shape::default()
    });
    let [scratch, precious, plain] = ["scratch", "precious", "plain"].map(|name| {
        let folder = cluster.path().join(name);
        fs::create_dir_all(folder.join("below")).expect("directories");
        folder
    });
    let said = ok(&format!("set {} --copies 1", scratch.display()));
    assert!(said.contains("/scratch"), "{said}");
    ok(&format!(
        "set {} --copies 4 --copies-min 2",
        precious.display()
    ));
    let said = ok(&format!("show {}", scratch.join("below").display()));
    let expected = "1 copy of each block, by the policy of /scratch";
    assert!(said.contains(expected), "{said}");
    let said = ok(&format!("show {}", plain.display()));
    assert!(
        said.contains("3 copies of each block, at least 2, as everywhere"),
        "{said}"
    );

    // The reported capacity accounts for the replica count.
    assert!(size(&scratch) > 2 * size(&plain));

    // New files follow the policy immediately. Small files share blocks only with files of equal
    // policy.
    let once = write(&scratch.join("below"), 1);
    let four = write(&precious, 2);
    let usual = write(&plain, 3);
    for (paths, wanted) in [(&once, "1"), (&four, "4"), (&usual, "3")] {
        for path in paths {
            let found = copies(path);
            assert!(
                found.keys().all(|copies| copies == wanted),
                "{path:?}: {found:?}"
            );
        }
    }

    // Existing files follow a raised or lowered policy, and a rename.
    ok(&format!("set {} --copies 2", scratch.display()));
    ok(&format!("remove {}", precious.display()));
    let moved = usual.clone().map(|path| {
        let to = scratch.join(path.file_name().expect("a name"));
        fs::rename(&path, &to).expect("renamed");
        to
    });
    wait_for(&cluster, &once, &["2"]);
    // A block retains its copies while an old version in a snapshot references it.
    let lowered = |counts: &'static [&str; 2]| &counts[..=usize::from(snapshots)];
    wait_for(&cluster, &four, lowered(&["3", "4"]));
    wait_for(&cluster, &moved, lowered(&["2", "3"]));
    for (paths, seed) in [(&once, 1), (&four, 2), (&moved, 3)] {
        verify(paths, seed);
    }
    let said = ok(&format!("list --master {}", cluster.address()));
    assert!(
        said.contains("/scratch") && !said.contains("/precious"),
        "{said}"
    );

    // The content of a renamed directory follows its new policy.
    let below = plain.join("once");
    fs::rename(scratch.join("below"), &below).expect("renamed");
    let once = once.map(|path| below.join(path.file_name().expect("a name")));
    wait_for(&cluster, &once, &["3"]);
    verify(&once, 1);
    shell::ok(&cluster.dfs("check"));
    cluster.end();
}

#[test]
fn an_invalid_policy_is_refused() {
    let cluster = cluster(1, 1);
    let folder = cluster.path().join("d");
    fs::create_dir(&folder).expect("a directory");
    fs::write(folder.join("file"), "bytes").expect("a file");
    let at = folder.display();
    for (what, why) in [
        (
            format!("set {at} --copies 0"),
            "from 1 to 16 can be asked for",
        ),
        (
            format!("set {at} --copies 17"),
            "from 1 to 16 can be asked for",
        ),
        (
            format!("set {at} --copies 2 --copies-min 3"),
            "must be from 1 to 2",
        ),
        (format!("set {at}/file --copies 2"), "not a directory"),
        (format!("set {at}/none --copies 2"), "no such"),
        (format!("remove {at}"), "no policy of its own"),
    ] {
        let (done, said) = policy(&what);
        let said = said.to_lowercase();
        assert!(!done && said.contains(why), "dfs policy {what}: {said}");
    }
    // The replica count is capped at the number of minions, with a warning.
    let said = ok(&format!("set {at} --copies 3"));
    assert!(
        said.contains("too few minions: now 1 copy of each block"),
        "{said}"
    );
    pattern::write(&folder.join("large"), 1, FILE).expect("is written");
    cluster.end();
}
