//! `dfs up`: starts each daemon of a cluster that is not running, so it also recovers from a crash.

use super::{cluster::Cluster, find, metrics, preflight};
use crate::{
    args,
    failure::{Failure, machine},
    launch::Detached,
    mounts::{self, State},
    obstacle::Obstacle,
    place, status,
    text::{print, shell_word},
};
use dfs_host::{folder, settings::SettingsFile};
use nix::sys::stat::{Mode, umask};
use std::{
    fs::{self, Permissions},
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::Path,
    time::Duration,
};

/// The minions of a new cluster, and the most copies that it stores unless asked.
const MINIONS_DEFAULT: u8 = 3;
/// Time for the master's reply on a busy machine.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs `dfs up`.
pub(crate) async fn run(args: &args::Up, out: &mut dyn Write) -> Result<(), Failure> {
    let dir = find::mount_point(args.dir.as_deref())?;
    let cluster = match &args.data {
        Some(data) => find::in_folder(data)?,
        None => find::of_mount_point(&dir)?,
    };
    preflight::check(&cluster, &dir)?;
    let previous = cluster.minion_folders().into_iter().max();
    let minions = args.minions.or(previous).unwrap_or(MINIONS_DEFAULT);
    if let Some(previous) = previous.filter(|previous| *previous > minions) {
        eprintln!(
            "dfs: the cluster has {previous} minions and loses none by --minions; `dfs minion drain` \
             retires one"
        );
    }
    let masters = masters(&cluster, args).len();
    if args.masters.is_some_and(|wanted| masters > wanted.into()) {
        eprintln!(
            "dfs: the cluster has {masters} masters and loses none by --masters; see `dfs master remove`"
        );
    }
    if masters > 1 && cluster.data.join("identity/admin").exists() {
        return Err(Obstacle::SecuredQuickstart.into());
    }
    let settings = master_settings(&cluster, args.copies, minions)?;
    if find::mount_at(&dir).is_none() {
        fs::create_dir_all(&dir).map_err(machine(format!("create {}", shell_word(&dir))))?;
    }
    let _lock = cluster.lock()?;
    let doing = format!("write to {}", cluster.data.display());
    write_files(&cluster, &dir, &settings).map_err(machine(doing))?;

    start_daemons(&cluster, &dir, minions, args, settings.is_changed())
        .await
        .inspect_err(|_| {
            if cluster.runs() {
                let named = cluster.as_arguments();
                eprintln!(
                    "dfs: the start is incomplete; `dfs down {named}` stops the other daemons"
                );
            }
        })?;
    let master = args::Master {
        master: vec![cluster.socket("master")],
        timeout: REPLY_TIMEOUT,
    };
    print(
        out,
        status::after_start(&master, masters, minions.into()).await?,
    )?;
    print(out, next_steps(&cluster, &dir).await)
}

fn master_settings(
    cluster: &Cluster,
    copies: Option<u8>,
    minions: u8,
) -> Result<SettingsFile, Failure> {
    let mut settings = SettingsFile::open(&cluster.data.join("master.toml"))?;
    let initial = (!settings.path().exists()).then_some(minions.min(MINIONS_DEFAULT));
    match copies.or(initial) {
        Some(copies) if copies > minions => return Err(Obstacle::TooFewMinions(copies).into()),
        Some(copies) => settings.set("copies", copies),
        None => {}
    }
    Ok(settings)
}

/// Saves the settings and the mount point, and closes the folder to other users.
fn write_files(cluster: &Cluster, dir: &Path, master: &SettingsFile) -> io::Result<()> {
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    fs::set_permissions(&cluster.data, Permissions::from_mode(0o700))?;
    master.save()?;
    let mount = cluster.data.join("mount.toml");
    if !mount.exists() {
        fs::write(
            mount,
            "# Settings of the mount: see docs/reference/settings.md.\n",
        )?;
    }
    let names = ["run", "log", "master.toml", "mount.toml"];
    folder::restrict(&cluster.data, "run/lock", &names);
    cluster.record_dir(dir)
}

/// The masters to run.
fn masters(cluster: &Cluster, args: &args::Up) -> Vec<Detached> {
    let mut masters = cluster.masters_up_to(args.masters.unwrap_or(1));
    masters.retain(|master| !cluster.is_removed(master));
    masters
}

async fn start_daemons(
    cluster: &Cluster,
    dir: &Path,
    minions: u8,
    args: &args::Up,
    has_new_settings: bool,
) -> Result<(), Failure> {
    let plan = metrics::Plan::of(cluster, args.metrics.as_ref())?;
    if plan.moves_page && cluster.runs() {
        eprintln!("dfs: running minions and mounts apply --metrics only after `dfs down`");
    }
    for master in masters(cluster, args) {
        let is_first = master.name == "master";
        if has_new_settings || plan.moves_page && is_first {
            master.stop().await?;
        }
        let master = if is_first {
            plan.with_page(master)
        } else {
            plan.with_port(master)
        };
        master.start().await?;
    }
    for number in 1..=minions {
        plan.with_port(cluster.minion(number.into()))
            .start()
            .await?;
    }
    match find::mount_at(dir) {
        // After an unmount, the previous daemon may still be flushing.
        None => cluster.mount().stop().await?,
        Some(mount) if matches!(mounts::ask(&mount).await, State::Dead) => {}
        Some(mount) if mount.master == Some(cluster.socket("master")) => return Ok(()),
        Some(_) => return Err(Obstacle::PointMounted(shell_word(dir)).into()),
    }
    plan.with_port(cluster.mount()).start().await
}

/// Suggests commands that can be pasted into a shell.
async fn next_steps(cluster: &Cluster, dir: &Path) -> String {
    let urls = metrics::urls(cluster, dir).await;
    let named = match find::default_of(dir) {
        Ok(default) if default == *cluster => shell_word(dir),
        _ => cluster.as_arguments(),
    };
    let dfs = shell_word(std::env::args_os().next().unwrap_or_default());
    let (dir, data) = (shell_word(dir), shell_word(&cluster.data));
    let socket = cluster.socket("master");
    let is_found = place::of_this_machine().is_ok_and(|found| found.listed() == socket);
    let master = match is_found {
        true => String::new(),
        false => format!(" --master {}", shell_word(socket)),
    };
    let mut lines = vec![format!("mounted at {dir}, data in {data}")];
    lines.extend(urls);
    lines.extend([
        format!("  try    cp -a /usr/include {dir}/"),
        format!("         {dfs} status{master}"),
        format!("         {dfs} locate {dir}/include/stdio.h"),
        format!("  stop   {dfs} down {named}        (--wipe removes the data, too)"),
    ]);
    lines.join("\n")
}
