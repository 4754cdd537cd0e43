//! Kills a mount whose database commits through a redo block. The simulation covers the timing, and these
//! tests the kernel and the identities.

use super::{kill, three_lines};
use dfs_tests::cluster::{Machine, Machines};

/// Appends numbered lines until the first error or the file `stop`, and notes each one that it has synced.
const WRITER: &str = r#"python3 -c 'import itertools, os
log, synced = os.open("mnt/dfs/log", os.O_WRONLY | os.O_CREAT), open("synced", "wb", 0)
for number in itertools.takewhile(lambda _: not os.path.exists("stop"), itertools.count()):
    line = b"%999d\n" % number
    os.write(log, line); os.fsync(log); synced.write(line)'"#;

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
        three_lines([&a, &b, &c]);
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
    fn a_database_continues_after_a_crash_of_the_serving_process() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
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
