//! The program `dfs-fuse`: loads settings, starts logging, runs the mount and sets the exit
//! code.

use super::{guard::run_as_guard, options, serve};
use crate::settings::Settings;
use dfs_host::{
    clock::SystemClock,
    limits, logs, runtime,
    settings::{self, Finding},
    signals,
};
use std::{process::ExitCode, sync::Arc};

/// Runs this process as `dfs-fuse`. The caller has set the version.
pub fn main() -> ExitCode {
    limits::no_core_dumps();
    if let Some(ended) = run_as_guard() {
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
        serve::run(settings, Arc::new(SystemClock), shutdown).await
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
    if let Err(error) = options::check(&settings.options) {
        findings.push(Finding::error(&["options"], error));
    }
    findings
}
