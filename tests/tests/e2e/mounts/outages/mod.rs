//! Tests that a mount delivers every acknowledged change through an outage, or saves it.

mod conflicts;
mod matrix;

use dfs_proto::timing::Timing;
use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, long,
    process::binary,
    shell::{self, PATIENCE},
    space::SmallDisk,
    wait::{self, Stopwatch},
};
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

/// The content of a file that needs minions.
static CONTENT: [u8; 20_000] = [7; 20_000];

fn start(shape: Shape) -> Cluster {
    let mut cluster = Cluster::of(shape);
    let faults = [
        logs::MASTER_DOWN,
        logs::MINION_DOWN,
        logs::MOUNT_DOWN,
        logs::DISK_FULL,
    ];
    cluster.announce(
        &[&faults[..], &[logs::SESSION_LOST, logs::FATAL]]
            .concat()
            .concat(),
    );
    cluster
}

fn with_options(options: &[&str]) -> Cluster {
    start(Shape {
        mounts: 2,
        mount: options.iter().map(ToString::to_string).collect(),
        ..Shape::default().with_short_terms()
    })
}

/// Closes a file in a new directory just after all minions have frozen. Returns its path on both mounts.
fn close_unsent(cluster: &Cluster) -> [PathBuf; 2] {
    let paths = [0, 1].map(|mount: usize| cluster.mounts[mount].path().join("new/file"));
    let first = paths[0].with_file_name("first");
    fs::create_dir(cluster.path().join("new")).expect("is made");
    fs::write(&first, CONTENT).expect("is written");
    File::open(first)
        .and_then(|file| file.sync_all())
        .expect("syncs");
    cluster.minions.iter().for_each(|minion| minion.freeze());
    fs::write(&paths[0], CONTENT).expect("the close is deferred");
    paths
}

/// Fills the minions' disks as another program does. Returns its files, for a shell.
fn fill_disks(cluster: &Cluster) -> String {
    let fill = |disk: &SmallDisk| {
        let ballast = format!("{}/ballast ", disk.path().display());
        // ext4 allocates all that is free before it fails.
        let ended = shell::run(&format!("fallocate -l 2G {ballast}"));
        assert!(!ended.status.success(), "the disk is not full");
        ballast
    };
    cluster.disks().iter().map(fill).collect()
}

fn thaw_minions(cluster: &Cluster) {
    cluster.minions.iter().for_each(|minion| minion.thaw());
}

fn await_content(path: &Path) {
    let is_there = || fs::read(path).is_ok_and(|found| found == CONTENT);
    wait::until(PATIENCE, "the file's content", is_there);
}

fn saved(cluster: &Cluster) -> usize {
    let entries = fs::read_dir(cluster.folder().join("unsent"))
        .into_iter()
        .flatten()
        .flatten();
    let is_saved = |entry: &fs::DirEntry| entry.path().extension() == Some("unsent".as_ref());
    entries.filter(is_saved).count()
}

fn umount(cluster: &Cluster) -> shell::Ended {
    shell::run(&format!(
        "{} umount {}",
        binary("dfs").display(),
        cluster.path().display()
    ))
}

mod waiting {
    use super::*;

    #[test]
    fn an_outage_that_no_other_mount_meets_keeps_open_files_and_locks() {
        let mut cluster = with_options(&[]);
        let [ours, theirs] = [0, 1].map(|mount: usize| cluster.mounts[mount].path().join("file"));
        let mut options = File::options();
        let mut file = options
            .read(true)
            .write(true)
            .create(true)
            .open(ours)
            .expect("is made");
        file.lock().expect("locks");
        file.write_all(&CONTENT)
            .and_then(|()| file.sync_all())
            .expect("syncs");
        file.write_all(b"dirty").expect("is written");
        cluster.mounts[0].daemon().freeze();
        let (watch, log) = (Stopwatch::start(), cluster.master.log().to_owned());
        wait::until(
            wait::expiry(Timing::DEFAULT.session),
            "a dormant session",
            || {
                logs::lines(&log)
                    .iter()
                    .any(|line| line.text.contains("dormant"))
            },
        );
        if long() {
            wait::last(Duration::from_secs(100).saturating_sub(watch.elapsed()));
        }
        cluster.mounts[0].daemon().thaw();
        file.write_all_at(b"later", 0)
            .and_then(|()| file.sync_all())
            .expect("continues");
        let other = File::open(&theirs).expect("opens");
        assert!(matches!(
            other.try_lock(),
            Err(fs::TryLockError::WouldBlock)
        ));
        assert!(fs::read(theirs).expect("reads") == [b"later", &CONTENT[5..], b"dirty"].concat());
        drop((file, other));
        cluster.end();
    }

