//! Kills a mount whose database commits through a redo block. The simulation covers the timing, and these
//! tests the kernel and the identities.

use super::{kill, leader, start, three_lines};
use dfs_tests::cluster::{Machine, Machines};

/// Appends numbered lines until the first error or the file `stop`, and notes each one that it has synced.
/// A crash of the serving process fails the write in flight with EIO, so the program repeats that one.
const WRITER: &str = r#"python3 -c 'import errno, itertools, os
log, synced = os.open("mnt/dfs/log", os.O_WRONLY | os.O_CREAT), open("synced", "wb", 0)
for number in itertools.takewhile(lambda _: not os.path.exists("stop"), itertools.count()):
    line = b"%999d\n" % number
    try: os.pwrite(log, line, number * len(line))
    except OSError as error:
        if error.errno != errno.EIO: raise
        os.pwrite(log, line, number * len(line))
    os.fsync(log); synced.write(line)'"#;

/// Starts a cluster without automatic snapshots. Each would end the writer's span, and a fault at that
/// moment would need no replay.
fn with_lasting_spans(machines: [&Machine; 3]) {
    three_lines(machines);
    machines[0].ok("dfs snapshot keep none");
}

fn until_synced(writer: &Machine, lines: u32) {
    writer.until(&format!("test $(wc -l < synced) -ge {lines}"));
}

fn has_all_synced(reader: &Machine, writer: &Machine) {
    let synced = writer.root().join("synced");
    let synced = synced.display();
    reader.ok(&format!(
        "cmp -n $(stat -c %s {synced}) {synced} mnt/dfs/log; test ! -e mnt/dfs/dfs-conflicts"
    ));
}

fn count_replays(machines: [&Machine; 3]) -> usize {
    let logs = machines.map(|one| one.ok("cat var/log/dfs/master.log"));
    logs.concat().matches("logged the last commits").count()
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn the_commits_of_a_lost_machine_are_read_from_its_redo_block() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        with_lasting_spans([&a, &b, &c]);
        let writer = c.start(WRITER);
        until_synced(&c, 300);
        ["mount", "minion", "master"]
            .iter()
            .for_each(|daemon| kill(&c, daemon));
        drop(writer);
        has_all_synced(&a, &c);
        assert!(count_replays([&a, &b, &c]) >= 1);
    }

    #[test]
    fn a_recovery_of_the_former_leader_keeps_the_commits() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        with_lasting_spans([&a, &b, &c]);
        let survivor = [&a, &b, &c]
            .into_iter()
            .find(|one| one.root().ends_with(leader(&a)))
            .unwrap();
        let writer = c.start(WRITER);
        until_synced(&c, 300);
        c.ok("kill -STOP $(pgrep -P $(< run/dfs/mount.pid))");
        [&a, &b, &c].iter().for_each(|one| kill(one, "master"));
        kill(&c, "mount");
        drop(writer);
        survivor.ok("dfs-master recover --alone --data $PWD/var/lib/dfs/master");
        start(survivor, "master");
        has_all_synced(&a, &c);
    }

    #[test]
    fn a_replay_without_minions_is_an_alarm_and_refuses_a_snapshot() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        with_lasting_spans([&a, &b, &c]);
        let writer = c.start(WRITER);
        until_synced(&c, 300);
        c.ok("kill -STOP $(pgrep -P $(< run/dfs/mount.pid))");
        [&a, &b, &c].iter().for_each(|one| kill(one, "minion"));
        kill(&c, "mount");
        drop(writer);
        a.until("grep replay_waits <(dfs status --json)");
        a.fails("dfs snapshot create early", "last commits");
        start(&b, "minion");
        has_all_synced(&a, &c);
        a.ok("dfs snapshot create late");
        a.until("! grep replay_waits <(dfs status --json)");
    }

    #[test]
    fn a_file_with_one_copy_holds_up_no_other_file() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        with_lasting_spans([&a, &b, &c]);
        c.ok(
            "cd mnt/dfs; mkdir kept; dfs policy set kept --copies 3; dfs policy set . --copies 1
            echo text | dd of=kept/other conv=fsync",
        );
        let writer = c.start(&format!("exec 3>> mnt/dfs/kept/other; {WRITER}"));
        until_synced(&c, 300);
        ["mount", "minion"]
            .iter()
            .for_each(|daemon| kill(&c, daemon));
        drop(writer);
        a.ok("grep text mnt/dfs/kept/other; dfs snapshot create later");
        assert_eq!(count_replays([&a, &b, &c]), 0);
    }

    #[test]
    fn a_database_continues_after_a_crash_of_the_serving_process() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        with_lasting_spans([&a, &b, &c]);
        let writer = c.start(WRITER);
        until_synced(&c, 300);
        let lines: u32 = c
            .ok("kill -9 $(pgrep -P $(< run/dfs/mount.pid)); wc -l < synced")
            .trim()
            .parse()
            .unwrap();
        until_synced(&c, lines + 300);
        c.ok("touch stop");
        assert!(writer.end(dfs_tests::wait::PATIENCE).status.success());
        has_all_synced(&a, &c);
        assert!(count_replays([&a, &b, &c]) >= 1);
    }
}
