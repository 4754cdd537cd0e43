//! Tells the kubelet's probe whether this container is ready, through a file that ends with the container.

use crate::error::{Error, refuse};
use std::{fs, sync::Mutex, time::Duration};
use tokio::time::Instant;

/// Empty once the container is ready, and else the reason.
const STATE: &str = "/state";

/// Two periods of the probe.
const CAUSE_TIME: Duration = Duration::from_secs(4);

static CAUSE_UNTIL: Mutex<Option<Instant>> = Mutex::new(None);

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
    *CAUSE_UNTIL.lock().expect("a panic aborts") = None;
    if note("") {
        tracing::info!("ready");
    }
}

/// Like [`waits`], for a cause whose effects must not replace it before the next probe.
pub(crate) fn fails(why: String) {
    *CAUSE_UNTIL.lock().expect("a panic aborts") = None;
    waits(why);
    *CAUSE_UNTIL.lock().expect("a panic aborts") = Some(Instant::now() + CAUSE_TIME);
}

/// The reason becomes an event of the pod.
pub(crate) fn waits(why: impl ToString) {
    let (why, until) = (
        why.to_string(),
        *CAUSE_UNTIL.lock().expect("a panic aborts"),
    );
    if until.is_none_or(|until| until <= Instant::now()) && note(&why) {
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
