//! Tests the names that the undo of a command restores or lists, and their snapshots.

use crate::{
    snapshots::plan::{Plan, aim},
    tables::rows::Job,
    tests::versions::script::{Script, names},
};
use dfs_proto::{
    change::{Remover, RemoverKind},
    id::InodeId,
    service::{Asker, Subject, UndoRequest, UndoScope},
    time::Timestamp,
};

/// Runs a script as a new process of the only command.
fn run(bench: &mut Script, program: &str, script: &str) {
    let began = Timestamp {
        seconds: i64::from(bench.index()) + 1,
        nanos: 0,
    };
    bench.remover = Some(Remover {
        command: 1,
        began,
        uid: 0,
        kind: RemoverKind::Tool,
        program: program.to_owned(),
    });
    bench.run(script);
}

/// Returns `SNAPSHOT/NAME` for each restored name and `!PATH` for each skipped one, and the reported second.
fn undo(bench: &Script, name: &str) -> (String, i64) {
    let (reader, asker) = (bench.reader(), Asker::privileged());
    let subject = Subject {
        directory: InodeId::ROOT,
        name: names(name).pop(),
    };
    let request = UndoRequest {
        token: 1,
        subject,
        new_name: None,
        scope: UndoScope::Latest,
        user: None,
    };
    let aimed = aim(&|| reader.view_tables(), &asker, &request)
        .unwrap()
        .unwrap();
    let (job, read) = (Job::new(asker, request, aimed), reader.view_tables());
    let (mut plan, mut found) = (Plan::new(&read, &job, false).unwrap(), Vec::new());
    while !plan.is_done() {
        let step = plan.step(&read).unwrap();
        found.extend(step.map(|one| format!("{}/{}", one.source.unwrap().snapshot, one.name)));
    }
    let skipped = plan.notes().in_use.paths;
    found.extend(
        skipped
            .iter()
            .map(|path| format!("!{}", path.escape_ascii())),
    );
    (found.join(" "), plan.report.snapshot.seconds)
}

#[test]
fn each_name_returns_from_the_snapshot_before_its_process() {
    let mut bench = Script::after("mkdir d; put d/a; put d/b; snap");
    let first = i64::from(bench.index());
    run(&mut bench, "rm", "rm d/a; put d/b; snap");
    run(&mut bench, "rm", "rm d/b");
    assert_eq!(undo(&bench, ""), ("0/a 1/b".to_owned(), first));
    run(&mut bench, "rmdir", "rmdir d");
    for name in ["", "d"] {
        assert_eq!(undo(&bench, name), ("1/d 1/b 0/a".to_owned(), first));
    }
}

#[test]
fn replaced_files_are_named_and_saved_ones_are_not() {
    for (program, script, expected) in [
        ("rsync", "rm a; put new; mv new b", "0/a !b"),
        ("rsync", "put new; mv new b", "!b"),
        ("rsync", "mv old b; snap; put c; snap; rm a", "1/a !b"),
        ("rsync", "put new; mv new b; snap; put c; snap; rm a", "1/a"),
        ("rm", "rm a; put new; mv new b", "0/a"),
        ("rm", "rm a; mv old b", "0/a !b"),
        ("rm", "rm a; put c; put d; snap; mv old b", "!b"),
    ] {
        let mut bench = Script::after("put old; put a; put b; snap");
        run(&mut bench, program, script);
        assert_eq!(undo(&bench, "").0, expected, "{program}: {script}");
    }
}
