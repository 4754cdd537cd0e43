//! Entry point of `dfs-master`: loads the settings, starts logging and runs the daemon.

use dfs_host::{clock::SystemClock, limits, logs, settings, signals, version};
use dfs_master::{config::Settings, daemon, recover};
use std::{process::ExitCode, sync::Arc};
use tikv_jemallocator::Jemalloc;

/// jemalloc releases memory a few seconds after a burst, while glibc's allocator retains it.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    version::set(version::describe!());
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
