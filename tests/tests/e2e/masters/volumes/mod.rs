//! Volumes, with curl in place of an engine. The integration tests run the real ones.

mod owners;
mod past;
mod plugin;

use dfs_tests::cluster::Machine;
use serde_json::Value;

const SERVE: &str =
    "setsid dfs volumes serve < /dev/null >> plugin.log 2>&1 & echo $! > plugin.pid";
pub(crate) const DB: &str = "mnt/dfs/volumes/db";

/// A call about the volume `db`.
pub(crate) fn call(verb: &str, arguments: &str) -> String {
    format!(
        "curl -sS --fail-with-body --unix-socket run/docker/plugins/dfs.sock \
         -d '{{\"Name\": \"db\" {arguments}}}' http://plugin/VolumeDriver.{verb}"
    )
}

pub(crate) fn enable(machine: &Machine) {
    machine.ok(&format!("dfs volumes enable; {SERVE}"));
    machine.until(&call("List", ""));
}

/// A volume in `dfs volumes list`.
fn listed(machine: &Machine, name: &str) -> Value {
    let all = machine.json("volumes list");
    let found = all
        .as_array()
        .expect("is a list")
        .iter()
        .find(|one| one["name"] == name);
    found.expect(name).clone()
}
