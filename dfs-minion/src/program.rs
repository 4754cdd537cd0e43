//! The program `dfs-minion`: loads settings, sets up logging and runs the daemon.

use crate::{daemon, settings::Settings};
use dfs_host::{clock::SystemClock, limits, logs, notify, runtime, settings, signals};
use std::{process::ExitCode, sync::Arc};

/// Runs this process as `dfs-minion`. The caller has set the version.
pub fn main() -> ExitCode {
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
