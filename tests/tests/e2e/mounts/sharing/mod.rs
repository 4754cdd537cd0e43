//! Programs on several mounts share names, logs and databases, and watch each other's changes.

mod databases;
mod races;
mod watchers;

use dfs_tests::{cluster::Cluster, shell};

/// Runs a script in a local folder, with the first two mounts in `$a` and `$b`. `await` polls a condition.
fn script(cluster: &Cluster, text: &str) -> String {
    let ([a, b], folder) = (cluster.paths(), cluster.folder());
    shell::ok(&format!(
        r#"cd {folder:?}; a={a:?} b={b:?}
        await() {{ timeout 60 bash -c "until $1; do sleep 0.05; done" || {{ echo "never: $1"; false; }}; }}
        {text}"#
    ))
}
