//! `dfs up`: starts each daemon of a cluster that is not running, so it also recovers from a crash.

use super::{
    cluster::Cluster,
    find, metrics, preflight,
    stop::{change_mode, stop_daemons},
};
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
/// The words of a mount's log when the machine does not allow it.
const REFUSALS: [&str; 4] = [
    "the kernel refused the mount",
    "fusermount3 refused",
    "mounting failed",
    "fusermount3 is needed",
];
const REFUSAL_REMEDY: &str =
    "a container needs --device /dev/fuse --cap-add SYS_ADMIN --security-opt apparmor=unconfined";

/// Runs `dfs up`.
pub(crate) async fn run(args: &args::Up, out: &mut dyn Write) -> Result<(), Failure> {
    let dir = find::mount_point(args.dir.as_deref())?;
    let cluster = match &args.data {
        Some(data) => find::in_folder(data)?,
        None => find::of_mount_point(&dir)?,
    };
    match args.no_mount {
        true => preflight::check_data(&cluster)?,
        false => preflight::check(&cluster, &dir)?,
    }
    // A running mount is known by its recorded mount point.
    let dir = cluster.dir().filter(|_| args.no_mount).unwrap_or(dir);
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
    let is_new_point = !args.no_mount && find::mount_at(&dir).is_none() && !dir.is_dir();
    if is_new_point {
        fs::create_dir_all(&dir).map_err(machine(format!("create {}", shell_word(&dir))))?;
    }
    let _lock = cluster.lock()?;
    let doing = format!("write to {}", cluster.data.display());
    write_files(&cluster, &dir, &settings).map_err(machine(doing))?;

    let was_running = cluster.runs();
    let started = start_daemons(&cluster, &dir, minions, args, settings.is_changed()).await;
    if let Err(failure) = started {
        if is_new_point {
            // The directory stays if it is in use by now.
            let _ = fs::remove_dir(&dir);
        }
        settle_failure(&cluster, failure, args.try_mount, was_running).await?;
    }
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

/// Returns the failure of a start, unless the cluster may run without its mount.
async fn settle_failure(
    cluster: &Cluster,
    failure: Failure,
    is_optional: bool,
    was_running: bool,
) -> Result<(), Failure> {
    match &failure {
        Failure::Unmountable(why) if is_optional => {
            eprintln!("dfs: continuing without a mount: {why}");
            return Ok(());
        }
        Failure::Unmountable(_) if was_running => {}
        Failure::Unmountable(_) => stop_daemons(cluster).await?,
        _ if cluster.runs() => {
            let named = cluster.as_arguments();
            eprintln!("dfs: the start is incomplete; `dfs down {named}` stops the other daemons");
        }
        _ => {}
    }
    Err(failure)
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
        _ if args.no_mount => return Ok(()),
        // After an unmount, the previous daemon may still be flushing.
        None => {
            cluster.mount().stop().await?;
            // No program of this user then writes to the local disk while the cluster is down.
            change_mode(dir, |mode| mode & !0o222);
        }
        Some(mount) if matches!(mounts::ask(&mount).await, State::Dead) => {}
        Some(mount) if mount.master == Some(cluster.socket("master")) => return Ok(()),
        Some(_) => return Err(Obstacle::PointMounted(shell_word(dir)).into()),
    }
    let started = plan.with_port(cluster.mount()).start().await;
    started.map_err(|failure| {
        let text = failure.to_string();
        let refusal = REFUSALS
            .iter()
            .find_map(|words| text[text.find(words)?..].lines().next());
        refusal.map_or(failure, |why| {
            Failure::Unmountable(format!("{why}; {REFUSAL_REMEDY}"))
        })
    })
}

/// Suggests commands that can be pasted into a shell.
async fn next_steps(cluster: &Cluster, dir: &Path) -> String {
    let urls = metrics::urls(cluster, dir).await;
    let named = match find::default_of(dir) {
        Ok(default) if default == *cluster => shell_word(dir),
        _ => cluster.as_arguments(),
    };
    let dfs = shell_word(std::env::args_os().next().unwrap_or_default());
    let is_mounted = cluster.mount().pid().is_some();
    let (dir, data) = (shell_word(dir), shell_word(&cluster.data));
    let socket = cluster.socket("master");
    let is_found = place::of_this_machine().is_ok_and(|found| found.listed() == socket);
    let master = match is_found {
        true => String::new(),
        false => format!(" --master {}", shell_word(socket)),
    };
    let (state, [first, second]) = match is_mounted {
        true => (
            format!("mounted at {dir}"),
            [
                format!("cp -a /usr/include {dir}/"),
                format!("{dfs} locate {dir}/include/stdio.h"),
            ],
        ),
        false => (
            "not mounted".to_owned(),
            [
                format!("{dfs} put{master} /etc/os-release /"),
                format!("{dfs} get{master} /os-release"),
            ],
        ),
    };
    let mut lines = vec![format!("{state}, data in {data}")];
    lines.extend(urls);
    lines.extend([
        format!("  try    {first}"),
        format!("         {second}"),
        format!("         {dfs} status{master}"),
        format!("  stop   {dfs} down {named}        (--wipe removes the data, too)"),
    ]);
    lines.join("\n")
}
