//! `dfs up`: a whole cluster of one user on one machine, in one folder.
//!
//! It starts each daemon that is not running, so it also recovers from a crash. Its checks precede all files
//! and daemons.

use crate::{
    args,
    shared::{
        admin::{Admin, retry::Retry},
        failure::{Failure, Obstacle, machine},
        launch::Detached,
        listing::entries,
        mounts::{self, Mount, State},
        network, place,
        quickstart::{self, Cluster, change_mode, stop_daemons},
        status::reach::check_reach,
        text::{print, shell_word},
    },
};
use dfs_host::{
    folder,
    monitor::{MetricsAddress, noted_url},
    report::{Health, health},
    settings::SettingsFile,
};
use dfs_proto::{minion::Liveness, service::Condition};
use nix::{
    errno::Errno,
    sys::stat::{Mode, umask},
    unistd::{AccessFlags, access, geteuid},
};
use std::{
    env,
    fs::{self, Permissions},
    io::{self, ErrorKind, Write},
    net::{TcpListener, ToSocketAddrs},
    os::unix::fs::PermissionsExt,
    path::Path,
    time::Duration,
};
use tokio::time::{Instant, interval};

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
    let dir = quickstart::mount_point(args.dir.as_deref())?;
    let cluster = match &args.data {
        Some(data) => quickstart::in_folder(data)?,
        None => quickstart::of_mount_point(&dir)?,
    };
    match args.no_mount {
        true => check_data(&cluster)?,
        false => check(&cluster, &dir)?,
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
    let is_new_point = !args.no_mount && quickstart::mount_at(&dir).is_none() && !dir.is_dir();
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
    print(out, after_start(&master, masters, minions.into()).await?)?;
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
    let plan = Plan::of(cluster, args.metrics.as_ref())?;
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
    match quickstart::mount_at(dir) {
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
    let urls = urls(cluster, dir).await;
    let named = match quickstart::default_of(dir) {
        Ok(default) if default == *cluster => shell_word(dir),
        _ => cluster.as_arguments(),
    };
    let dfs = shell_word(env::args_os().next().unwrap_or_default());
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

/// Time for the minions of a started cluster to register and report.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks of a started cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Waits briefly for a healthy cluster with this many masters and minions, and describes its health.
async fn after_start(
    master: &args::Master,
    masters: usize,
    minions: usize,
) -> Result<String, Failure> {
    // Masters that start together on a slow machine may need several elections.
    let retry = if masters > 1 {
        Retry::OUTAGE
    } else {
        Retry::OUTAGE.within(Duration::ZERO)
    };
    let attempt =
        async |_| Admin::inquire(master, async |admin| settle(admin, masters, minions).await).await;
    Ok(retry.run(attempt).await?.1)
}

async fn settle(admin: &Admin, masters: usize, minions: usize) -> Result<String, Failure> {
    let (deadline, mut poll) = (Instant::now() + SETTLE_TIMEOUT, interval(POLL_INTERVAL));
    loop {
        poll.tick().await;
        let mut condition = admin.condition(false).await?;
        let voters = admin.group().await?.voters().0;
        check_reach(admin, &mut condition).await;
        let Condition { status, fleet, .. } = condition;
        let (health, sentence) = health(&status, &fleet);
        // A single copy raises a permanent alarm.
        let expected = if status.copies == 1 {
            Health::Weakened
        } else {
            Health::Well
        };
        let alive = status
            .minions
            .iter()
            .filter(|minion| minion.liveness == Liveness::Alive);
        if health <= expected && voters >= masters && alive.count() >= minions
            || Instant::now() >= deadline
        {
            return Ok(sentence);
        }
    }
}

/// Checks that this user can run the cluster and mount it at `dir`.
pub(crate) fn check(cluster: &Cluster, dir: &Path) -> Result<(), Failure> {
    check_fuse().map_err(|why| Failure::Unmountable(why.to_string()))?;
    check_data(cluster)?;
    check_mount_point(cluster, dir)
}

fn check_fuse() -> Result<(), Obstacle> {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_installed = env::split_paths(&path).any(|folder| folder.join("fusermount3").exists());
    match access("/dev/fuse", AccessFlags::W_OK) {
        Err(Errno::ENOENT) => Err(Obstacle::NoFuseDevice),
        Err(_) => Err(Obstacle::FuseDeviceClosed),
        Ok(()) if is_installed || geteuid().is_root() => Ok(()),
        Ok(()) => Err(Obstacle::NoFusermount),
    }
}

/// Checks that this user can run the cluster.
fn check_data(cluster: &Cluster) -> Result<(), Failure> {
    let data = &cluster.data;
    if !quickstart::fits_address(data) {
        return Err(Obstacle::DataPath(shell_word(data)).into());
    }
    let obstacle = match cluster.owner() {
        None if !entries(data)?.is_empty() => Obstacle::NotACluster(shell_word(data)),
        Some(owner) if owner != geteuid().as_raw() => Obstacle::OtherOwner(data.clone()),
        _ => return Ok(()),
    };
    Err(obstacle.into())
}

fn check_mount_point(cluster: &Cluster, dir: &Path) -> Result<(), Failure> {
    let is_recorded = cluster.dir().as_deref() == Some(dir);
    if !is_recorded && cluster.mount().pid().is_some() {
        return Err(Obstacle::MountedElsewhere(cluster.as_arguments()).into());
    }
    let obstacle = match quickstart::mount_at(dir) {
        Some(Mount {
            master: Some(_), ..
        }) if is_recorded => return Ok(()),
        Some(_) => Obstacle::PointMounted(shell_word(dir)),
        None if !entries(dir)?.is_empty() => Obstacle::PointHasFiles(shell_word(dir)),
        None if cluster.data.starts_with(dir) => Obstacle::DataBelowPoint,
        None => return Ok(()),
    };
    Err(obstacle.into())
}

/// The usual address of a master's page.
const DEFAULT: &str = "127.0.0.1:7480";

/// The metrics option of each daemon. Without an address, their own settings apply.
#[derive(Default)]
pub(crate) struct Plan {
    page: Option<MetricsAddress>,
    /// Whether a running master must restart to serve there.
    pub(crate) moves_page: bool,
}

impl Plan {
    /// The plan for `--metrics`. The option lasts until `dfs down`, so that a crash does not end the page.
    pub(crate) fn of(
        cluster: &Cluster,
        option: Option<&Option<MetricsAddress>>,
    ) -> Result<Plan, Failure> {
        let file = cluster.data.join("run/metrics");
        let plan = match option {
            Some(named) => Plan::new(cluster, named.as_ref())?,
            None if cluster.is_started() => {
                let saved = match fs::read_to_string(&file) {
                    Err(error) if error.kind() == ErrorKind::NotFound => None,
                    read => Some(read.map_err(machine(format!("read {}", file.display())))?),
                };
                let page = saved.and_then(|line| line.trim().parse().ok());
                return Ok(Plan {
                    page,
                    moves_page: false,
                });
            }
            None => Plan::default(),
        };
        let line = plan.page.as_ref().map(|page| format!("{page}\n"));
        let doing = format!("write {}", file.display());
        fs::write(&file, line.unwrap_or_default()).map_err(machine(doing))?;
        Ok(plan)
    }

    /// Rejects an unusable address before a running master is stopped for it.
    fn new(cluster: &Cluster, named: Option<&MetricsAddress>) -> Result<Plan, Failure> {
        let url = cluster
            .master()
            .pid()
            .and_then(|_| noted_url(&cluster.data.join("master")));
        let current = url
            .as_deref()
            .map(|url| url.trim_start_matches("http://").trim_end_matches('/'));
        let moves_page = match named {
            None => current.is_none(),
            Some(MetricsAddress::Off) => current.is_some(),
            Some(MetricsAddress::At(wanted)) => {
                check_usable(wanted, current)?;
                let mut addresses = wanted.to_socket_addrs().into_iter().flatten();
                !addresses.any(|address| current == Some(&address.to_string()))
            }
        };
        let page = named
            .cloned()
            .unwrap_or_else(|| match TcpListener::bind(DEFAULT) {
                Ok(_) => MetricsAddress::At(DEFAULT.to_owned()),
                Err(_) => any_port(DEFAULT),
            });
        Ok(Plan {
            page: Some(page),
            moves_page,
        })
    }

    fn with_page(&self, master: Detached) -> Detached {
        serving(master, self.page.clone())
    }

    fn with_port(&self, daemon: Detached) -> Detached {
        match &self.page {
            Some(MetricsAddress::At(page)) => serving(daemon, Some(any_port(page))),
            other => serving(daemon, other.clone()),
        }
    }
}

fn check_usable(wanted: &str, current: Option<&str>) -> Result<(), Failure> {
    let port = |address: &str| network::split(address).map(|(_, port)| port);
    let is_own = port(wanted) == current.and_then(port);
    match TcpListener::bind(wanted) {
        Err(error) if is_own && error.kind() == ErrorKind::AddrInUse => Ok(()),
        bound => bound
            .map(drop)
            .map_err(machine(format!("use --metrics {wanted}"))),
    }
}

fn any_port(address: &str) -> MetricsAddress {
    let host = network::split(address).map_or(address, |(host, _)| host);
    MetricsAddress::At(format!("{host}:0"))
}

fn serving(mut daemon: Detached, address: Option<MetricsAddress>) -> Detached {
    daemon
        .arguments
        .extend(address.map(|address| format!("--metrics={address}").into()));
    daemon
}

/// Lines with the URL of the page and those of all running daemons that serve metrics.
async fn urls(cluster: &Cluster, dir: &Path) -> Vec<String> {
    let Some(page) = noted_url(&cluster.data.join("master")) else {
        return Vec::new();
    };
    let mut lines = vec![
        format!("  page   {page}"),
        format!("  scrape {page}metrics (master)"),
    ];
    let line = |url: String, name: &str| format!("         {url}metrics ({name})");
    for minion in cluster.minions().filter(|minion| minion.pid().is_some()) {
        let url = noted_url(&cluster.data.join(&minion.name));
        lines.extend(url.map(|url| line(url, &minion.name)));
    }
    if let Some(mount) = quickstart::mount_at(dir)
        && let State::Serves(report) = mounts::ask(&mount).await
    {
        lines.extend(report.metrics.map(|url| format!("         {url} (mount)")));
    }
    lines
}
