//! The program `dfs-master`: loads the settings, starts logging and runs the daemon.

use crate::{config::Settings, daemon, recover};
use dfs_host::{clock::SystemClock, limits, logs, settings, signals};
use std::{process::ExitCode, sync::Arc};

/// Runs this process as `dfs-master`. The caller has set the version.
pub fn main() -> ExitCode {
    limits::no_core_dumps();
    if recover::is_subcommand(std::env::args_os()) {
        return recover::main();
    }
    let (settings, warnings) = settings::load(Settings::review);
    settings.logs.init();
    warnings.log();
    limits::open_files();
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!("cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let ended = runtime.block_on(async {
        daemon::run(settings, Arc::new(SystemClock), signals::shutdown()).await
    });
    // Waiting for tasks on a hung disk would block the exit.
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
