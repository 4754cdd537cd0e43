//! Runs the commands: opens the sessions, watches the work, and makes its result durable.

use super::{
    copy::{copy, measure},
    job::Job,
    operand::{Operand, Route},
    remove::remove,
    route::Routes,
    session::Session,
};
use crate::{
    args::{self, CopyOptions},
    failure::{Failure, machine},
    mounts,
};
use dfs_host::{limits, progress::Unit};
use std::{
    io::{self, IsTerminal},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

/// The interval between checks for a signal and for a silent cluster. It affects only their delay.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// The time for a stopped job's threads to remove their drafts, and for its sessions to end. The result is
/// settled by then.
const FAREWELL: Duration = Duration::from_secs(2);
/// The stack for the walk of the deepest tree.
const STACK_BYTES: usize = 64 << 20;

/// Runs `dfs put`.
pub(crate) async fn put(args: &args::Put) -> Result<(), Failure> {
    let (sources, target) = args.operands.split_at(args.operands.len() - 1);
    let is_typed = sources.contains(&"-".into()) && io::stdin().is_terminal();
    let (options, sources) = (
        args.options,
        Vec::from_iter(sources.iter().map(|one| local(one))),
    );
    check_count(options, sources.len())?;
    let work = move |job: &Arc<Job>, target: Vec<Operand>| {
        transfer(job, options, &sources, &target[0], is_typed)
    };
    run(("dfs put", true), &args.master, target, Box::new(work)).await
}

/// Runs `dfs get`.
pub(crate) async fn get(args: &args::Get) -> Result<(), Failure> {
    let (sources, target) = match &args.path[..] {
        [sources @ .., target] if !sources.is_empty() => (sources, target.as_path()),
        alone => (alone, "-".as_ref()),
    };
    check_count(args.options, sources.len())?;
    if !args.options.no_target_directory && may_be_matches(&args.path, target) {
        return Err(Failure::Usage(
            "the last path is a file in dfs, and would be replaced; `dfs cat` prints all paths, and `dfs get -T` replaces it",
        ));
    }
    fetch(
        "dfs get",
        &args.master,
        args.options,
        sources,
        local(target),
    )
    .await
}

/// Runs `dfs cat`.
pub(crate) async fn cat(args: &args::Cat) -> Result<(), Failure> {
    fetch(
        "dfs cat",
        &args.master,
        CopyOptions::default(),
        &args.path,
        local("-".as_ref()),
    )
    .await
}

/// Whether a pattern may have matched the target too. `dfs get logs/*.txt` prints its only match.
fn may_be_matches(paths: &[PathBuf], target: &Path) -> bool {
    let all = mounts::all().unwrap_or_default();
    let is_mounted = |path: &PathBuf| {
        std::path::absolute(path)
            .is_ok_and(|path| mounts::enter(&path, &all, |at| at.read_link().ok()).is_some())
    };
    target != "-"
        && paths.iter().all(is_mounted)
        && target.symlink_metadata().is_ok()
        && !target.is_dir()
}

async fn fetch(
    command: &str,
    master: &args::Master,
    options: CopyOptions,
    sources: &[PathBuf],
    target: Operand,
) -> Result<(), Failure> {
    let is_printed = target.shown() == "-" && io::stdout().is_terminal();
    let work = move |job: &Arc<Job>, sources: Vec<Operand>| {
        transfer(job, options, &sources, &target, is_printed)
    };
    run((command, false), master, sources, Box::new(work)).await
}

/// Runs `dfs rm`.
pub(crate) async fn rm(args: &args::Rm) -> Result<(), Failure> {
    let options = args.options;
    let work = move |job: &Arc<Job>, operands: Vec<Operand>| {
        job.show("removing", Unit::Items, None);
        for operand in operands.iter().take_while(|_| job.check().is_ok()) {
            remove(job, options, operand);
        }
    };
    run(("dfs rm", true), &args.master, &args.path, Box::new(work)).await
}

fn local(path: &Path) -> Operand {
    let (typed, route) = (path.to_owned(), Route::Local);
    Operand {
        typed,
        route,
        is_entrance: false,
    }
}

fn check_count(options: CopyOptions, sources: usize) -> Result<(), Failure> {
    match sources {
        0 => Err(Failure::Usage("name a target too, as in `dfs put FILE /`")),
        2.. if options.no_target_directory => Err(Failure::Usage("-T takes only one source")),
        _ => Ok(()),
    }
}

fn transfer(
    job: &Arc<Job>,
    options: CopyOptions,
    sources: &[Operand],
    target: &Operand,
    uses_terminal: bool,
) {
    let total = sources.iter().all(|one| one.shown() != "-").then_some(0);
    if !uses_terminal && job.show("copying", Unit::Bytes, total) {
        let (job, sources) = (job.clone(), sources.to_vec());
        thread::spawn(move || measure(&job, &sources, options.copies_trees()));
    }
    job.report(copy(job, options, sources, target));
}

/// The blocking part of a command, which gets the operands in the cluster.
type Work = Box<dyn FnOnce(&Arc<Job>, Vec<Operand>) + Send>;

async fn run(
    (command, writes): (&str, bool),
    master: &args::Master,
    paths: &[PathBuf],
    work: Work,
) -> Result<(), Failure> {
    limits::open_files();
    let (job, mut routes) = (
        Arc::new(Job::new().map_err(machine("start"))?),
        Routes::default(),
    );
    let operands = tokio::select! {
        operands = routes.of(command, master, paths) => job.report(operands),
        () = watch(&job, &[], master.timeout) => None,
    };
    let sessions = routes.sessions();
    if let Some(operands) = operands {
        let (running, mut ended) = oneshot::channel::<()>();
        let (shared, written) = (job.clone(), sessions.clone());
        let work = move || {
            work(&shared, operands);
            for session in written.iter().filter(|_| writes) {
                let synced = session.client.wait(session.client.dfs.sync_all());
                shared.report(synced.map_err(machine("make the changes durable")));
            }
            drop(running);
        };
        thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn(work)
            .map_err(machine("start"))?;
        tokio::select! {
            biased;
            _ = &mut ended => {}
            () = watch(&job, &sessions, master.timeout) => drop(timeout(FAREWELL, ended).await),
        }
    }
    let outcome = job.outcome();
    for session in &sessions {
        // Otherwise the session expires.
        let _ = session.client.dfs.shutdown(FAREWELL).await;
    }
    outcome
}

/// Returns when the job must stop. It stops a stalled job, after only `timeout` if the masters are silent too.
async fn watch(job: &Job, sessions: &[Arc<Session>], timeout: Duration) {
    // Counting the intervals omits the time for which this process was frozen.
    let count = |time: Duration, lasts: bool| (time + WATCH_INTERVAL) * u32::from(lasts);
    let mut states = vec![(Duration::ZERO, Duration::ZERO, None); sessions.len()];
    while job.check().is_ok() {
        sleep(WATCH_INTERVAL).await;
        for (session, (silence, stall, seen)) in sessions.iter().zip(&mut states) {
            let progress = session.client.progress();
            // A narrow link delays the lease too, but moves data meanwhile.
            let is_stalled = progress.is_some() && progress == *seen;
            *silence = count(*silence, is_stalled && session.client.dfs.is_cut_off());
            (*stall, *seen) = (count(*stall, is_stalled), progress);
            if *silence > timeout {
                job.stop(Failure::Abandoned(session.masters.listed()));
            } else if *stall > session.patience {
                job.stop(Failure::Stalled(session.patience));
            }
        }
    }
}
