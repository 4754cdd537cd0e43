//! `cargo install --git` of the last commit, outside the checkout and without its lock file.

use crate::daemons::up::{ROOT, on_a_machine};
use dfs_tests::{kernel::is_root, shell};
use std::time::Duration;

/// Time for a release build from scratch. `CARGO_TARGET_DIR` preserves the build for the next run.
const BUILD_TIMEOUT: Duration = Duration::from_secs(3600);

#[test]
#[ignore = "needs a release build"]
fn cargo_installs_one_program_that_runs_a_cluster() {
    assert!(is_root(), "namespaces need root");
    let folder = tempfile::tempdir().expect("a folder");
    let install = format!(
        r#"ulimit -S -v unlimited; cd {:?}/..; top=$PWD
        [ -z "${{CARGO_TARGET_DIR:-}}" ] || CARGO_TARGET_DIR=$(realpath -m "$CARGO_TARGET_DIR")
        cd {:?}; cargo install --profile dist --git "file://$top" dfs-cli --root "$PWD"
        test "$(ls bin)" = dfs"#,
        env!("CARGO_MANIFEST_DIR"),
        folder.path()
    );
    let ended = shell::start(&install).end(BUILD_TIMEOUT);
    ended.assert_success();
    let script = "dfs up; cp -a /usr/include/linux dfs/; dfs down; all_stopped
        dfs up; diff -r /usr/include/linux dfs/linux; dfs down --wipe; all_stopped";
    on_a_machine(&folder.path().join("bin/dfs"), ROOT, script);
}
