//! Executes the code blocks of docs/guides/sharing.md, and checks its table with real clients.
//!
//! Each scenario is a shell script in this folder. It shares one mount, and observes the effects on
//! another. All its processes end with its namespaces.

use super::search_path;
use dfs_tests::{
    cluster::{Cluster, Shape},
    shell,
};

fn run(scenario: &str) {
    let cluster = Cluster::of(Shape {
        mounts: 2,
        mount: Vec::from_iter((scenario == "smb").then(|| "-osnapdir_all".to_owned())),
        ..Shape::default()
    });
    // Without a terminal, smbpasswd reads the password from its input.
    shell::ok(&format!(
        "ulimit -S -v unlimited; PATH={:?}
        exec unshare --net --uts --ipc --pid --mount-proc --kill-child setsid \
            bash {:?}/tests/e2e/daemons/integrations/sharing/gateway.sh {scenario} {:?} {:?}",
        search_path(),
        env!("CARGO_MANIFEST_DIR"),
        cluster.mounts[0].path(),
        cluster.mounts[1].path(),
    ));
    cluster.end();
}

#[test]
#[ignore = "needs Samba: scripts/test --integrations"]
fn the_smb_recipe_works_as_documented() {
    run("smb");
}

#[test]
#[ignore = "needs NFS-Ganesha: scripts/test --integrations"]
fn the_nfs_recipe_works_as_documented() {
    run("nfs");
}

#[test]
#[ignore = "needs rclone: scripts/test --integrations"]
fn the_s3_recipe_works_as_documented() {
    run("s3");
}

#[test]
#[ignore = "needs Apache: scripts/test --integrations"]
fn the_webdav_recipe_works_as_documented() {
    run("webdav");
}

#[test]
#[ignore = "needs pandas: scripts/test --integrations"]
fn the_python_recipe_works_as_documented() {
    run("python");
}
