//! Tests reboots, disks, the health of mounts, notifications, and the printed remedies of alarms.

mod disks;
mod losses;
mod mounts;
mod notifications;
mod reboots;
mod remedies;

use dfs_tests::{cluster::Machine, wait};
use serde_json::Value;
use std::{fs, path::Path, time::Duration};

const WRITE: &str = "seq 100000 > mnt/dfs/numbers; sync mnt/dfs/numbers";
const READ: &str = "seq 100000 | cmp - mnt/dfs/numbers";
const HEALTHY: &str = "dfs status --check";

pub(super) fn source(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).expect(path)
}

/// The fenced block of a guide that contains these words.
pub(super) fn recipe(guide: &str, words: &str) -> String {
    let page = source(&format!("docs/guides/{guide}.md"));
    let mut blocks = page.split("```").skip(1).step_by(2);
    let block = blocks.find(|block| block.contains(words)).expect(words);
    block.split_once('\n').expect("has lines").1.to_owned()
}

/// Waits until this machine's status has an alarm or note of this kind, or has none.
pub(super) fn await_kind(machine: &Machine, kind: &str, is_present: bool) -> Option<Value> {
    let mut said = String::new();
    let found = wait::poll(Duration::from_secs(90), || {
        said = machine.ok("dfs status --json 2>&1 || true");
        let status: Value = serde_json::from_str(&said).ok()?;
        let lists = [status["alarms"].as_array()?, status["notes"].as_array()?];
        let alarm = lists.into_iter().flatten().find(|one| one["kind"] == kind);
        (alarm.is_some() == is_present).then(|| alarm.cloned())
    });
    found.unwrap_or_else(|| panic!("{kind} should be present: {is_present}\n{said}"))
}

pub(super) fn until_ended(machine: &Machine, kind: &str) {
    await_kind(machine, kind, false);
}

/// Waits for an alarm, and returns the command of its remedy that contains these words.
pub(super) fn printed(machine: &Machine, kind: &str, words: &str) -> String {
    let alarm = await_kind(machine, kind, true).expect("is present");
    let remedy = alarm["remedy"].as_str().expect("a text");
    let mut commands = remedy.split('`').skip(1).step_by(2);
    let command = commands.find(|command| command.contains(words));
    command.expect(remedy).to_owned()
}

/// Runs a printed command on the machine that shows it, and waits for the alarm's end.
pub(super) fn obey(machine: &Machine, kind: &str, words: &str) {
    machine.ok(&printed(machine, kind, words));
    until_ended(machine, kind);
}

/// Writes an executable file.
fn install(machine: &Machine, path: &str, text: &str) {
    machine.ok(&format!(
        "mkdir -p $(dirname {path}); cat > {path} <<'END'\n{text}\nEND\nchmod +x {path}"
    ));
}
