//! Entry point of `dfs`: parses the command line, runs the subcommand and sets the exit code.

/// Replaces the macro of std, which panics once the reader of `2>&1 | head` has ended.
macro_rules! eprintln {
    ($($text:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($text)*)));
    }};
}
mod args;
mod commands;
mod shared;

use args::Line;
use commands::{dispatch, is_repeatable};
use dfs_host::{limits, logs, version};
use shared::{
    admin::retry::Retry,
    failure::{Failure, machine},
};
use std::{
    io::{BufWriter, Write},
    process::ExitCode,
};

/// The allocator of the daemons, which releases memory a few seconds after a burst.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    version::set(version::describe!());
    limits::no_core_dumps();
    logs::abort_on_panic();
    if let Some(code) = shared::launch::run_as_daemon() {
        return code;
    }
    let line = Line::read();
    match run(&line) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if failure.code() != 0 && !matches!(failure, Failure::Reported) {
                eprintln!("dfs: {failure}");
            }
            ExitCode::from(failure.code())
        }
    }
}

fn run(line: &Line) -> Result<(), Failure> {
    let identity = line.identity_folder.as_deref();
    identity.map_or(Ok(()), shared::keyring::select)?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().map_err(machine("start"))?;
    let mut out = BufWriter::new(std::io::stdout().lock());
    let done = runtime.block_on(async {
        if !is_repeatable(&line.command) {
            return dispatch(line, false, &mut out).await;
        }
        let mut text = Vec::new();
        let attempt = async |is_repeat| {
            text.clear();
            dispatch(line, is_repeat, &mut text).await
        };
        let done = Retry::FAILOVERS.run(attempt).await;
        done.and(out.write_all(&text).map_err(machine("print")))
    });
    // An abandoned DNS lookup must not delay the exit.
    runtime.shutdown_background();
    done.and(out.flush().map_err(machine("print")))
}
