//! Crosses programs that move trees with outages. No file may be in neither place, and exit code 0
//! must mean a complete tree.

use super::{fill_disks, start};
use dfs_tests::{
    cluster::{Cluster, Shape},
    long, pattern,
    shell::{self, PATIENCE},
    wait,
};
use std::{fs, path::Path, thread, time::Duration};

/// The files of a tree: inline, deferred with content, and too large to be deferred.
const FILES: [(&str, usize); 6] = [
    ("a", 100),
    ("b", 3000),
    ("c", 20_000),
    ("d/e", 300_000),
    ("d/f", 10),
    ("d/g", 9000),
];

/// Each program moves trees into new directories, or over old trees, until it fails, and records its exit codes.
const PROGRAMS: &str = r#"
    with_cp() { cp -r "$1" "$2" && rm -r "$1"; }
    with_mv() { mv "$1" "$2"; }
    with_rsync() { rsync -r --remove-source-files "$1/" "$2"; }
    with_tar() { mkdir "$2" && tar xf tree.tar -C "$2"; }
    with_old() { rsync -rI --remove-source-files "$1/" "$mount/old/$round"; }
    tar cf tree.tar -C tree . && mkdir src
    for program in cp mv rsync tar old; do
        for round in $(seq 150); do
            [ -e stop ] && break
            name=$program-$round; cp -r tree src/$name
            code=0; with_$program src/$name "$mount/$name" || code=$?
            echo $name $code >> codes
            echo $name >> "$mount/log" || true
            [ $code = 0 ] || break
        done &
    done
    wait
"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    LinkCut,
    LinkSilent,
    MountFrozen,
    MasterStopped,
    MinionsStopped,
    DisksFilled,
}

impl Outage {
    /// Lets the outage last while `meanwhile` runs.
    fn strike(self, cluster: &mut Cluster, meanwhile: impl FnOnce()) {
        match self {
            Outage::LinkCut => {
                let ip = cluster.host("mount-1").runs().join(" ") + " ip link set eth0";
                shell::ok(&format!("{ip} down"));
                meanwhile();
                shell::ok(&format!("{ip} up"));
            }
            Outage::LinkSilent => {
                let (mount, master) = (cluster.host("mount-1"), cluster.host("master"));
                mount.lose(master);
                meanwhile();
                mount.find(master);
            }
            Outage::MountFrozen => {
                cluster.mounts[0].daemon().freeze();
                meanwhile();
                cluster.mounts[0].daemon().thaw();
            }
            Outage::MasterStopped => {
                cluster.master.kill();
                meanwhile();
                cluster.start_master();
            }
            Outage::MinionsStopped => {
                cluster.minions.iter_mut().for_each(|minion| minion.kill());
                meanwhile();
                (0..cluster.minions.len()).for_each(|minion| cluster.start_minion(minion));
            }
            Outage::DisksFilled => {
                let ballasts = fill_disks(cluster);
                meanwhile();
                shell::ok(&format!("rm {ballasts}"));
            }
        }
    }
}

fn bytes(len: usize) -> Vec<u8> {
    pattern::bytes(len as u64, len)
}

fn cross(outage: Outage, length: Duration, is_watched: bool) {
    let mut cluster = start(Shape {
        mounts: 2,
        hosts: matches!(outage, Outage::LinkCut | Outage::LinkSilent),
        minion_disk: (outage == Outage::DisksFilled).then_some(1024),
        ..Shape::default()
    });
    let (folder, theirs) = (
        cluster.folder().to_owned(),
        cluster.mounts[1].path().to_owned(),
    );
    fs::create_dir_all(folder.join("tree/d")).expect("is made");
    for (name, len) in FILES {
        fs::write(folder.join("tree").join(name), bytes(len)).expect("is written");
    }
    shell::ok(&format!(
        "cd {}; mkdir -p old/{{1..20}}/d; echo old | tee old/{{1..20}}/{{a,c,d/e}}; sync old",
        theirs.display()
    ));
    cluster.mounts[1].remount();
    let (here, mount) = (folder.display(), cluster.path().display());
    let programs = shell::start(&format!("cd {here}; mount={mount}; {PROGRAMS}"));
    let codes = || fs::read_to_string(folder.join("codes")).unwrap_or_default();
    wait::until(PATIENCE, "eight trees", || codes().lines().count() >= 8);
    let mut watcher = None;
    outage.strike(&mut cluster, || {
        watcher = is_watched.then(|| shell::start(&format!("ls -lR {}", theirs.display())));
        wait::last(length);
        fs::write(folder.join("stop"), "").expect("is written");
    });
    let said = programs.end(PATIENCE).output;
    watcher.map(|watcher| watcher.end(PATIENCE));
    assert_eq!(
        cluster.mounts[0].leave(),
        Some(0),
        "all changes are delivered"
    );
    let (codes, case) = (
        codes(),
        format!("{outage:?} for {length:?}, watched: {is_watched}"),
    );
    for (tree, code) in codes.lines().filter_map(|line| line.split_once(' ')) {
        for (name, len) in FILES {
            let is_in = |top: &Path| fs::read(top.join(name)).ok() == Some(bytes(len));
            let is_safe = is_in(&theirs.join(tree.replace("old-", "old/")))
                || code != "0" && is_in(&folder.join("src").join(tree));
            assert!(is_safe, "{case}: {tree}/{name}, exit code {code}\n{said}");
        }
    }
    let failed = codes.lines().filter(|line| !line.ends_with(" 0")).count();
    println!(
        "{} trees, {failed} with an error: {case}",
        codes.lines().count()
    );
    assert!(!theirs.join("dfs-conflicts").exists(), "{case}");
    cluster.end();
}

/// Crosses one outage with all lengths. The short form's length ends a silent mount's leases.
fn cross_all(outage: Outage) {
    let cases: &[(u64, bool)] = match long() {
        true => &[
            (5, false),
            (5, true),
            (45, false),
            (45, true),
            (100, false),
            (100, true),
        ],
        false => &[(11, true)],
    };
    thread::scope(|scope| {
        for &(seconds, is_watched) in cases {
            scope.spawn(move || cross(outage, Duration::from_secs(seconds), is_watched));
        }
    });
}

#[test]
fn moved_trees_survive_a_cut_link_as_root() {
    cross_all(Outage::LinkCut);
}

#[test]
fn moved_trees_survive_a_silent_link_as_root() {
    cross_all(Outage::LinkSilent);
}

#[test]
fn moved_trees_survive_a_frozen_mount() {
    cross_all(Outage::MountFrozen);
}

#[test]
fn moved_trees_survive_a_stopped_master() {
    cross_all(Outage::MasterStopped);
}

#[test]
fn moved_trees_survive_stopped_minions() {
    cross_all(Outage::MinionsStopped);
}

#[test]
fn moved_trees_survive_filled_disks_as_root() {
    cross_all(Outage::DisksFilled);
}
