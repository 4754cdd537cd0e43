//! Runs the guides on several machines with systemd, which can lose their power and their link.
//!
//! Each scenario is a shell script in this folder. `run.sh` builds a Debian system at its first run.

use dfs_tests::{process::binary, shell};
use std::time::Duration;

fn run(scenario: &str) {
    run_on("bookworm", scenario);
}

fn run_on(suite: &str, scenario: &str) {
    let (tests, cache) = (env!("CARGO_MANIFEST_DIR"), env!("CARGO_TARGET_TMPDIR"));
    let script = format!(
        "ulimit -S -v unlimited; bash {tests:?}/tests/e2e/daemons/integrations/machines/run.sh {scenario} $(dirname {:?}) {cache:?} {suite}",
        binary("dfs")
    );
    let ended = shell::start(&script).end(Duration::from_secs(1800));
    print!("{}", ended.output);
    ended.assert_success();
}

#[test]
#[ignore = "needs a Debian system: scripts/test --integrations"]
fn volumes_work_as_documented_with_compose_and_podman() {
    run("volumes");
}

#[test]
#[ignore = "needs a Debian system: scripts/test --integrations"]
fn volumes_work_with_the_engines_of_the_next_debian() {
    run_on("forky", "volumes");
}

#[test]
#[ignore = "needs a Debian system: scripts/test --integrations"]
fn the_guide_to_databases_works_with_the_engines_of_the_next_debian() {
    run_on("forky", "databases");
}

#[test]
#[ignore = "needs a Debian system: scripts/test --integrations"]
fn postgresql_and_redis_keep_their_writes_through_each_kind_of_move() {
    run("moves");
}

#[test]
#[ignore = "needs a Debian system: scripts/test --integrations"]
fn containers_survive_the_mount_and_return_after_a_power_cut() {
    run("outages");
}

#[test]
#[ignore = "needs a Debian system: scripts/test --integrations"]
fn a_swarm_service_moves_with_every_acknowledged_row() {
    run("swarm");
}

#[test]
#[ignore = "needs a Debian system: scripts/test --integrations"]
fn two_servers_and_a_witness_survive_the_loss_of_each() {
    run("witness");
}

#[test]
#[ignore = "needs a Debian system: scripts/test --integrations"]
fn a_guest_migrates_while_it_writes() {
    run("vms");
}

#[test]
#[ignore = "needs a Debian system: scripts/test --integrations"]
fn the_tutorials_cluster_survives_a_pulled_plug_and_starts_over() {
    run("tutorial");
}

#[test]
#[ignore = "needs a Debian system: scripts/test --integrations"]
fn the_playbooks_second_run_changes_nothing() {
    run("ansible");
}
