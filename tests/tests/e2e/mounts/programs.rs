//! A program that runs on one mount is protected from the writers of the others.

use dfs_tests::{cluster::Cluster, logs, shell};
use std::{
    fs,
    io::{BufRead, BufReader, ErrorKind, Write},
    process::{Command, Stdio},
};

#[test]
fn a_running_program_is_busy_on_every_mount_until_it_ends() {
    let mut cluster = Cluster::with_mounts(2);
    let [a, b] = cluster.paths();
    shell::ok(&format!("cp /bin/cat {a:?}/cat"));
    let mut program = Command::new(b.join("cat"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut echoes = BufReader::new(program.stdout.take().unwrap()).lines();
    let mut is_protected = |when: &str| {
        for writer in [
            "cp /bin/true cat",
            "dd if=/bin/true of=cat conv=notrunc",
            "python3 -c 'import os; os.truncate(\"cat\", 9)'",
        ] {
            shell::run(&format!("cd {a:?}; LC_ALL=C {writer}")).assert_says("Text file busy");
        }
        writeln!(program.stdin.as_ref().unwrap(), "{when}").unwrap();
        assert_eq!(echoes.next().unwrap().unwrap(), when);
    };
    is_protected("at first");
    shell::ok(&format!("chmod 700 {a:?}/cat"));
    is_protected("after a recall");
    cluster.announce(logs::MASTER_DOWN);
    cluster.restart_master();
    is_protected("under a new leader");
    let refused = fs::write(a.join("cat"), "").unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ExecutableFileBusy);
    assert!(program.wait().unwrap().success());
    shell::ok(&format!("cp /bin/true {a:?}/cat; cmp /bin/true {b:?}/cat"));
    cluster.end();
}
