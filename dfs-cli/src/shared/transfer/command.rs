//! Runs the commands: opens the sessions, watches the work, and makes its result durable.

use super::{entry::Operand, job::Job, remove::remove, route::Routes, session::Session};
use crate::{
    args,
    shared::failure::{Failure, machine},
};
use dfs_host::{limits, progress::Unit};
use std::{path::PathBuf, sync::Arc, thread, time::Duration};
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

/// The blocking part of a command, which gets the operands in the cluster.
type Work = Box<dyn FnOnce(&Arc<Job>, Vec<Operand>) + Send>;

pub(crate) async fn run(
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
