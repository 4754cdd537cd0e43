//! `dfs down`: flushes and detaches the mount, then stops the minions and the master.

use crate::{
    args,
    shared::{
        failure::{Failure, Obstacle},
        launch::{Detached, STOP_TIMEOUT},
        mounts::{self, State, umount},
        quickstart::{self, Cluster, change_mode, stop_daemons},
        text::{print, printable, shell_word},
    },
};
use std::{
    fs::File,
    io::{self, Seek, SeekFrom, Write},
    path::Path,
    time::Duration,
};
/// Time for programs to leave a further mount of the cluster.
const BUSY_GRACE: Duration = Duration::from_secs(1);

/// Runs `dfs down`.
pub(crate) async fn run(args: &args::Down, out: &mut dyn Write) -> Result<(), Failure> {
    let cluster = match (&args.data, &args.dir) {
        (Some(data), _) => quickstart::in_folder(data)?,
        (None, Some(dir)) => cluster_at(&quickstart::mount_point(Some(dir))?, args.wipe)?,
        (None, None) => match only_cluster(args.wipe)? {
            Some(cluster) => cluster,
            None => return print(out, "no running cluster was found; --data names one"),
        },
    };
    let data = shell_word(&cluster.data);
    if cluster.owner().is_none() {
        return Err(Obstacle::NoCluster(data).into());
    }
    let _lock = cluster.lock()?;
    let loss = stop_mount(&cluster.mount()).await?;
    let detached = detach_remaining(&cluster).await;
    stop_daemons(&cluster).await?;
    if args.wipe {
        if let Some(dir) = cluster
            .dir()
            .filter(|dir| quickstart::mount_at(dir).is_none())
        {
            change_mode(&dir, |mode| mode | 0o200);
        }
        cluster.wipe()?;
        return detached.and(print(out, format!("stopped and wiped {data}")));
    }
    match loss {
        Some(why) => Err(Failure::NotFlushed {
            log: cluster.mount().log(),
            why,
        }),
        None => detached.and(print(out, format!("stopped {data}"))),
    }
}

/// The only running cluster, or else the only crashed one. A wipe accepts no doubt at all.
fn only_cluster(wipe: bool) -> Result<Option<Cluster>, Obstacle> {
    let mut found = quickstart::all();
    if !wipe {
        match found.iter().any(Cluster::runs) {
            true => found.retain(Cluster::runs),
            false => found.retain(Cluster::is_started),
        }
    }
    match &found[..] {
        [] => Ok(None),
        [only] if !wipe || only.runs() => Ok(found.pop()),
        several => Err(choice(several, wipe)),
    }
}

/// The cluster of a mount point. A wipe does not choose between the mounted one and the default.
fn cluster_at(dir: &Path, wipe: bool) -> Result<Cluster, Failure> {
    let cluster = quickstart::of_mount_point(dir)?;
    match quickstart::default_of(dir) {
        Ok(default) if wipe && default != cluster && default.owner().is_some() => {
            Err(choice(&[cluster, default], wipe).into())
        }
        _ => Ok(cluster),
    }
}

fn choice(clusters: &[Cluster], wipe: bool) -> Obstacle {
    let flag = if wipe { " --wipe" } else { "" };
    let line = |one: &Cluster| format!("dfs down {}{flag}", one.as_arguments());
    Obstacle::UnnamedCluster(clusters.iter().map(line).collect())
}

/// Stops the mount's daemon, and returns the reason if it may have lost writes.
///
/// Only a parent learns an exit status, so the outcome comes from the daemon's last log lines.
async fn stop_mount(mount: &Detached) -> Result<Option<String>, Failure> {
    let log = mount.pid().and_then(|pid| {
        let mut log = File::open(format!("/proc/{pid}/fd/2")).ok()?;
        log.seek(SeekFrom::End(0)).ok().map(|_| log)
    });
    if !mount.stop_or_kill(STOP_TIMEOUT).await? {
        return Ok(Some("the mount was killed".to_owned()));
    }
    let lines = log
        .and_then(|log| io::read_to_string(log).ok())
        .unwrap_or_default();
    let error = lines.lines().rfind(|line| is_error(line));
    Ok(error.map(|line| printable(line.as_bytes())))
}

/// Recognizes an error in a text log, in a JSON log, and with logging off.
fn is_error(line: &str) -> bool {
    line.split_whitespace().nth(1) == Some("ERROR")
        || line.contains(r#""level":"ERROR""#)
        || line.starts_with("error: ")
}

/// Detaches the mount of a killed daemon, and flushes and detaches those of `dfs mount`.
async fn detach_remaining(cluster: &Cluster) -> Result<(), Failure> {
    for mount in mounts::table()?.into_iter().rev() {
        let is_ours = quickstart::of_mount(&mount).as_ref() == Some(cluster);
        let is_on_top = || quickstart::mount_at(&mount.point).as_ref() == Some(&mount);
        if !(is_ours && is_on_top()) {
            continue;
        }
        if matches!(mounts::ask(&mount).await, State::Dead) {
            umount::detach(&mount.point, true).await?;
        } else {
            let args = args::Umount {
                dir: mount.point,
                lazy: false,
                force: false,
                timeout: STOP_TIMEOUT,
                grace: Some(BUSY_GRACE),
                leave_copies: false,
            };
            umount::run(&args).await?;
        }
    }
    Ok(())
}
