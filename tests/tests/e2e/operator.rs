//! Tests operator workflows: the quickstart, the `dfs` command, mounting and unmounting.
//!
//! The daemons are variously running, killed or down.

use dfs_tests::{logs, process::binary, shell, wait};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// The time limit for a command that must respond immediately, even on a busy machine.
const AT_ONCE: Duration = Duration::from_secs(1);

/// A quickstart cluster that is stopped and wiped on drop.
struct Quick {
    folder: tempfile::TempDir,
}

impl Quick {
    fn new() -> Quick {
        let folder = tempfile::tempdir().expect("a folder");
        fs::create_dir(folder.path().join("m")).expect("makes a mount point");
        Quick { folder }
    }

    fn dir(&self) -> PathBuf {
        self.folder.path().join("m")
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("d")
    }

    fn start(&self, more: &str) -> String {
        let (dir, data) = (self.dir(), self.data());
        let arguments = format!("{} --data {} {more}", dir.display(), data.display());
        shell::ok(&quickstart(&arguments))
    }

    fn master(&self) -> String {
        let addresses = fs::read_to_string(self.data().join("master/address"));
        let addresses = addresses.expect("the master serves");
        addresses.lines().next().expect("has an address").to_owned()
    }

    /// Returns the names and pids of the started daemons.
    fn daemons(&self) -> Vec<(String, u32)> {
        let files = fs::read_dir(self.data().join("run")).expect("was started");
        let files = files.map(|file| file.expect("can be listed").path());
        let pid = |file: PathBuf| {
            let name = file.file_name()?.to_str()?.strip_suffix(".pid")?.to_owned();
            let pid = fs::read_to_string(&file).ok()?.trim().parse().ok()?;
            Some((name, pid))
        };
        let mut daemons: Vec<_> = files.filter_map(pid).collect();
        daemons.sort();
        daemons
    }

    fn kill_all(&self) {
        for (_, pid) in self.daemons() {
            shell::ok(&format!(
                "kill -STOP {pid}; kill -9 $(pgrep -P {pid}) {pid}"
            ));
            wait::until(AT_ONCE * 10, "the end of a daemon", || !alive(pid));
        }
    }
}

impl Drop for Quick {
    fn drop(&mut self) {
        let (dir, data) = (self.dir(), self.data());
        let at = format!("--stop {} --data {} --wipe", dir.display(), data.display());
        let saved = self.folder.path().join("log");
        // The stop deletes the logs. Their second names remain.
        shell::run(&format!("cp -al {:?} {saved:?}", data.join("log")));
        let stopped = shell::run(&quickstart(&at));
        logs::assert_no_panic(&saved);
        if !std::thread::panicking() {
            stopped.assert_success();
            assert!(!data.exists(), "the data is still there");
            assert!(!mounted(&dir), "it is still mounted");
        }
    }
}

fn quickstart(arguments: &str) -> String {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let script = tests.parent().expect("tests/ is in the top");
    let script = script.join("scripts/quickstart");
    let dfs = binary("dfs");
    let folder = dfs.parent().expect("is in a folder");
    format!(
        "ulimit -S -v unlimited; DFS_BIN={} {} {arguments}",
        folder.display(),
        script.display()
    )
}

fn dfs(arguments: &str) -> shell::Ended {
    shell::run(&format!("{} {arguments}", binary("dfs").display()))
}

fn alive(pid: u32) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty())
}

fn mounted(dir: &Path) -> bool {
    let mounts = fs::read_to_string("/proc/self/mountinfo").expect("Linux has it");
    let point = format!(" {} ", dir.display());
    mounts.lines().any(|line| line.contains(&point))
}

#[test]
fn a_cluster_comes_back_with_its_files() {
    let quick = Quick::new();
    let said = quick.start("--minions 3 --copies 3");
    assert!(said.contains("healthy: all 3 minions are alive"), "{said}");
    let data = quick.data();
    let daemons = quick.daemons();
    let names: Vec<&str> = daemons.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(
        names,
        ["master", "minion-1", "minion-2", "minion-3", "mount"]
    );
    for (name, pid) in &daemons {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).expect("it lives");
        assert!(
            line.contains(data.to_str().expect("is text")),
            "{name}: {line}"
        );
    }
    let file = quick.dir().join("file");
    fs::write(&file, vec![7; 300_000]).expect("writes");
    fs::File::open(&file)
        .and_then(|file| file.sync_all())
        .expect("syncs");

    let again = quick.start("");
    assert!(again.contains("healthy"), "{again}");
    assert_eq!(
        quick.daemons(),
        daemons,
        "running daemons are not restarted"
    );

    quick.kill_all();
    let back = quick.start("");
    assert!(back.contains("all 3 minions are alive"), "{back}");
    assert_eq!(fs::read(&file).expect("reads"), vec![7; 300_000]);

    // Only the master and one minion die. The mount resumes when they return.
    for (name, pid) in quick.daemons() {
        if name == "master" || name == "minion-2" {
            shell::ok(&format!(
                "kill -STOP {pid}; kill -9 $(pgrep -P {pid}) {pid}"
            ));
            wait::until(AT_ONCE * 10, "the end of a daemon", || !alive(pid));
        }
    }
    quick.start("");
    assert_eq!(fs::read(&file).expect("reads"), vec![7; 300_000]);
    fs::write(quick.dir().join("other"), "after").expect("writes");
}

