//! Waits until the requests that the kernel has queued so far are dispatched.
//!
//! The kernel queues RELEASE before close(2) returns, but does not wait for the reply. A later request
//! can overtake it on another thread. FUSE has no barrier, so the request threads are observed in /proc:
//! a thread that sleeps on the device has found the queue empty and holds no request.

use super::expiries::{self, Wait};
use crate::wakeups::Handoff;
use dfs_host::procfs;
use std::{fs, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// Maximum wait: the threads of a saturated mount never sleep.
const DRAIN_MAX: Duration = Duration::from_millis(100);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns when the requests queued before the call are dispatched, or after [`DRAIN_MAX`].
pub(super) async fn drain(handoff: Option<Arc<Handoff>>) {
    let _no_streaks = handoff.map(|handoff| handoff.pause());
    let until = Instant::now() + DRAIN_MAX;
    let threads = request_threads();
    // The first pass shows that the requests have left the queue, the second that they are dispatched.
    for thread in threads.iter().chain(&threads) {
        while !is_idle(thread) {
            if Instant::now() >= until {
                return expiries::note(Wait::Releases);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The folders in /proc of the threads that fuser names `fuser-0`, `fuser-1` and so on.
fn request_threads() -> Vec<String> {
    let takes_requests = |thread: &String| {
        let name = procfs::read(thread, "comm").unwrap_or_default();
        let number = name.trim_end().strip_prefix("fuser-");
        number.is_some_and(|number| number.parse::<u16>().is_ok())
    };
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten();
    let folder = |entry: fs::DirEntry| format!("self/task/{}", entry.file_name().display());
    threads
        .flatten()
        .map(folder)
        .filter(takes_requests)
        .collect()
}

/// Whether a thread sleeps, other than on a mutex.
fn is_idle(thread: &str) -> bool {
    let on_mutex = || procfs::read(thread, "wchan").is_some_and(|at| at.contains("futex"));
    procfs::state(thread).is_none_or(|state| state == 'S') && !on_mutex()
}
