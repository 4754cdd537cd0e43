//! Moves a volume between two machines, and tries the fence.

use super::{super::one_master, DB, SERVE, call, enable, listed};
use dfs_tests::cluster::{Machine, Machines};

/// Has a file of the volume open and cached. After each line in the pipe `next`, it tries all kinds of calls.
const CONTAINER: &str = r#"mkdir in; mount --bind mnt/dfs/volumes/db in; mkfifo next; cat > container.py <<'END'
import os
log, other = (os.open(path, os.O_RDWR | os.O_CREAT) for path in ["in/log", "mnt/dfs/other"])
os.write(log, b"synced" * 2000); os.fsync(log); os.pread(log, 6, 0)
open("ready", "w").close()
calls = {
    "read": lambda: os.pread(log, 6, 0),
    "commit": lambda: (os.pwrite(log, b"stale!", 0), os.fsync(log)),
    "open": lambda: os.open("in/log", os.O_RDONLY),
    "stat": lambda: os.stat("in/log"),
    "list": lambda: os.listdir("in"),
    "create": lambda: os.fsync(os.open("in/new", os.O_WRONLY | os.O_CREAT)),
    "remove": lambda: os.unlink("in/log"),
    "other": lambda: (os.write(other, b"x"), os.fsync(other)),
    "late": lambda: (os.pwrite(log, b"late!!", 0), open("in/late", "w").close(), os.write(other, b"late")),
}
while True:
    worked = []
    for name in open("next").read().split():
        try: calls[name](); worked.append(name)
        except OSError: pass
    open("draft", "w").write(" ".join(worked)); os.rename("draft", "worked")
END
setsid python3 container.py < /dev/null > container.log 2>&1 & echo $! > container.pid"#;

const ALL_CALLS: &str = "read commit open stat list create remove other";

/// The calls that succeed in the container.
fn working(machine: &Machine, calls: &str) -> String {
    machine.ok(&format!("rm -f worked; echo {calls} > next"));
    machine.until("test -e worked");
    machine.ok("cat worked")
}

/// a has the master and the minion, and b runs the container.
fn pair() -> (Machines, [Machine; 2]) {
    let (machines, [a, b]) = Machines::named(["a", "b"]);
    one_master(&[&a]);
    b.ok(&a.ok("dfs invite client --squash-root=no"));
    enable(&a);
    enable(&b);
    b.ok(&format!(
        "{}; {}; {CONTAINER}",
        call("Create", ""),
        call("Mount", "")
    ));
    b.until("test -e ready");
    (machines, [a, b])
}

fn stop_container(machine: &Machine) {
    machine.ok("kill $(< container.pid)");
    machine.until("umount in");
}

fn has_only_the_synced_log(machine: &Machine) {
    assert_eq!(
        machine.ok(&format!("ls {DB}; head -c 6 {DB}/log; stat -c %s {DB}/log")),
        "log\nsynced12000\n"
    );
    machine.ok("test ! -e mnt/dfs/dfs-conflicts");
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn an_owner_that_answers_keeps_its_volume_until_it_is_taken() {
        let (_machines, [a, b]) = pair();
        assert_eq!(listed(&a, "db")["owner"], "b");
        has_only_the_synced_log(&a);
        for change in [
            "touch db/new",
            "echo >> db/log",
            "rm db/log",
            "chmod 0 db",
            "mv db moved",
        ] {
            a.fails(&format!("cd mnt/dfs/volumes; {change}"), "Read-only");
        }
        a.fails(&format!("dfs put plugin.pid {DB}/new"), "belongs to b");
        let refusal = a.fails(&call("Mount", ""), "belongs to b");
        assert!(refusal.contains("dfs volumes take db"), "{refusal}");

        a.ok("dfs why mnt/dfs/volumes/db/log | grep 'belongs to b'");
        a.ok("dfs volumes take db");
        assert_eq!(working(&b, ALL_CALLS), "other");
        has_only_the_synced_log(&a);
        assert_eq!(listed(&a, "db")["fenced"][0], "b");
        a.ok("dfs events | grep 'a has taken the volume db from b'");
        b.fails(&call("Mount", ""), "must stop first");

        stop_container(&b);
        a.ok(&format!("{}; {}", call("Mount", ""), call("Unmount", "")));
        b.until(&call("Mount", ""));
        b.ok(&format!("echo again >> {DB}/log; sync {DB}/log"));
    }

    #[test]
    fn nothing_of_a_cut_off_owner_reaches_the_volume_after_a_takeover() {
        let (_machines, [a, b]) = pair();
        assert_eq!(working(&b, "read open stat list"), "read open stat list");
        b.ok("rm worked");
        b.host().lose(a.host());
        b.ok("echo late > next");
        a.until(&call("Mount", ""));
        has_only_the_synced_log(&a);
        b.host().find(a.host());
        b.until("test -e worked");
        assert_eq!(working(&b, ALL_CALLS), "other");
        stop_container(&b);
        a.until("dfs volumes list > listed; ! grep fenced listed");
        has_only_the_synced_log(&a);
        // A database that returns must not get the errors of its former life.
        b.ok(&format!("dfs volumes take db; sync {DB}/log {DB}"));
    }

    #[test]
    fn the_pages_of_a_cut_off_owner_answer_no_read_after_a_takeover() {
        let (_machines, [a, b]) = pair();
        b.host().lose(a.host());
        a.until(&call("Mount", ""));
        b.ok("echo read > next");
        // The read must wait for the master.
        a.ok(&format!("echo new > {DB}/log; sync {DB}/log"));
        b.host().find(a.host());
        b.until("test -e worked");
        assert_eq!(b.ok("cat worked"), "");
        stop_container(&b);
    }

    #[test]
    fn only_a_rollback_that_succeeds_takes_a_volume_and_the_fence_keeps_its_name() {
        let (_machines, [a, b]) = pair();
        a.ok("dfs snapshot create good");
        b.host().lose(a.host());
        a.fails(
            "dfs volumes restore db --at mistyped",
            "nothing was changed",
        );
        assert_eq!(listed(&a, "db")["owner"], "b");
        a.ok("dfs volumes restore db --at good; dfs volumes take $(ls mnt/dfs/volumes | grep before)");
        b.host().find(a.host());
        // The bind now shows the directory's new name.
        b.until(
            "ls -l mnt/dfs/volumes || true; grep 'volumes/db.before.*/in ' /proc/self/mountinfo",
        );
        b.until("grep 'stays fenced' plugin.log");
        assert_eq!(working(&b, ALL_CALLS), "other");
        b.until(&format!(
            "({} || true) | grep 'must stop first'",
            call("Mount", "")
        ));
        stop_container(&b);
    }

    #[test]
    fn a_volume_that_two_machines_use_at_the_upgrade_becomes_shared() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        one_master(&[&a, &b]);
        a.ok("dfs volumes enable; cd mnt/dfs/volumes; mkdir db single .users; touch db/uploads .users/{db@a,db@b,single@b}");
        a.ok(SERVE);
        enable(&b);
        a.until("dfs volumes list | grep single");
        assert_eq!(
            [
                listed(&a, "db")["shared"] == true,
                listed(&a, "single")["shared"] == true
            ],
            [true, false]
        );
        for machine in [&a, &b] {
            machine.ok(&format!("{0}; hostname >> {DB}/uploads", call("Mount", "")));
        }
        assert_eq!(a.ok(&format!("cat {DB}/uploads")), "a\nb\n");
    }
}