    #[test]
    fn a_closed_file_without_minions_blocks_no_other_mount() {
        let cluster = start(Shape {
            mounts: 2,
            ..Shape::default()
        });
        let mut unrelated = File::create(cluster.path().join("unrelated")).expect("is made");
        unrelated.lock().expect("locks");
        let [_, theirs] = close_unsent(&cluster);
        let watch = Stopwatch::start();
        fs::read_dir(theirs.with_file_name(""))
            .expect("opens")
            .for_each(drop);
        assert!(
            watch.elapsed() < wait::expiry(2 * Timing::DEFAULT.lease),
            "{:?}",
            watch.elapsed()
        );
        fs::create_dir(cluster.mounts[1].path().join("other")).expect("is made");
        // The writing mount retains its session, and can still remove files.
        fs::remove_dir(cluster.path().join("other")).expect("is removed");
        unrelated.write_all(b"small").expect("is written");
        thaw_minions(&cluster);
        await_content(&theirs);
        unrelated.sync_all().expect("syncs");
        drop(unrelated);
        cluster.end();
    }

    #[test]
    fn an_unsent_file_is_listed_and_removed_and_its_rename_blocks_no_other() {
        let cluster = start(Shape {
            mounts: 2,
            ..Shape::default()
        });
        let [a, b] = cluster.paths();
        shell::ok(&format!("cd {b:?}; mkdir from to; touch from/0; sync ."));
        // One process makes all changes in a burst, before the first batch can fail.
        let script = r#"
import os, signal, sys
def put(path):
    with open(path, "wb") as file:
        file.write(bytes([7]) * 20000)
os.mkdir("new")
put("new/first")
os.fsync(os.open("new/first", os.O_RDONLY))
for number in range(40):
    os.mkdir(f"burst{number}")
for minion in sys.argv[1:]:
    os.kill(int(minion), signal.SIGSTOP)
os.makedirs("new/tree/below")
for path in ["new/kept", "new/moved", "new/saved", "new/tree/below/file"]:
    put(path)
os.rename("new/saved", "new/first")
os.symlink("moved", "new/link")
os.mkdir("new/empty")
"#;
        let minions = cluster.minions.iter().map(|one| one.pid().to_string());
        let minions = Vec::from_iter(minions).join(" ");
        shell::ok(&format!("cd {a:?}; python3 -c '{script}' {minions}"));
        // This moves the changes to the backlog.
        shell::ok(&format!("ls {b:?}/new"));
        let changes = [
            "mv new/moved to/",
            "echo > new/made",
            "ln new/kept from/linked",
            "cd new; mkdir folder",
            "cd new; ln -s made pointer",
            "python3 -c 'import os; os.open(\"new/empty\", os.O_TMPFILE | os.O_WRONLY)'",
        ];
        let mut waiting = changes.map(|change| shell::start(&format!("cd {a:?}; {change}")));
        let mounts = format!("{} mounts", binary("dfs").display());
        wait::until(PATIENCE, "the changes to wait", || {
            let (ours, said) = (format!("{} ", a.display()), shell::run(&mounts).output);
            said.lines()
                .any(|line| line.starts_with(&ours) && line.ends_with("6 requests wait"))
        });
        shell::ok(&format!(
            "cd {a:?}; ls -lR new; [ \"$(ls new | xargs)\" = 'empty first kept link moved tree' ]
            [ $(stat -Lc %s new/link) = 20000 ]
            for _ in $(seq 10); do mv from/0 to/; mv to/0 from/; done
            rm -r new/first new/tree new/link; [ \"$(ls new | xargs)\" = 'empty kept moved' ]"
        ));
        assert!(waiting.iter_mut().all(|change| change.runs()));
        thaw_minions(&cluster);
        for change in waiting {
            change.end(PATIENCE).assert_success();
        }
        for path in ["to/moved", "from/linked"] {
            await_content(&b.join(path));
        }
        let names = shell::ok(&format!("ls {b:?}/new | xargs"));
        assert_eq!(names, "empty folder kept made pointer\n");
        assert!(!b.join("dfs-conflicts").exists());
        cluster.end();
    }

    #[test]
    fn an_unmount_names_its_unsent_files_and_the_next_mount_applies_them() {
        let mut cluster = with_options(&["--stop-timeout", "1s"]);
        let [_, theirs] = close_unsent(&cluster);
        let ended = umount(&cluster);
        let said = &ended.output;
        assert!(
            !ended.status.success() && said.contains("/new/file") && said.contains("are saved"),
            "{said}"
        );
        assert_eq!(cluster.mounts[0].daemon().wait_end(PATIENCE), Some(1));
        thaw_minions(&cluster);
        cluster.mounts[0].start();
        await_content(&theirs);
        wait::until(PATIENCE, "the saved file to go", || saved(&cluster) == 0);
        cluster.end();
    }

    #[test]
    fn an_unmount_that_cannot_save_names_the_lost_files() {
        let cluster = with_options(&["--stop-timeout", "1s"]);
        fs::write(cluster.folder().join("unsent"), "no folder").expect("is written");
        close_unsent(&cluster);
        let ended = umount(&cluster);
        let said = &ended.output;
        assert!(
            !ended.status.success() && said.contains("/new/file are lost"),
            "{said}"
        );
        thaw_minions(&cluster);
    }

    #[test]
    fn a_mount_that_is_killed_during_an_outage_has_saved_its_changes() {
        let mut cluster = with_options(&[]);
        let mut open = File::create(cluster.path().join("open")).expect("is made");
        open.write_all(b"x")
            .and_then(|()| open.sync_all())
            .expect("syncs");
        let [_, theirs] = close_unsent(&cluster);
        open.write_all_at(&CONTENT, 0).expect("is written");
        wait::until(PATIENCE, "a saved file", || saved(&cluster) == 1);
        cluster.mounts[0].kill();
        drop(open);
        thaw_minions(&cluster);
        cluster.mounts[0].start();
        await_content(&theirs);
        await_content(&cluster.mounts[1].path().join("open"));
        cluster.end();
    }

    #[test]
    fn a_flush_that_a_recall_could_not_wait_for_overwrites_no_newer_work() {
        let mut cluster = with_options(&[]);
        let [ours, theirs] = [0, 1].map(|mount: usize| cluster.mounts[mount].path().to_owned());
        let names = ["seen", "written", "removed"];
        let mut files = names.map(|name| File::create(ours.join(name)).expect("is made"));
        for file in &mut files {
            file.write_all(b"old")
                .and_then(|()| file.sync_all())
                .expect("syncs");
        }
        cluster.minions.iter_mut().for_each(|minion| minion.kill());
        for file in &files {
            file.write_all_at(&CONTENT, 0).expect("is written");
        }
        shell::ok(&format!(
            "cd {}; ls -l; echo newer > written; rm removed",
            theirs.display()
        ));
        (0..cluster.minions.len()).for_each(|minion| cluster.start_minion(minion));
        assert_eq!(
            files.map(|file| file.sync_all().is_ok()),
            [true, false, false]
        );
        await_content(&theirs.join("seen"));
        let conflicts = theirs.join("dfs-conflicts");
        let own = || Some(fs::read_dir(&conflicts).ok()?.next()?.ok()?.path());
        let own = wait::poll(PATIENCE, own).expect("a directory of conflicts");
        await_content(&own.join("written"));
        assert_eq!(fs::read(theirs.join("written")).expect("reads"), b"newer\n");
        wait::until(PATIENCE, "both files", || {
            let all = fs::read_dir(&own).expect("opens").flatten();
            all.filter(|file| fs::read(file.path()).is_ok_and(|found| found == CONTENT))
                .count()
                == 2
        });
        cluster.end();
    }

    #[test]
    fn a_delivery_that_keeps_failing_blocks_no_other_file_as_root() {
        let mut cluster = start(Shape {
            mounts: 2,
            minion_disk: Some(512),
            ..Shape::default()
        });
        let old = cluster.path().join("old");
        fs::write(&old, "old").expect("is written");
        let notes = [0, 1].map(|mount: usize| cluster.mounts[mount].path().join("notes/today"));
        fs::create_dir(cluster.path().join("notes")).expect("is made");
        fs::write(&notes[0], "first ").expect("is written");
        let append = |bytes: &[u8]| {
            File::options()
                .append(true)
                .open(&notes[0])?
                .write_all(bytes)
        };
        let [ours, theirs] = close_unsent(&cluster);
        append(b"early").expect("is deferred");
        // The minions are frozen, so this moves the file to the backlog.
        fs::read_dir(theirs.with_file_name(""))
            .expect("opens")
            .for_each(drop);
        let ballasts = fill_disks(&cluster);
        thaw_minions(&cluster);
        let log = cluster.mounts[0].daemon().log().to_owned();
        let has_failed = |line: &logs::Line| line.text.contains("cannot be applied yet");
        wait::until(PATIENCE, "a failed delivery", || {
            logs::lines(&log).iter().any(has_failed)
        });
        for _ in 0..3 {
            assert_eq!(fs::read(&old).expect("reads"), b"old");
            assert!(!cluster.path().join("absent").exists());
        }
        fs::remove_file(old).expect("is removed");
        // After the wait for space, these changes would set the file aside.
        let folder = ours.parent().expect("has one");
        let changes = [
            fs::set_permissions(folder, std::os::unix::fs::PermissionsExt::from_mode(0o700)),
            fs::rename(folder, folder.with_extension("moved")),
            append(b" refused"),
        ];
        assert!(changes.iter().all(Result::is_err), "{changes:?}");
        shell::ok(&format!("rm {ballasts}"));
        // So would a write that gets the space first.
        wait::until(PATIENCE, "an append", || append(b" late").is_ok());
        await_content(&theirs);
        assert_eq!(fs::read(&notes[1]).expect("reads"), b"first early late");
        cluster.end();
    }
}

#[test]
fn a_stalled_file_holds_up_no_other_rename_or_mapping() {
    let mut cluster = start(Shape {
        mounts: 2,
        ..Shape::default()
    });
    let [a, b] = cluster.paths();
    shell::ok(&format!(
        "cd {b:?}; mkdir strict from to; touch from/{{0,1}}; sync ."
    ));
    let policy = |least| format!("policy set /strict --copies 3 --copies-min {least}");
    shell::ok(&cluster.dfs(&policy(3)));
    cluster.minions[2].kill();
    // Only this program has the files open, because each close waits.
    let script = r#"
import mmap, os, sys, threading, time
file = os.open("mapped", os.O_CREAT | os.O_RDWR)
os.ftruncate(file, 100000)
pages = mmap.mmap(file, 0)
moves = []
for name in "01":
    file = os.open(f"strict/{name}", os.O_CREAT | os.O_WRONLY)
    os.fsync(file)
    os.write(file, bytes(100000))
    if name == "1":
        pages[50000] = 1
        os.stat(sys.argv[1] + "/strict/1")
    assert os.lseek(file, 0, os.SEEK_END) == 100000
    moves.append(threading.Thread(target=os.rename, args=(f"strict/{name}", f"to/{name}")))
    moves[-1].start()
    while open(f"/proc/self/task/{moves[-1].native_id}/stat").read().split()[2] == "R":
        time.sleep(0.01)
    for _ in range(10):
        os.rename(f"from/{name}", "to/other")
        os.rename("to/other", f"from/{name}")
pages.flush()
assert all(move.is_alive() for move in moves)
os.mkdir("passed")
for move in moves:
    move.join()
"#;
    let mut moving = shell::start(&format!("cd {a:?}; python3 -c '{script}' {b:?}"));
    wait::until(PATIENCE, "the other renames", || {
        !moving.runs() || a.join("passed").exists()
    });
    shell::ok(&cluster.dfs(&policy(2)));
    moving.end(PATIENCE).assert_success();
    assert_eq!(fs::read(b.join("mapped")).unwrap()[50_000], 1);
    for name in ["to/0", "to/1"] {
        assert!(fs::read(b.join(name)).unwrap() == [0; 100_000]);
    }
}
