//! Renders an overview as one line of JSON. Scripts rely on the keys.

use crate::text::user_name;
use dfs_proto::activity::{DirectoryLoad, MinionLoad, MountLoad, Overview, Rates, UserLoad};
use serde_json::{Value, json};
use std::time::Duration;

/// The whole overview as one object.
pub(super) fn render(overview: &Overview) -> String {
    let value = json!({
        "time": overview.now.seconds,
        "total": with_rates(json!({}), Some(overview.total)),
        "mounts": Value::from_iter(overview.mounts.iter().map(mount)),
        "minions": Value::from_iter(overview.minions.iter().map(minion)),
        "directories": Value::from_iter(overview.directories.iter().map(directory)),
        "users": Value::from_iter(overview.users.iter().map(user)),
    });
    value.to_string()
}

fn mount(mount: &MountLoad) -> Value {
    let waiting = mount.load.map(|load| load.waiting);
    let object = json!({
        "session": mount.session.to_string(),
        "host": mount.host,
        "purpose": mount.purpose,
        "waiting": waiting.map(|waiting| waiting.operations),
        "longest_wait_ms": waiting.map(|waiting| millis(waiting.longest)),
        "unsent_bytes": waiting.map(|waiting| waiting.unsent_bytes),
    });
    with_rates(object, mount.load.map(|load| load.rates))
}

fn minion(minion: &MinionLoad) -> Value {
    let object = json!({
        "minion": minion.minion.0,
        "host": minion.host,
        "waiting": minion.load.map(|load| load.waiting.operations),
    });
    with_rates(object, minion.load.map(|load| load.rates))
}

fn directory(directory: &DirectoryLoad) -> Value {
    let object = json!({
        "inode": directory.directory.0,
        "path": directory.path.as_deref().map(String::from_utf8_lossy),
    });
    with_rates(object, Some(directory.rates))
}

fn user(user: &UserLoad) -> Value {
    let (pid, program) = user.process.clone().unzip();
    let object = json!({
        "uid": user.uid,
        "name": user_name(user.uid),
        "mounts": user.mounts,
        "host": user.host,
        "pid": pid,
        "program": program,
    });
    with_rates(object, Some(user.rates))
}

/// Adds the rates to an object. Unknown rates are null.
fn with_rates(mut object: Value, rates: Option<Rates>) -> Value {
    let rounded = |rates: Rates| (rates.operations_per_s * 100.0).round() / 100.0;
    object["operations_per_s"] = json!(rates.map(rounded));
    object["read_bytes_per_s"] = json!(rates.map(|rates| rates.read_bytes_per_s));
    object["written_bytes_per_s"] = json!(rates.map(|rates| rates.written_bytes_per_s));
    object["latency_ms"] = json!(rates.and_then(|rates| rates.latency).map(millis));
    object
}

fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}
