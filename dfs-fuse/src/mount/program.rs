//! The program `dfs-fuse`: runs as a mount's supervisor, or as the child that serves it.

use super::{
    channel::{Channel, ChildMessage, NUDGE, ROLE, SERVE, Start, Task, VISIT},
    error::MountError,
    notify, options,
    serve::{self, Process},
    start,
    succeed::Heir,
    supervisor::{self, State, Supervisor},
};
use crate::{caches::moves, settings::Settings};
use dfs_host::{
    clock::SystemClock,
    limits, logs, runtime,
    settings::{self, Finding},
    signals,
};
use nix::{mount::MsFlags, sys::prctl};
use std::{env, fs::File, io, os::fd::AsFd, process::ExitCode, sync::Arc, time::Duration};

/// How long a successor may take to begin serving after a stop signal.
const RESUME_GRACE: Duration = Duration::from_secs(3);

/// Runs this process as `dfs-fuse`. The caller has set the version.
pub fn main() -> ExitCode {
    limits::no_core_dumps();
    let channel = || Channel::over(io::stdin().as_fd().try_clone_to_owned()?);
    let ended = match env::var_os(ROLE) {
        Some(role) if role == SERVE => channel().and_then(run_child),
        Some(role) if role == NUDGE => notify::nudge_all(),
        Some(role) if role == VISIT => moves::visit_all(),
        Some(_) => channel()
            .and_then(|earlier| earlier.receive())
            .and_then(run_supervisor),
        None => State::new().and_then(|state| run_supervisor((state, Vec::new()))),
    };
    ended.unwrap_or_else(|error| {
        logs::fatal(format_args!("cannot run the mount's processes: {error}"));
        ExitCode::FAILURE
    })
}

fn run_supervisor((mut state, files): (State, Vec<File>)) -> io::Result<ExitCode> {
    prctl::set_name(c"dfs-fuse")?;
    let (settings, warnings) = settings::load_pinned(&mut state.settings, review);
    settings.logs.init();
    warnings.log();
    if settings.tethered {
        prctl::set_pdeathsig(nix::sys::signal::Signal::SIGTERM)?;
    }
    Supervisor::new(settings, state, files)?.run()
}

fn run_child(supervisor: Channel) -> io::Result<ExitCode> {
    // `killall -9 dfs-fuse` then leaves a process that can end the mount.
    prctl::set_name(c"dfs-fuse-serve")?;
    let (mut start, files): (Start, _) = supervisor.receive()?;
    let (mut settings, _) = settings::load_pinned(&mut start.settings, review);
    settings.logs.init();
    if settings.fd_store.is_some() {
        // The store gives the mount to the next supervisor as soon as this one has ended (J1).
        prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)?;
    }
    settings.retry |= matches!(start.task, Task::Mount(Some(_)));
    let threads = settings.task_threads;
    let child = async {
        let (clock, shutdown) = (Arc::new(SystemClock), signals::shutdown());
        supervisor::signals()
            .thread_unblock()
            .map_err(io::Error::from)?;
        let process = Process {
            settings,
            clock,
            invalidator: Default::default(),
            shutdown,
            supervisor,
        };
        let ended = run_task(&process, start, files).await;
        ended.inspect_err(|error| {
            process
                .supervisor
                .say(&ChildMessage::Refused(error.to_string()))
        })
    };
    Ok(runtime::run(threads, child, MountError::is_of_settings))
}

async fn run_task(process: &Process, start: Start, files: Vec<File>) -> Result<(), MountError> {
    // No order arrives before this process serves, so a readable channel means the supervisor's end.
    let stopped = async {
        process
            .shutdown
            .run_until_cancelled(process.supervisor.readable())
            .await;
        process.shutdown.cancel();
        tokio::time::sleep(RESUME_GRACE).await;
    };
    let serving = match start.task {
        Task::Mount(dead) => {
            let mut mounting = std::pin::pin!(start::mount(process, dead));
            tokio::select! {
                serving = &mut mounting => serving?,
                () = stopped => mounting.await?,
            }
        }
        Task::Succeed {
            point,
            predecessor,
            checks,
        } => {
            let heir = Heir::new(process, point, files)?;
            if checks {
                heir.check(start.settings).await?;
            }
            heir.resume(predecessor, stopped).await?
        }
    };
    match serving {
        Some(serving) => serve::run(process, serving, start.lineage).await,
        None => Ok(()),
    }
}

fn review(settings: &Settings) -> Vec<Finding> {
    let mut findings = settings.review();
    if let Err(error) = options::check(&settings.options) {
        findings.push(Finding::error(&["options"], error));
    }
    findings.extend(match options::disk_cache(settings) {
        Ok((_, Some(bytes @ 1..))) => match settings.cache_size == Some(bytes) {
            true => Finding::small("cache-size", bytes, 4 << 20),
            false => Finding::small("options", bytes, 4 << 20).map(|it| it.of("cache_size")),
        },
        Ok(_) => None,
        Err(finding) => Some(finding),
    });
    if options::of(settings)
        .is_ok_and(|options| options.notify && options.flags.contains(MsFlags::MS_RDONLY))
    {
        let why =
            "`notify` needs a writable mount; remove it, or give programs a read-only bind mount";
        findings.push(Finding::error(&["options"], why));
    }
    findings
}
