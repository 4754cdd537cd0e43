//! Runs the Kubernetes driver on real kubelets, with the code blocks of docs/guides/kubernetes.md and helm.md.
//!
//! Each scenario is a shell script in this folder. `up` fetches Kubernetes at its first run.

use dfs_tests::{process::binary, shell};
use std::time::Duration;

fn run(scenario: &str) {
    let (tests, dfs) = (env!("CARGO_MANIFEST_DIR"), binary("dfs"));
    let script = format!(
        "ulimit -S -v unlimited; bash {tests:?}/tests/e2e/daemons/integrations/kubernetes/run.sh {scenario} $(dirname {dfs:?})"
    );
    let ended = shell::start(&script).end(Duration::from_secs(1800));
    print!("{}", ended.output);
    ended.assert_success();
}

#[test]
#[ignore = "needs Kubernetes: scripts/test --integrations"]
fn volumes_work_as_documented_and_wrong_ones_get_an_event() {
    run("volumes");
}

#[test]
#[ignore = "needs Kubernetes: scripts/test --integrations"]
fn pods_survive_the_replacement_of_each_part() {
    run("replacements");
}

#[test]
#[ignore = "needs Kubernetes: scripts/test --integrations"]
fn a_hundred_volumes_survive_killed_provisioners_and_share_one_mount() {
    run("many");
}

#[test]
#[ignore = "needs Kubernetes: scripts/test --integrations"]
fn the_charts_cluster_survives_upgrades_a_reinstallation_and_a_lost_machine() {
    run("chart");
}

#[test]
#[ignore = "needs Kubernetes: scripts/test --integrations"]
fn the_chart_joins_an_existing_cluster_with_a_token() {
    run("token");
}

#[test]
#[ignore = "needs Kubernetes: scripts/test --integrations"]
fn the_charts_cluster_gains_and_retires_a_machine() {
    run("nodes");
}

#[test]
#[ignore = "needs Kubernetes: scripts/test --integrations"]
fn a_read_write_once_claim_never_has_writers_on_two_machines() {
    run("owners");
}
