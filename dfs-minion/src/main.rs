//! Entry point of `dfs-minion`: loads settings, sets up logging and runs the daemon.

use dfs_host::{clock::SystemClock, limits, logs, notify, runtime, settings, signals, version};
use dfs_minion::{daemon, settings::Settings};
use std::{process::ExitCode, sync::Arc};
use tikv_jemallocator::Jemalloc;

/// Unlike glibc's allocator, jemalloc releases memory within seconds of a burst.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    version::set(version::describe!());
    limits::no_core_dumps();
    let (settings, warnings) = settings::load(Settings::review);
    settings.logs.init();
    warnings.log();
    limits::open_files();
    let runtime = match runtime::runtime(settings.threads) {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!("cannot start threads: {error}");
            return ExitCode::FAILURE;
        }
    };
    let ended = runtime.block_on(async {
        let clock = Arc::new(SystemClock);
        daemon::run(settings, clock, signals::shutdown()).await
    });
    notify::stopping();
    // Do not wait for blocking tasks: a hung disk would prevent the exit.
    runtime.shutdown_background();
    match ended {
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
