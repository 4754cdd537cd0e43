//! The program `dfs-master`: loads the settings, starts logging and runs the daemon.

use crate::{config::Settings, daemon, recover};
use dfs_host::{clock::SystemClock, limits, runtime, settings, signals};
use std::{
    os::unix::process::CommandExt,
    process::{Command, ExitCode},
    sync::Arc,
};

/// Runs this process as `dfs-master`. The caller has set the version.
pub fn main() -> ExitCode {
    limits::no_core_dumps();
    if recover::is_subcommand(std::env::args_os()) {
        return recover::main();
    }
    let (settings, warnings) = settings::load(Settings::review);
    settings.logs.init();
    warnings.log();
    let daemon = async {
        runtime::start_link_threads(settings.threads)?;
        let ended = daemon::run(settings, Arc::new(SystemClock), signals::shutdown()).await;
        if let Err(rejoin @ daemon::DaemonError::Rejoin(_)) = &ended {
            tracing::error!("{rejoin}");
            // A new program releases the tables' file, and keeps the process id for the supervisor.
            return Err(own_command().exec().into());
        }
        ended
    };
    runtime::run(Some(1), daemon, daemon::DaemonError::is_of_settings)
}

/// The command of this process. Its `argv[0]` need not name a file, and an upgrade may have replaced it.
fn own_command() -> Command {
    let file = std::env::current_exe().ok().filter(|file| file.exists());
    let mut command = Command::new(file.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut words = std::env::args_os();
    command.arg0(words.next().unwrap_or_default()).args(words);
    command
}
