//! Tests the master's page in headless Chromium, on real clusters. `checks.js` drives the browser.
//!
//! If `DFS_SCREENSHOTS` names a folder, it receives a picture of each state, width and colour scheme.

use crate::daemons::page::{HOSTILE, page_with, rename, shape, url};
use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, shell,
};

/// A script that runs one check of checks.js on the views at `url`.
pub(crate) fn checks(url: &str, check: &str) -> String {
    let [home, path, pictures] =
        ["HOME", "PATH", "DFS_SCREENSHOTS"].map(|name| std::env::var(name).unwrap_or_default());
    format!(
        "ulimit -S -v unlimited
         export PATH='{path}' DFS_SCREENSHOTS='{pictures}' NODE_PATH='{home}/.cache/dfs-tools/integrations/browser/node_modules'
         CHROMIUM=$(command -v chromium) node '{}/tests/e2e/daemons/integrations/browser/checks.js' {url} {check}",
        env!("CARGO_MANIFEST_DIR"),
    )
}

fn browse(cluster: &Cluster, check: &str) {
    shell::ok(&checks(&url(cluster), check));
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_is_accessible_when_healthy_with_a_dead_minion_and_with_a_full_disk() {
    let mut cluster = Cluster::of(Shape {
        minion_disk: Some(400),
        master_disk: Some(200),
        ..shape()
    });
    shell::ok(&format!(
        "cd {:?}; dd if=/dev/zero of=data bs=1M count=80 conv=fsync",
        cluster.path()
    ));
    page_with(&cluster, &["dfs: healthy", "iB/s</span></figcaption>"]);
    browse(&cluster, "looks healthy 'all 3 minions are alive'");

    cluster.announce(&[logs::MINION_DOWN, logs::DISK_FULL].concat());
    cluster.minions[1].kill();
    page_with(&cluster, &["is dead", "with too few"]);
    browse(&cluster, "looks dead-minion 'host-2 is down'");

    cluster.start_minion(1);
    page_with(&cluster, &["dfs: healthy"]);
    cluster.disks()[3].fill(8 << 20);
    page_with(&cluster, &["on host-3 is full", ">full<"]);
    browse(&cluster, "looks full-disk full");

    cluster.disks()[0].fill(1 << 20);
    page_with(&cluster, &["the file system is read-only until then"]);
}

#[test]
#[ignore = "needs Chromium"]
fn a_page_of_fifty_minions_fits_refreshes_and_works_by_keyboard() {
    let mut cluster = Cluster::of(Shape {
        minions: 50,
        ..shape()
    });
    rename(&mut cluster, 40, &format!("{HOSTILE}{}", "w".repeat(60)));
    cluster.announce(&[logs::MINION_DOWN, logs::MASTER_DOWN].concat());
    for minion in &mut cluster.minions[40..46] {
        minion.kill();
    }
    page_with(&cluster, &[">44 of 50<", "6 machines are down"]);
    browse(&cluster, "looks fifty-minions '6 machines are down'");
    let (master, minion) = (cluster.master.pid(), cluster.minions[49].pid());
    browse(&cluster, &format!("live {master} {minion}"));
}
