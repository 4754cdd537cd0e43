//! Tells the kubelet's probe whether this container is ready, through a file that ends with the container.

use crate::error::{Error, refuse};
use std::fs;

/// Empty once the container is ready, and else the reason.
const STATE: &str = "/state";

fn note(state: &str) -> bool {
    let is_new = fs::read_to_string(STATE)
        .ok()
        .is_none_or(|known| known != state);
    if is_new && let Err(why) = dfs_trust::replace_file(STATE.as_ref(), state, |_| Ok(())) {
        tracing::warn!("cannot write {STATE}: {why}");
    }
    is_new
}

pub(crate) fn ready() {
    if note("") {
        tracing::info!("ready");
    }
}

/// The reason becomes an event of the pod.
pub(crate) fn waits(why: impl ToString) {
    let why = why.to_string();
    if note(&why) {
        tracing::warn!("not ready: {why}");
    }
}

pub(crate) fn check() -> Result<(), Error> {
    match fs::read_to_string(STATE) {
        Ok(why) if why.is_empty() => Ok(()),
        Ok(why) => refuse(why),
        Err(_) => refuse("it is starting"),
    }
}
