//! Ends a command whose call on a mount gets no answer.
//!
//! A mount waits through an outage, and only the end of the process cancels a system call. The
//! deadline applies to each call, so a long walk that makes progress continues.

use std::{
    process,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

/// The deadline of a command without `--timeout`. It covers a failover and a restart of the master.
pub(crate) const USUAL: Duration = Duration::from_secs(75);

/// The interval of the watch. Counting intervals omits the time for which the process is stopped.
const INTERVAL: Duration = Duration::from_millis(250);

/// The number of starts and ends of calls, which is odd during a call.
static STEPS: AtomicU64 = AtomicU64::new(0);

/// From now on, exits with code 3 if one call of [`in_time`] lasts for `deadline`.
pub(crate) fn watch(deadline: Duration) {
    thread::spawn(move || {
        let (mut seen, mut waited) = (0, Duration::ZERO);
        while waited < deadline {
            thread::park_timeout(INTERVAL);
            let steps = STEPS.load(Ordering::Relaxed);
            let is_same_call = steps == seen && steps % 2 == 1;
            (seen, waited) = (steps, (waited + INTERVAL) * u32::from(is_same_call));
        }
        eprintln!("dfs: the file system has not answered within {deadline:?}; see `dfs mounts`");
        process::exit(3);
    });
}

/// Makes a call under the deadline, if the command has one. Calls must not nest.
pub(crate) fn in_time<T>(call: impl FnOnce() -> T) -> T {
    STEPS.fetch_add(1, Ordering::Relaxed);
    let result = call();
    STEPS.fetch_add(1, Ordering::Relaxed);
    result
}
