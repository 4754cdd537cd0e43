//! `dfs bench`: measures a directory with ordinary system calls, and compares with normal figures.

mod normal;
mod report;
mod scratch;
mod workloads;

use crate::{
    args,
    shared::{
        failure::{Failure, machine},
        mounts::{self, Mount, clusters},
        text::{print, printable},
    },
};
use dfs_host::progress::{Progress, Unit};
use futures::{Stream, StreamExt, stream};
use report::Report;
use scratch::{Sample, Scratch};
use std::{
    env,
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use workloads::WORKLOADS;

/// Runs `dfs bench`.
pub(crate) async fn run(args: &args::Bench, out: &mut dyn Write) -> Result<(), Failure> {
    let mounts = mounts::all().unwrap_or_default();
    let dir = args
        .dir
        .clone()
        .map_or_else(|| default_directory(&mounts), Ok)?;
    let dir = dir
        .canonicalize()
        .map_err(machine(format!("measure {}", shown(&dir))))?;
    let mut signals = signals().map_err(machine("watch for signals"))?;
    let stop = CancellationToken::new();
    let work = tokio::task::spawn_blocking({
        let (dir, time, stop) = (dir.clone(), args.time, stop.clone());
        move || measure_and_clean(&dir, time, &stop)
    });
    let second_signal = async {
        signals.next().await;
        stop.cancel();
        // A closing terminal sends SIGHUP twice, so only Ctrl-C abandons the cleanup.
        while signals
            .next()
            .await
            .is_some_and(|kind| kind != SignalKind::interrupt())
        {}
    };
    let samples = tokio::select! {
        ended = work => ended.expect("the workloads do not panic")?,
        () = second_signal => {
            return Err(Failure::Interrupted(format!("remove dfs-bench-* from {}", shown(&dir))));
        }
    };
    let report = Report {
        is_dfs: is_dfs(&dir, &mounts),
        directory: shown(&dir),
        samples,
    };
    match args.json {
        true => print(out, report.json()),
        false => print(out, report.text()),
    }
}

fn default_directory(mounts: &[Mount]) -> Result<PathBuf, Failure> {
    if let Some(current) = env::current_dir().ok().filter(|dir| is_dfs(dir, mounts)) {
        return Ok(current);
    }
    let is_ours = |mount: &&Mount| mount.master.is_some() && clusters::is_trusted(mount);
    match mounts.iter().filter(is_ours).collect::<Vec<_>>()[..] {
        [only] => Ok(only.point.clone()),
        ref others => Err(Failure::NoDirectory(others.len())),
    }
}

fn is_dfs(dir: &Path, mounts: &[Mount]) -> bool {
    mounts::mount_of(dir, mounts).is_some_and(|mount| mount.master.is_some())
}

fn signals() -> io::Result<impl Stream<Item = SignalKind> + Unpin> {
    let mut all = stream::SelectAll::new();
    for kind in [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ] {
        let mut signal = signal(kind)?;
        all.push(stream::poll_fn(move |context| signal.poll_recv(context)).map(move |()| kind));
    }
    Ok(all)
}

fn measure_and_clean(
    dir: &Path,
    time: Duration,
    stop: &CancellationToken,
) -> Result<Vec<Sample>, Failure> {
    let folder = TempDir::with_prefix_in("dfs-bench-", dir).map_err(|error| {
        // tempfile's message would add the name of a folder that does not exist.
        machine(format!("write in {}", shown(dir)))(error.kind().into())
    })?;
    let progress = Progress::begin("prepare", Unit::Steps, Some(WORKLOADS.len() as u64));
    let samples = measure(folder.path(), time, stop, &progress);
    progress.relabel("remove the test files");
    folder.close().map_err(machine("remove the test files"))?;
    match stop.is_cancelled() {
        true => Err(Failure::Interrupted(
            "the test files are removed".to_owned(),
        )),
        false => samples,
    }
}

fn measure(
    folder: &Path,
    time: Duration,
    stop: &CancellationToken,
    progress: &Progress,
) -> Result<Vec<Sample>, Failure> {
    let each = time.div_f64(WORKLOADS.len() as f64);
    let mut scratch = Scratch::new(folder, each, stop.clone()).map_err(machine("measure"))?;
    let mut samples = Vec::new();
    for workload in &WORKLOADS {
        progress.relabel(workload.label);
        samples.push((workload.run)(&mut scratch).map_err(machine(workload.label))?);
        progress.more(1);
    }
    Ok(samples)
}

fn shown(path: &Path) -> String {
    printable(path.as_os_str().as_encoded_bytes())
}
