//! Runs the tests of the Python package on three machines with TLS. scripts/python-env installs its wheel.

use super::{kill, leader, three_lines};
use dfs_tests::{
    cluster::{Machine, Machines},
    process::binary,
    wait,
};
use std::{fs, time::Duration};

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../python/tests");

/// The time after which the loader counts as hung, if no child has ended.
const STALL: Duration = Duration::from_secs(120);

/// Runs the environment's Python in a namespace without /dev/fuse.
fn python(words: &str) -> String {
    let program = binary("dfs").with_file_name("../python/env/bin/python");
    format!(
        "unshare --mount sh -c 'mount --bind /etc/passwd /dev/fuse; exec \"$@\"' - {program:?} -B {words}"
    )
}

fn pytest(selection: &str) {
    let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
    three_lines([&a, &b, &c]);
    let run = python(&format!(
        "-m pytest -q -p no:cacheprovider --basetemp tmp {selection}"
    ));
    a.ok(&format!("MASTER_PIDS=$(cat ../*/run/dfs/master.pid) {run}"));
}

fn until_forks(machine: &Machine, count: u64) {
    let ended = || fs::metadata(machine.root().join("forks")).map_or(0, |file| file.len());
    loop {
        let before = ended();
        if before >= count {
            return;
        }
        if wait::poll(STALL, || (ended() > before).then_some(())).is_none() {
            panic!(
                "the loader stays at {before} forks: {}",
                machine.ok("cat said")
            );
        }
    }
}

mod as_root {
    use super::*;

    #[test]
    fn fsspec_and_its_users_pass() {
        pytest(&format!("{TESTS}/test_fsspec.py"));
    }

    #[test]
    fn files_and_processes_keep_their_promises() {
        pytest(&format!(
            "-m 'not alone' {TESTS}/test_files.py {TESTS}/test_processes.py"
        ));
    }

    #[test]
    fn a_thousand_forks_read_the_right_bytes_through_two_failures() {
        let (_machines, [a, b, c]) = Machines::named(["a", "b", "c"]);
        three_lines([&a, &b, &c]);
        let loader = a.start(&format!(
            "{} 2> said",
            python(&format!("{TESTS}/loader.py"))
        ));
        until_forks(&a, 300);
        a.ok("touch go-300");
        kill(&a, "minion");
        until_forks(&a, 600);
        let name = leader(&a);
        a.ok("touch go-600");
        let (_, leading) = [("a", &a), ("b", &b), ("c", &c)]
            .into_iter()
            .find(|one| one.0 == name)
            .expect("one leads");
        kill(leading, "master");
        until_forks(&a, 1000);
        assert!(loader.end(STALL).status.success(), "{}", a.ok("cat said"));
    }
}

mod alone_as_root {
    use super::*;

    #[test]
    fn kills_and_outages_cause_only_short_waits() {
        pytest(&format!("-x -m alone {TESTS}/test_processes.py"));
    }
}