#[test]
fn clusters_live_side_by_side() {
    let (one, other) = (Quick::new(), Quick::new());
    one.start("--minions 1");
    other.start("--minions 2");
    fs::write(one.dir().join("one"), "1").expect("writes");
    fs::write(other.dir().join("other"), "2").expect("writes");
    assert!(!one.dir().join("other").exists());
    let busy = quickstart(&format!(
        "{} --data {}/x",
        one.dir().display(),
        other.dir().display()
    ));
    let busy = shell::run(&busy);
    busy.assert_says("is busy");
    let status = dfs(&format!("status --master {} --json", other.master()));
    assert_eq!(status.output.matches("\"state\": \"alive\"").count(), 2);
}

#[test]
fn the_command_works_inside_and_outside_a_mount() {
    let quick = Quick::new();
    quick.start("");
    let (dir, master) = (quick.dir(), quick.master());
    fs::create_dir(dir.join("sub")).expect("makes");
    fs::write(dir.join("sub/small"), "inline").expect("writes");
    fs::write(dir.join("sub/large"), vec![1; 200_000]).expect("writes");
    std::os::unix::fs::symlink("sub", dir.join("link")).expect("links");
    let at = dir.display();
    for (line, says) in [
        (format!("ls {at}"), "link -> sub"),
        (format!("ls {at}/link"), "200000"),
        ("ls --master MASTER /sub".to_owned(), "large"),
        (format!("stat {at}/sub/small"), "inline"),
        (format!("stat {at}/link"), "leads to  sub"),
        (format!("locate {at}/sub/large"), "(200,000 bytes"),
        (
            "locate --master MASTER /link/large".to_owned(),
            "200,000 bytes",
        ),
        (format!("locate {at}/sub/small"), "inline"),
        ("status --details --master MASTER".to_owned(), "mount of"),
    ] {
        let says = says.trim_start_matches('(');
        let ended = dfs(&line.replace("MASTER", &master));
        assert!(ended.status.success(), "{line}: {}", ended.output);
        assert!(ended.output.contains(says), "{line}: {}", ended.output);
    }
    for (line, code, says) in [
        (format!("ls {at}/absent"), 1, "no such file"),
        ("ls --master MASTER sub".to_owned(), 2, "is not absolute"),
        ("ls /proc".to_owned(), 1, "is not in a dfs mount"),
        ("umount /proc".to_owned(), 1, "is not a dfs mount"),
    ] {
        let ended = dfs(&line.replace("MASTER", &master));
        assert_eq!(ended.status.code(), Some(code), "{line}: {}", ended.output);
        assert!(ended.output.contains(says), "{line}: {}", ended.output);
    }
    let inside = shell::ok(&format!(
        "cd {at}/sub && {} status",
        binary("dfs").display()
    ));
    assert!(inside.starts_with("healthy"), "{inside}");
}

mod alone_as_root {
    use super::*;

    /// Unmounting a bind mount only detaches it. The original mount continues to serve its users.
    #[test]
    fn unmounting_a_bind_mount_leaves_the_original_running() {
        let quick = Quick::new();
        quick.start("--minions 1");
        let elsewhere = quick.folder.path().join("elsewhere");
        fs::create_dir(&elsewhere).expect("makes");
        let (dir, at) = (quick.dir(), elsewhere.display());
        let bind = |from: &Path| shell::ok(&format!("mount --bind {} {at}", from.display()));
        fs::create_dir(dir.join("part")).expect("makes");
        let held = fs::File::create(dir.join("file")).expect("makes");
        for (from, shows) in [
            (dir.clone(), "a bind mount of"),
            (dir.join("part"), "the whole mount"),
        ] {
            bind(&from);
            let forced = dfs(&format!("umount --force {at}"));
            forced.assert_failure();
            forced.assert_says(shows);
            let done = dfs(&format!("umount {at}"));
            done.assert_success();
            assert!(done.took < AT_ONCE * 2, "{:?}", done.took);
            assert!(!mounted(&elsewhere));
        }
        held.sync_all().expect("its mount lives");
    }
}

mod alone {
    use super::*;

