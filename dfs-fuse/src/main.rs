//! Entry point of `dfs-fuse`: loads settings, starts logging, runs the mount and sets the exit
//! code.

use dfs_fuse::{Settings, mount};
use dfs_host::{
    clock::SystemClock,
    limits, logs, runtime,
    settings::{self, Finding},
    signals, version,
};
use std::{process::ExitCode, sync::Arc};
use tikv_jemallocator::Jemalloc;

/// jemalloc releases memory a few seconds after a burst; glibc's allocator retains it.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    version::set(version::describe!());
    limits::no_core_dumps();
    if let Some(ended) = mount::run_as_guard() {
        return ended;
    }
    let (settings, warnings) = settings::load(review);
    settings.logs.init();
    warnings.log();
    limits::open_files();
    let runtime = match runtime::runtime(settings.task_threads) {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!("cannot start the runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    let outcome = runtime.block_on(async {
        let shutdown = signals::shutdown();
        mount::run(settings, Arc::new(SystemClock), shutdown).await
    });
    // The remaining tasks serve requests of a connection that has ended.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            logs::fatal(&error);
            match error.is_of_settings() {
                true => ExitCode::from(settings::WRONG),
                false => ExitCode::FAILURE,
            }
        }
    }
}

fn review(settings: &Settings) -> Vec<Finding> {
    let mut findings = settings.review();
    if let Err(error) = mount::check_options(&settings.options) {
        findings.push(Finding::error(&["options"], error));
    }
    findings
}
