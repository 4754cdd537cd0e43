//! Tests snapshots, `dfs undo` and `dfs forget` on real daemons.
//!
//! Most tests take each snapshot themselves, because they depend on which states are retained.

mod causes;
mod commands;
mod diff;
mod eviction;
mod mishaps;
mod programs;
mod quotas;
mod removers;
mod space;
mod undo;
mod users;

use dfs_tests::{cluster::Cluster, process::binary, shell};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(90);

/// Makes a script that runs in the first mount. `fails TEXT COMMAND` and `says TEXT COMMAND` check a
/// command's output, and `$top` is a local folder. The script is one command for undo, and `apart COMMAND`
/// is another. `writer CODE` runs Python as a program that writes files, whose removals bypass the trash.
fn script(cluster: &Cluster, commands: &str) -> String {
    format!(
        r#"top={}; cd {}; export LC_ALL=C; dfs() {{ {} "$@"; }}; export DFS_TIMEOUT=20s
        fails() {{ if out=$(set +x; "${{@:2}}" 2>&1); then false; else [[ $out == *"$1"* ]]; fi; }}
        says() {{ out=$("${{@:2}}"); [[ $out == *"$1"* ]]; }}
        apart() {{ sh -c '"$@"; exit' sh "$@"; }}
        writer() {{ python3 -c "import os, shutil; open('written', 'w').close(); $1"; }}
        set -x; {commands}"#,
        cluster.folder().display(),
        cluster.path().display(),
        binary("dfs").display(),
    )
}

fn run(cluster: &Cluster, commands: &str) -> String {
    shell::ok(&script(cluster, commands))
}

fn holds(cluster: &Cluster, commands: &str) -> bool {
    shell::run(&script(cluster, commands)).status.success()
}
