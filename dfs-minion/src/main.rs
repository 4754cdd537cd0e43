//! The program `dfs-minion`: settings, logs, the daemon, an exit code.

use dfs_host::{clock::SystemClock, limits, logs, notify, runtime, settings, signals, version};
use dfs_minion::{daemon, settings::Settings};
use std::{process::ExitCode, sync::Arc};
use tikv_jemallocator::Jemalloc;

/// Gives memory back some seconds after a burst; glibc's keeps it.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    version::set(version::describe!());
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
    // A disk that hangs would keep it from ending.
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