    #[test]
    fn with_everything_down_the_command_says_so_at_once() {
        let quick = Quick::new();
        quick.start("");
        let (dir, master) = (quick.dir(), quick.master());
        quick.kill_all();
        let status = dfs(&format!("status --master {master}"));
        assert_eq!(status.status.code(), Some(3), "{}", status.output);
        status.assert_says("check that dfs-master runs");
        assert!(status.took < AT_ONCE, "{:?}", status.took);
        let inside = dfs(&format!("locate {}/x", dir.display()));
        assert_eq!(inside.status.code(), Some(3), "{}", inside.output);
        inside.assert_says("is mounted from it");
        let umount = dfs(&format!("umount {}", dir.display()));
        umount.assert_success();
        assert!(umount.took < AT_ONCE, "{:?}", umount.took);
        assert!(!mounted(&dir));
    }

    #[test]
    fn blocked_requests_are_listed_and_a_forced_umount_aborts_them() {
        let quick = Quick::new();
        quick.start("--minions 1");
        let (dir, at) = (quick.dir(), quick.dir().display().to_string());
        let quiet = dfs("mounts");
        quiet.assert_says(&format!("{at}  from"));
        quiet.assert_says("nothing waits");
        for (name, pid) in quick.daemons() {
            if name != "mount" {
                shell::ok(&format!("kill -KILL {pid}"));
            }
        }
        let stuck = shell::start(&format!("mkdir {at}/stuck"));
        wait::until(
            AT_ONCE * 10,
            "the mount to report its blocked request",
            || {
                let listed = dfs("mounts");
                assert!(listed.took < AT_ONCE, "{:?}", listed.took);
                let says = ["lookup of inode 1, for", "the master: a lookup ("];
                says.iter().all(|says| listed.output.contains(says))
            },
        );
        let json = shell::ok(&format!("{} mounts --json", binary("dfs").display()));
        assert!(json.contains("\"what\": \"lookup\""), "{json}");
        let busy = dfs(&format!("umount {at}"));
        busy.assert_says("umount --force");
        let forced = dfs(&format!("umount --force {at}"));
        forced.assert_success();
        assert!(forced.took < AT_ONCE * 3, "{:?}", forced.took);
        let stuck = stuck.end(AT_ONCE);
        stuck.assert_failure();
        assert!(!mounted(&dir));
        let none = dfs("mounts");
        assert!(!none.output.contains(&at), "{}", none.output);
    }

    #[test]
    fn mounts_are_made_and_detached_by_hand() {
        let quick = Quick::new();
        quick.start("--minions 1");
        let second = quick.folder.path().join("second");
        let at = second.display();
        let missing = dfs(&format!("mount {at} --master {}", quick.master()));
        missing.assert_says("make the directory first");
        fs::create_dir(&second).expect("makes");
        let mount = || {
            let (dfs, logs) = (binary("dfs"), quick.folder.path().display());
            let line = format!("mount {at} --master {}", quick.master());
            shell::ok(&format!("XDG_STATE_HOME={logs} {} {line}", dfs.display()));
        };
        mount();
        fs::write(second.join("file"), "text").expect("writes");
        let held = fs::File::open(second.join("file")).expect("opens");
        let busy = dfs(&format!("umount {at}"));
        busy.assert_says("is in use by");
        drop(held);
        let done = dfs(&format!("umount {at}"));
        done.assert_success();
        assert!(!mounted(&second));

        // A frozen daemon does not delay the unmount.
        mount();
        let line = format!("pgrep -nf 'dfs-fuse {at} '");
        let pid: u32 = shell::ok(&line).trim().parse().expect("one daemon");
        shell::ok(&format!("kill -STOP {pid}"));
        let listed = dfs("mounts");
        let says = format!("pid {pid}: its process is stopped");
        listed.assert_says(&says);
        let frozen = dfs(&format!("umount {at}"));
        frozen.assert_success();
        assert!(frozen.took < AT_ONCE, "{:?}", frozen.took);
        shell::ok(&format!("kill -KILL {pid}"));
        assert!(!mounted(&second));

        // Neither does a dead daemon, or a frozen one that `--force` must terminate.
        mount();
        let pid: u32 = shell::ok(&line).trim().parse().expect("one daemon");
        let supervisor = shell::ok(&format!("ps -o ppid= {pid}"));
        dfs_tests::process::kill_mount(supervisor.trim().parse().expect("a number"));
        wait::until(AT_ONCE * 10, "the mount to be dead", || {
            dfs("mounts").output.contains("dead: no process serves it")
        });
        let dead = dfs(&format!("umount {at}"));
        dead.assert_success();
        mount();
        let pid: u32 = shell::ok(&line).trim().parse().expect("one daemon");
        shell::ok(&format!("kill -STOP {pid}"));
        let forced = dfs(&format!("umount --force {at}"));
        forced.assert_success();
        assert!(forced.took < AT_ONCE * 2, "{:?}", forced.took);
        wait::until(AT_ONCE, "both to end", || {
            !shell::run(&line).status.success()
        });
        assert!(!mounted(&second));
        assert_eq!(fs::read(quick.dir().join("file")).expect("reads"), b"text");
    }
}
