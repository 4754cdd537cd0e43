//! Tests `dfs conflicts` and `dfs sync`.

use super::start;
use crate::daemons::page::page_with;
use dfs_host::report::kind;
use dfs_tests::{cluster::Shape, process::binary, shell};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
};

#[test]
fn a_writer_lists_takes_and_discards_its_files_and_sync_fails_until_then() {
    let mut shape = Shape::default().with_short_terms();
    shape.master.push("--metrics=0".to_owned());
    let mut cluster = start(Shape { mounts: 2, ..shape });
    let [ours, theirs] = cluster.paths();
    let line = |words: &str| format!("cd {ours:?}; {:?} {words}", binary("dfs"));
    let succeeds = |words: &str| shell::run(&line(words)).status.success();
    let files = ["text", "gone", "unwanted"].map(|name| {
        fs::write(ours.join(name), [b'o'; 9000]).unwrap();
        File::options().write(true).open(ours.join(name)).unwrap()
    });
    shell::ok(&line("sync ."));
    // Without minions, the writes stay unsent however slow the test is.
    cluster.minions.iter().for_each(|minion| minion.freeze());
    files
        .iter()
        .for_each(|file| file.write_all_at(b"late", 9000).unwrap());
    cluster.mounts[0].daemon().freeze();
    super::thaw_minions(&cluster);
    fs::write(theirs.join("text"), "newer").unwrap();
    fs::remove_file(theirs.join("gone")).unwrap();
    cluster.mounts[0].daemon().thaw();
    assert!(
        files
            .into_iter()
            .all(|file| dfs_tests::kernel::close(file).is_err())
    );

    for path in [&ours, &ours.join("unwanted")] {
        assert!(!shell::run(&format!("sync -f {path:?}")).status.success());
    }
    assert!(!succeeds("sync .") && succeeds("reload .") && !succeeds("sync ."));
    let status = shell::ok(&line("status"));
    assert!(
        status.contains("\nweakened: ") && status.contains("/gone, /text, /unwanted"),
        "{status}"
    );
    let note = shell::ok(&line("status --json"));
    assert!(note.contains(kind::CONFLICTS) && note.contains("Run `dfs conflicts` in that folder"));
    let page = page_with(&cluster, &["Late changes could not be applied"]);
    assert!(!page.contains("/unwanted") && !page.contains("dfs-conflicts"));
    let listed: serde_json::Value =
        serde_json::from_str(&shell::ok(&line("conflicts --json"))).unwrap();
    assert_eq!(
        [0, 1, 2].map(|at| listed[at]["place_exists"].as_bool().unwrap()),
        [false, true, true]
    );
    assert!(!succeeds("conflicts discard text") && !succeeds("conflicts take dfs-conflicts/*"));
    assert_eq!(fs::read(theirs.join("text")).unwrap(), b"newer");
    shell::ok(&line("conflicts take --replace dfs-conflicts/*/text"));
    shell::ok(&line("conflicts discard dfs-conflicts/*"));
    for (name, end) in [("text", "late"), ("gone", "late"), ("unwanted", "")] {
        assert!(
            fs::read_to_string(theirs.join(name)).unwrap() == "o".repeat(9000) + end,
            "{name}"
        );
    }
    shell::ok(&line("sync ."));
    assert!(!shell::ok(&line("status")).contains("conflicts"));
    cluster.end();
}
