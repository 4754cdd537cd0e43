//! Builds a daemon's tokio runtime.

use nix::{
    sched::{sched_getaffinity, sched_setaffinity},
    unistd::Pid,
};
use std::{io, thread};
use tokio::runtime::{Builder, Runtime};

/// Builds a runtime with `threads` threads. The default is half of the processors, at most 8.
///
/// A single thread avoids cross-thread hand-offs, which do not pay off on a small machine. A
/// request then wakes one thread instead of two or three.
pub fn runtime(threads: Option<u16>) -> io::Result<Runtime> {
    let processors = thread::available_parallelism().map_or(2, usize::from);
    let threads = threads.map_or((processors / 2).clamp(1, 8), usize::from);
    let mut builder = match threads {
        1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    if threads > 1 {
        builder.worker_threads(threads);
    }
    builder.on_thread_start(unpin).enable_all().build()
}

/// Gives a new thread the processors of the process. It would inherit those of a pinned creator.
fn unpin() {
    let this_thread = Pid::from_raw(0);
    // Setting an equal set would keep the thread from processors that are added later.
    if let Ok(all) = sched_getaffinity(Pid::this())
        && sched_getaffinity(this_thread) != Ok(all)
    {
        // The thread also works with the inherited set.
        let _ = sched_setaffinity(this_thread, &all);
    }
}
