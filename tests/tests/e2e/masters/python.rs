//! Runs the tests of the Python package on three machines with TLS. scripts/python-env installs its wheel.

use super::{kill, leader, three_lines};
use dfs_tests::{
    cluster::{Machine, Machines},
    process::binary,
    wait,
};
use std::{fs, time::Duration};

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../python/tests");

/// The time after which a program counts as hung, if none of its tests or children has ended.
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
    let mut tests = a.start(&format!(
        "MASTER_PIDS=$(cat ../*/run/dfs/master.pid) {run} &> said"
    ));
    while_it_grows(&a, "said", |_| !tests.runs());
    assert!(tests.end(STALL).status.success(), "{}", a.ok("cat said"));
}

/// Waits until `is_done` accepts the length of a file that grows with each step of a program.
fn while_it_grows(machine: &Machine, file: &str, mut is_done: impl FnMut(u64) -> bool) {
    let length = || fs::metadata(machine.root().join(file)).map_or(0, |file| file.len());
    loop {
        let before = length();
        if is_done(before) {
            return;
        }
        let step = || (length() > before || is_done(before)).then_some(());
        if wait::poll(STALL, step).is_none() {
            panic!("{file} stays at {before} bytes: {}", machine.ok("cat said"));
        }
    }
}

fn until_forks(machine: &Machine, count: u64) {
    while_it_grows(machine, "forks", |ended| ended >= count);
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
    fn a_program_that_ends_well_has_its_files() {
        pytest(&format!("-m 'not alone' {TESTS}/test_drafts.py"));
    }

    #[test]
    fn the_library_reads_what_a_mount_reads() {
        pytest(&format!("{TESTS}/test_names.py"));
    }

    #[test]
    fn random_calls_end_as_in_a_local_folder() {
        pytest(&format!("{TESTS}/test_random.py"));
    }

    #[test]
    fn bulk_calls_keep_the_promises_of_single_ones() {
        pytest(&format!("-m 'not alone' {TESTS}/test_bulk.py"));
    }

    #[test]
    fn the_library_reads_a_snapshot() {
        pytest(&format!("{TESTS}/test_past.py"));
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
    fn bulk_calls_share_requests_and_can_be_interrupted() {
        pytest(&format!("-x -m alone {TESTS}/test_bulk.py"));
    }

    #[test]
    fn kills_and_outages_cause_only_short_waits() {
        pytest(&format!(
            "-x -m alone {TESTS}/test_processes.py {TESTS}/test_drafts.py"
        ));
    }
}
