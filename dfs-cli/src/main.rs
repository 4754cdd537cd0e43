//! Entry point of `dfs`: parses the command line, runs the subcommand and sets the exit code.

/// Replaces the macro of std, which panics once the reader of `2>&1 | head` has ended.
macro_rules! eprintln {
    ($($text:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($text)*)));
    }};
}

mod admin;
mod args;
mod backup;
mod bench;
mod check;
mod complete;
mod console;
mod deadline;
mod failure;
mod files;
mod history;
mod keyring;
mod launch;
mod listing;
mod local;
mod machine;
mod manual;
mod masters;
mod minion;
mod mounts;
mod network;
mod obstacle;
mod offsite;
mod place;
mod setup;
mod status;
mod text;
mod top;
mod transfer;
mod trust;
mod up;
mod volumes;
mod why;

use admin::retry::Retry;
use args::{Command, Line};
use dfs_host::{limits, logs, version};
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
    logs::abort_on_panic();
    if let Some(code) = launch::run_as_daemon() {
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
    identity.map_or(Ok(()), keyring::select)?;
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

/// Whether a second run of the command is harmless, and its output can wait for its end.
fn is_repeatable(command: &Command) -> bool {
    use args::{Machines, Minion, Policy, Quota};
    matches!(
        command,
        Command::Forget(_)
            | Command::History(_)
            | Command::Snapshot(_)
            | Command::Cold(_)
            | Command::Stat(_)
            | Command::Locate(_)
            | Command::Quota(Quota::Set(_) | Quota::Show(_) | Quota::List(_))
            | Command::Policy(Policy::Set(_) | Policy::Show(_) | Policy::List(_))
            | Command::Minion(Minion::List(_) | Minion::Undrain(_))
            | Command::Machine(Machines::List(_))
            | Command::Disk(args::Disk::List(_))
    )
}

async fn dispatch(line: &Line, is_repeat: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let identity = line.identity_folder.as_deref();
    match &line.command {
        Command::Up(args) => up::start::run(args, out).await,
        Command::Down(args) => up::stop::run(args, out).await,
        Command::Init(args) => setup::init::run(args, out).await,
        Command::Join(args) => setup::join::run(args, identity, out).await,
        Command::Invite(args) => trust::invite::run(args, out).await,
        Command::Identity(args) => trust::identity::run(args, out).await,
        Command::Revoke(args) => trust::revoke::run(args, out).await,
        Command::Audit(args) => trust::audit::run(args, out).await,
        Command::Authority(args) => trust::authority::run(args, out).await,
        Command::Status(args) => status::run(args, out).await,
        Command::Top(args) => top::run(args, out).await,
        Command::Console(args) => console::run(args, identity, out).await,
        Command::Ls(args) => files::ls::run(args, out).await,
        Command::Put(args) => transfer::put(args).await,
        Command::Get(args) => transfer::get(args).await,
        Command::Cat(args) => transfer::cat(args).await,
        Command::Rm(args) => transfer::rm(args).await,
        Command::Du(args) => files::du::run(args, out).await,
        Command::Stat(args) => files::stat::run(args, out).await,
        Command::Locate(args) => files::locate::run(args, out).await,
        Command::Why(args) => why::run(args, out).await,
        Command::Undo(args) => history::undo::run(args, out).await,
        Command::History(args) => history::list::run(args, out).await,
        Command::Snapshot(args) => history::snapshot::run(args, is_repeat, out).await,
        Command::Diff(args) => history::diff::run(args, out).await,
        Command::Clone(args) => history::clone::run(args, out).await,
        Command::Offsite(args) => offsite::run(args, out).await,
        Command::Forget(args) => history::forget::run(args, is_repeat, out).await,
        Command::Check(args) => check::run(args, out).await,
        Command::Quota(args) => files::quota::run(args, out).await,
        Command::Policy(args) => files::policy::run(args, out).await,
        Command::Cold(args) => files::cold::run(args, out).await,
        Command::Machine(args) => machine::run(args, out).await,
        Command::Kubernetes(args) => setup::kubernetes::run(args, out).await,
        Command::Volumes(args) => volumes::run(args, out).await,
        Command::Disk(args) => setup::disk::run(args, out).await,
        Command::Events(args) => machine::events(args, out).await,
        Command::Minion(args) => minion::run(args, out).await,
        Command::Master(args) => masters::run(args, out).await,
        Command::Backup(args) => backup::backup(args, out).await,
        Command::Restore(args) => backup::restore(args),
        Command::Mount(args) => local::mount::run(args, identity).await,
        Command::Umount(args) => local::umount::run(args).await,
        Command::Reload(args) => mounts::reload::run(args, out).await,
        Command::Sync(args) => local::sync::run(args),
        Command::Conflicts(args) => local::conflicts::run(args, out),
        Command::Bench(args) => bench::run(args, out).await,
        Command::Completions(args) => complete::completions(args, out),
        Command::Candidates(args) => complete::candidates(args, out).await,
        Command::Manual(args) => manual::run(args),
        Command::Mounts(args) if args.all || args.clear.is_some() => {
            machine::mounts(args, out).await
        }
        Command::Mounts(args) => mounts::run(args, out).await,
    }
}
