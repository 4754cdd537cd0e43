//! Runs a daemon on a tokio runtime.

use nix::{
    sched::{sched_getaffinity, sched_setaffinity},
    unistd::Pid,
};
use std::{io, thread};
use tokio::runtime::{Builder, Handle, Runtime};

/// Runs a daemon to its end, logs its error and returns the exit code. See [`runtime`] for `threads`.
#[cfg(feature = "programs")]
pub fn run<E: std::fmt::Display>(
    threads: Option<u16>,
    daemon: impl Future<Output = Result<(), E>>,
    is_of_settings: fn(&E) -> bool,
) -> std::process::ExitCode {
    use crate::{limits, logs, settings};
    use std::process::ExitCode;

    limits::open_files();
    let failed = |error: &io::Error| tracing::error!("cannot start threads: {error}");
    let Ok(runtime) = runtime(threads).inspect_err(failed) else {
        return ExitCode::FAILURE;
    };
    let ended = runtime.block_on(daemon);
    // Do not wait for blocking tasks: a hung disk would prevent the exit.
    runtime.shutdown_background();
    match ended.inspect_err(|error| logs::fatal(error)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if is_of_settings(&error) => ExitCode::from(settings::WRONG),
        Err(_) => ExitCode::FAILURE,
    }
}

/// Builds a runtime with `threads` threads. The default is half of the processors, at most 8.
///
/// A single thread avoids cross-thread hand-offs, which do not pay off on a small machine. A
/// request then wakes one thread instead of two or three.
pub fn runtime(threads: Option<u16>) -> io::Result<Runtime> {
    builder(threads).build()
}

/// The builder of [`runtime`].
pub fn builder(threads: Option<u16>) -> Builder {
    let threads = threads.map_or_else(default_threads, usize::from);
    let mut builder = match threads {
        1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    if threads > 1 {
        builder.worker_threads(threads);
    }
    builder.on_thread_start(unpin).enable_all();
    builder
}

/// Half of the processors, from 1 to 8.
fn default_threads() -> usize {
    (thread::available_parallelism().map_or(2, usize::from) / 2).clamp(1, 8)
}

/// The links over which the current runtime can carry one transfer at once: half of its threads, from 1 to 4.
pub fn transfer_width() -> usize {
    let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
    (threads / 2).clamp(1, 4)
}

/// Gives the links half of `threads`, for a daemon that does its other work on one thread.
pub fn start_link_threads(threads: Option<u16>) -> io::Result<()> {
    let threads = threads.map_or_else(default_threads, usize::from) / 2;
    if threads > 0 {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(threads).thread_name("links");
        let runtime = Box::leak(Box::new(builder.enable_all().build()?));
        dfs_proto::wire::carry_links_on(runtime.handle().clone());
    }
    Ok(())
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
