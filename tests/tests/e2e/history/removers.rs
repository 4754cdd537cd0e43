//! Tests that the removals of real programs reach the master as commands.

use super::run;
use dfs_meta::tables::version::End;
use dfs_proto::change::RemoverKind::{Other, Tool, Writer};
use dfs_tests::{admin, cluster::Cluster};
use std::{collections::BTreeMap, time::Duration};

const PROGRAMS: &str = r#"
    mkdir -p tree/sub; touch tree/{t1,t2} tree/sub/t3 r x{1,2} f{1,2} p{1,2,3,4}; dfs snapshot create
    apart rm -r tree; apart rm r; echo x1 x2 | apart xargs -n 1 rm; find . -name 'f?' -exec rm {} \;
    python3 -c 'if 1:
        import os, concurrent.futures as futures
        thread = futures.ThreadPoolExecutor(1)
        os.unlink("p1"); thread.submit(os.unlink, "p2").result()
        log = thread.submit(open, "log", "w").result(); os.unlink("p3")
        log.close(); os.unlink("p4")'
    sync ."#;

#[test]
fn the_mount_divides_the_removals_of_programs_into_commands() {
    let mut cluster = Cluster::without_snapshots();
    run(&cluster, PROGRAMS);
    cluster.mounts[0].leave();
    for daemon in cluster.minions.iter_mut().chain([&mut cluster.master]) {
        assert_eq!(daemon.terminate(Duration::from_secs(20)), Some(0));
    }
    let mut commands = BTreeMap::new();
    for (name, end) in admin::ends(&cluster.master_data()) {
        let End::Removed(Some(remover)) = end else {
            panic!("{name}: {end:?}");
        };
        let key = (remover.began, remover.command);
        commands
            .entry(key)
            .or_insert((remover, Vec::new()))
            .1
            .push(name);
    }
    let found: Vec<_> = commands
        .values()
        .map(|(by, names)| (by.kind, &*by.program, names.join(" ")))
        .collect();
    let expected = [
        (Tool, "rm", "sub t1 t2 t3 tree"),
        (Tool, "rm", "r"),
        (Tool, "xargs", "x1 x2"),
        (Tool, "find", "f1 f2"),
        (Other, "python3", "p1 p2"),
        (Writer, "python3", "p3"),
        (Writer, "python3", "p4"),
    ];
    assert_eq!(
        found,
        expected.map(|(kind, program, names)| (kind, program, names.to_owned()))
    );
    cluster.end();
}

/// Each line removes the three files of one directory.
const LINES: &str = r#"cat > $top/lines <<'END'
for f in d/a/*; do rm $f; sleep 0.4; done
ls d/b/* | while read f; do echo $f; (rm $f; true); done; sleep 0.4
find d/c -type f -exec sh -c 'rm $0; true' {} ';'
exit
END"#;

/// The shell of `su -c` has its own session, and becomes its last program.
#[test]
fn a_shell_that_becomes_its_last_program_is_one_command() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        r#"mkdir d; touch d/{a,b}; dfs snapshot create
        setsid -fw sh -c 'rm d/a; exec rm d/b'; says 'restored 2 files' dfs undo d"#,
    );
    cluster.end();
}

#[test]
fn each_line_of_a_script_or_terminal_is_one_command() {
    let cluster = Cluster::without_snapshots();
    for shell in [
        "bash $top/lines",
        "HISTFILE= script -qc 'bash --norc' /dev/null < $top/lines",
    ] {
        run(
            &cluster,
            &format!(
                r#"{LINES}
                mkdir -p d/{{a,b,c}}; touch d/{{a,b,c}}/{{1,2,3}}; dfs snapshot create; {shell}
                for part in a b; do says 'restore 3 files' dfs undo d/$part -n; done
                says 'restored 3 files' dfs undo d; fails 'left out 6 names' dfs undo d
                says 'restored 6 files' eval "$(grep -o "dfs undo d --since '.*'" <<< "$out")""#
            ),
        );
    }
    cluster.end();
}
