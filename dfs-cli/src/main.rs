//! Entry point of `dfs`: parses the command line, runs the subcommand and sets the exit code.

mod admin;
mod args;
mod backup;
mod bench;
mod check;
mod complete;
mod failure;
mod files;
mod history;
mod keyring;
mod launch;
mod local;
mod machine;
mod manual;
mod masters;
mod minion;
mod mounts;
mod network;
mod obstacle;
mod place;
mod setup;
mod status;
mod text;
mod top;
mod trust;
mod up;
mod why;

use args::{Command, Line};
use dfs_host::{limits, version};
use failure::{Failure, machine};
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
    if let Some(code) = launch::run_as_daemon() {
        return code;
    }
    let line = Line::read();
    match run(&line) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if failure.code() != 0 {
                eprintln!("dfs: {failure}");
            }
            ExitCode::from(failure.code())
        }
    }
}

fn run(line: &Line) -> Result<(), Failure> {
    let identity = line.identity_folder.as_deref();
    identity.map_or(Ok(()), keyring::select)?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().map_err(machine("start"))?;
    let mut out = BufWriter::new(std::io::stdout().lock());
    let done = runtime.block_on(async {
        match &line.command {
            Command::Up(args) => up::start::run(args, &mut out).await,
            Command::Down(args) => up::stop::run(args, &mut out).await,
            Command::Init(args) => setup::init::run(args, &mut out).await,
            Command::Join(args) => setup::join::run(args, identity, &mut out).await,
            Command::Invite(args) => trust::invite::run(args, &mut out).await,
            Command::Identity(args) => trust::identity::run(args, &mut out).await,
            Command::Revoke(args) => trust::revoke::run(args, &mut out).await,
            Command::Audit(args) => trust::audit::run(args, &mut out).await,
            Command::Authority(args) => trust::authority::run(args, &mut out).await,
            Command::Status(args) => status::run(args, &mut out).await,
            Command::Top(args) => top::run(args, &mut out).await,
            Command::Ls(args) => files::ls::run(args, &mut out).await,
            Command::Stat(args) => files::stat::run(args, &mut out).await,
            Command::Locate(args) => files::locate::run(args, &mut out).await,
            Command::Why(args) => why::run(args, &mut out).await,
            Command::Undo(args) => history::undo::run(args, &mut out).await,
            Command::History(args) => history::list::run(args, &mut out).await,
            Command::Snapshot(args) => history::snapshot::run(args, &mut out).await,
            Command::Forget(args) => history::forget::run(args, &mut out).await,
            Command::Check(args) => check::run(args, &mut out).await,
            Command::Quota(args) => files::quota::run(args, &mut out).await,
            Command::Policy(args) => files::policy::run(args, &mut out).await,
            Command::Machine(args) => machine::run(args, &mut out).await,
            Command::Kubernetes(args) => setup::kubernetes::run(args, &mut out).await,
            Command::Disk(args) => setup::disk::run(args, &mut out).await,
            Command::Events(args) => machine::events(args, &mut out).await,
            Command::Minion(args) => minion::run(args, &mut out).await,
            Command::Master(args) => masters::run(args, &mut out).await,
            Command::Backup(args) => backup::backup(args, &mut out).await,
            Command::Restore(args) => backup::restore(args),
            Command::Mount(args) => local::mount::run(args, identity).await,
            Command::Umount(args) => local::umount::run(args).await,
            Command::Reload(args) => mounts::reload::run(args, &mut out).await,
            Command::Sync(args) => local::sync::run(args),
            Command::Conflicts(args) => local::conflicts::run(args, &mut out),
            Command::Bench(args) => bench::run(args, &mut out).await,
            Command::Completions(args) => complete::completions(args, &mut out),
            Command::Candidates(args) => complete::candidates(args, &mut out).await,
            Command::Manual(args) => manual::run(args),
            Command::Mounts(args) => mounts::run(args, &mut out).await,
        }
    });
    // An abandoned DNS lookup must not delay the exit.
    runtime.shutdown_background();
    done.and(out.flush().map_err(machine("print")))
}
