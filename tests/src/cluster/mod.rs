//! Runs a test cluster of real processes on free loopback ports, with data in a temporary folder.
//!
//! Each daemon can be killed, frozen, and restarted on its old address. At the end, any WARN or
//! ERROR log line that the test has not announced fails it. Mounts use write-behind unless they get
//! `-odirsync`, and the master takes a snapshot every second unless [`Shape::snapshots`] is off.

mod hosts;
mod machines;

pub use hosts::Host;
pub use machines::{Machine, Machines};

use crate::{
    admin, logs,
    mount::Mount,
    process::{self, Daemon, binary},
    recording::{Recording, Replay},
    shell,
    space::Folder,
    wait,
};
use dfs_proto::service::Status;
use hosts::Hosts;
use rand::rngs::StdRng;
use std::{
    collections::HashMap,
    ffi::OsString,
    fs,
    os::linux::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

/// The startup timeout of a daemon.
const START: Duration = Duration::from_secs(20);

/// The configuration of a cluster.
#[derive(Clone, Debug)]
pub struct Shape {
    /// The number of minions.
    pub minions: usize,
    /// Copies of each block.
    pub copies: u32,
    /// More arguments for the master.
    pub master: Vec<String>,
    /// More arguments for each minion.
    pub minion: Vec<String>,
    /// More arguments for each mount.
    pub mount: Vec<String>,
    /// Whether the master takes a snapshot every second. Snapshots hold the space of removed data.
    pub snapshots: bool,
    /// The initial number of mounts.
    pub mounts: usize,
    /// Whether each process has a host of its own.
    pub hosts: bool,
    /// Whether disk operations are recorded, for simulated power cuts.
    pub recorded: bool,
    /// The size of a dedicated small disk for the master, in MiB.
    pub master_disk: Option<u64>,
    /// The size of a dedicated small disk for each minion, in MiB.
    pub minion_disk: Option<u64>,
    /// Mebibytes of one small disk that all daemons share.
    pub shared_disk: Option<u64>,
}

impl Default for Shape {
    fn default() -> Shape {
        Shape {
            minions: 3,
            copies: 3,
            master: Vec::new(),
            minion: Vec::new(),
            mount: Vec::new(),
            snapshots: true,
            mounts: 1,
            hosts: false,
            recorded: false,
            master_disk: None,
            minion_disk: None,
            shared_disk: None,
        }
    }
}

impl Shape {
    /// Halves the terms of leases and sessions, except in a long run.
    #[must_use]
    pub fn with_short_terms(mut self) -> Shape {
        let halved = (!dfs_hostile::long()).then(|| "--session-term=15s".to_owned());
        self.master.extend(halved);
        self
    }
}

/// A running cluster. Fields are dropped in this order: mounts first, the folder last.
pub struct Cluster {
    /// The mounts.
    pub mounts: Vec<Mount>,
    /// The minions, in the order of their folders `minion-1`, `minion-2` ...
    pub minions: Vec<Daemon>,
    /// The master.
    pub master: Daemon,
    address: String,
    shape: Shape,
    announced: Vec<String>,
    disks: Vec<crate::space::SmallDisk>,
    recordings: HashMap<PathBuf, Recording>,
    network: Option<Hosts>,
    /// The hosts by the names of their daemons.
    hosts: HashMap<String, Host>,
    folder: Folder,
}

impl Cluster {
    /// Starts a master, three minions and one mount, with three copies.
    pub fn start() -> Cluster {
        Cluster::of(Shape::default())
    }

    /// Like [`Cluster::start`], with this many mounts.
    pub fn with_mounts(mounts: usize) -> Cluster {
        Cluster::of(Shape {
            mounts,
            ..Shape::default()
        })
    }

    /// Like [`Cluster::start`], but the master takes snapshots only on request.
    pub fn without_snapshots() -> Cluster {
        Cluster::of(Shape {
            snapshots: false,
            ..Shape::default()
        })
    }

    /// Starts a cluster of this shape, and waits until it is ready.
    pub fn of(shape: Shape) -> Cluster {
        // The first call starts the host stall detector.
        wait::stood_still();
        process::abort_on_product_panic();
        let folder = Folder::new();
        let mut disks = Vec::new();
        if let Some(mebibytes) = shape.shared_disk {
            disks.push(crate::space::SmallDisk::new(folder.path(), mebibytes));
        }
        let master_data = folder.path().join("master");
        if let Some(mebibytes) = shape.master_disk {
            disks.push(crate::space::SmallDisk::new(&master_data, mebibytes));
        }
        let mut recordings = HashMap::new();
        if shape.recorded {
            recordings.insert(master_data.clone(), record(&master_data));
        }
        let mut network = shape.hosts.then(Hosts::new);
        let host = network.as_mut().map(Hosts::add);
        let mut master = master(&folder, &shape, host.as_ref());
        start(&mut master, &master_data);
        let address = keep_address(&mut master, &master_data);
        let mut cluster = Cluster {
            mounts: Vec::new(),
            minions: Vec::new(),
            master,
            address,
            shape,
            announced: Vec::new(),
            disks,
            recordings,
            network,
            hosts: host
                .map(|host| ("master".to_owned(), host))
                .into_iter()
                .collect(),
            folder,
        };
        for _ in 0..cluster.shape.minions {
            cluster.add_minion();
        }
        cluster.wait_alive();
        for _ in 0..cluster.shape.mounts {
            cluster.add_mount();
        }
        cluster
    }

    /// The master's address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The folder of the cluster: data, logs, mount points.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The first mount point.
    pub fn path(&self) -> &Path {
        self.mounts[0].path()
    }

    /// The first `N` mount points.
    pub fn paths<const N: usize>(&self) -> [PathBuf; N] {
        std::array::from_fn(|mount| self.mounts[mount].path().to_owned())
    }

    /// The shell command that runs `dfs` with these arguments against the master.
    pub fn dfs(&self, arguments: &str) -> String {
        format!("{:?} {arguments} --master {}", binary("dfs"), self.address)
    }

    /// The data folder of a minion, from 0.
    pub fn minion_data(&self, minion: usize) -> PathBuf {
        self.folder.path().join(format!("minion-{}", minion + 1))
    }

    /// The data folder of the master.
    pub fn master_data(&self) -> PathBuf {
        self.folder.path().join("master")
    }

    /// The small disks: the master's first, where it has one, then the minions'.
    pub fn disks(&self) -> &[crate::space::SmallDisk] {
        &self.disks
    }

    /// Starts one more minion, and waits for its registration. Ids thus follow the order of `minions`.
    pub fn add_minion(&mut self) {
        let number = self.minions.len() + 1;
        let data = self.folder.path().join(format!("minion-{number}"));
        if let Some(mebibytes) = self.shape.minion_disk {
            self.disks
                .push(crate::space::SmallDisk::new(&data, mebibytes));
        }
        if self.shape.recorded {
            self.recordings.insert(data.clone(), record(&data));
        }
        let name = format!("minion-{number}");
        let host = self.new_host(&name);
        let mut arguments = daemon_arguments(&data, &self.shape, host.as_ref());
        arguments.extend(["--master", &self.address].map(OsString::from));
        arguments.extend(["--host".into(), format!("host-{number}").into()]);
        arguments.extend(self.shape.minion.iter().map(OsString::from));
        let log = self.log(&name);
        let mut minion = Daemon::new(&name, "dfs-minion", arguments, log);
        run_on(&mut minion, host.as_ref());
        start(&mut minion, &data);
        keep_address(&mut minion, &data);
        self.minions.push(minion);
        let host = format!("host-{number}");
        wait::until(START, "the minion's registration", || {
            self.status().minions.iter().any(|one| one.host == host)
        });
    }

    /// Adds a mount.
    pub fn add_mount(&mut self) {
        self.add_mount_with(&[]);
    }

    /// Adds a mount that has `more` arguments than the others.
    pub fn add_mount_with(&mut self, more: &[&str]) {
        let name = format!("mount-{}", self.mounts.len() + 1);
        let host = self.new_host(&name);
        let point = self.folder.path().join(&name);
        let usual = self.shape.mount.iter().map(String::as_str);
        let options: Vec<&str> = usual.chain(more.iter().copied()).collect();
        let log = self.log(&name);
        let mut mount = Mount::to_be(&name, &point, &self.address, &options, log);
        run_on(mount.daemon(), host.as_ref());
        mount.start();
        self.mounts.push(mount);
    }

    fn new_host(&mut self, name: &str) -> Option<Host> {
        let host = self.network.as_mut().map(Hosts::add)?;
        self.hosts.insert(name.to_owned(), host.clone());
        Some(host)
    }

    /// The host of a daemon, in a cluster that has them.
    pub fn host(&self, daemon: &str) -> &Host {
        let host = self.hosts.get(daemon);
        host.unwrap_or_else(|| panic!("{daemon} has no host of its own"))
    }

    /// Waits until the master counts every minion as alive.
    pub fn wait_alive(&self) {
        admin::wait_alive(&self.address, self.minions.len(), START);
    }

    /// Returns the master's cluster status.
    pub fn status(&self) -> Status {
        admin::status(&self.address).expect("a healthy master answers")
    }

    /// Bytes that blocks take on the disks of all minions.
    pub fn taken(&self) -> u64 {
        let folders = (0..self.minions.len()).map(|minion| self.minion_data(minion).join("blocks"));
        let files = folders.flat_map(|folder| fs::read_dir(folder).expect("a folder"));
        // A file that is removed concurrently counts as empty.
        let bytes = files.map(|file| {
            file.and_then(|file| file.metadata())
                .map_or(0, |m| m.st_blocks() * 512)
        });
        bytes.sum()
    }

    /// Waits until a mount has flushed all pending access times to the master.
    pub fn wait_accesses_flushed(&self, mount: usize) {
        // The marker is read last and has the highest inode id, so its access time is flushed last.
        let marker = self.mounts[mount].path().join("read-last");
        fs::create_dir(&marker).expect("made");
        assert_eq!(fs::read_dir(&marker).expect("reads").count(), 0);
        let read = fs::metadata(&marker).expect("there").st_atime_nsec();
        let ask = self.dfs("stat /read-last");
        let expected = format!(".{read:09}");
        wait::until(START, "access times", || {
            let said = shell::ok(&ask);
            let mut lines = said.lines();
            lines.any(|line| line.starts_with("accessed") && line.contains(&expected))
        });
        fs::remove_dir(&marker).expect("removed");
    }

    /// Kills the master with SIGKILL and restarts it immediately.
    pub fn restart_master(&mut self) {
        self.master.kill();
        self.start_master();
    }

    /// Starts the master again, after it was killed.
    pub fn start_master(&mut self) {
        let data = self.master_data();
        start(&mut self.master, &data);
    }

    /// Starts a minion again, after it was killed.
    pub fn start_minion(&mut self, minion: usize) {
        let data = self.minion_data(minion);
        start(&mut self.minions[minion], &data);
    }

    /// Cuts the power everywhere. Disks retain the synced data and a random part of the rest.
    /// Mounts are killed first, so that no later work of the daemons is acknowledged.
    pub fn cut_power(&mut self, random: &mut StdRng) {
        self.mounts.iter_mut().for_each(Mount::kill);
        self.cut_power_of_master(random);
        self.minions.iter_mut().for_each(Daemon::kill);
        for minion in 0..self.minions.len() {
            self.lay_out(&self.minion_data(minion), random);
        }
    }

    /// Cuts the master's power.
    pub fn cut_power_of_master(&mut self, random: &mut StdRng) {
        self.master.kill();
        self.lay_out(&self.master_data(), random);
    }

    /// Replaces a recording with one possible disk state after a power cut.
    fn lay_out(&mut self, data: &Path, random: &mut StdRng) {
        let recording = self.recordings.remove(data).expect("it is recorded");
        let mut replay = Replay::new(recording.end());
        while replay.step().is_some() {}
        replay
            .cut(random, data)
            .expect("the local file system works");
    }

    /// Allows the WARN and ERROR records that match any of `words`. [`logs`] has a group for each fault.
    pub fn announce(&mut self, words: &[&str]) {
        self.announced
            .extend(words.iter().map(|word| (*word).to_owned()));
    }

    /// Unmounts and stops all daemons. Asserts clean exits.
    pub fn end(mut self) {
        for mount in &mut self.mounts {
            if mount.daemon().runs() {
                assert_eq!(
                    mount.leave(),
                    Some(0),
                    "{} unmounts cleanly",
                    mount.daemon().name()
                );
            }
        }
        // The master outlives the minions here, so a running copy or compaction can lose its peer.
        self.check_logs();
        self.announce(&["order failed"]);
        let patience = Duration::from_secs(20);
        for daemon in self.minions.iter_mut().chain([&mut self.master]) {
            if daemon.runs() {
                assert_eq!(
                    daemon.terminate(patience),
                    Some(0),
                    "{} stops cleanly",
                    daemon.name()
                );
            }
        }
    }

    /// Fails if a daemon logged an unannounced WARN or ERROR line. Dropping the cluster checks this.
    pub fn check_logs(&mut self) {
        let mounts = self.mounts.iter_mut().map(Mount::daemon);
        let daemons = self
            .minions
            .iter_mut()
            .chain([&mut self.master])
            .chain(mounts);
        let loud: Vec<String> = daemons
            .flat_map(|daemon| {
                let lines = logs::unannounced(daemon.log(), &self.announced);
                lines
                    .into_iter()
                    .map(|line| format!("{}: {line}", daemon.name()))
                    .collect::<Vec<_>>()
            })
            .collect();
        assert!(loud.is_empty(), "unannounced:\n{}", loud.join("\n"));
    }

    fn log(&self, name: &str) -> PathBuf {
        self.folder.path().join(format!("{name}.log"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            crate::mount::print_waits();
            let daemons = self.minions.iter().chain([&self.master]);
            for daemon in daemons {
                eprintln!("{}:\n{}", daemon.name(), logs::tail(daemon.log(), 12));
            }
            for mount in &mut self.mounts {
                let daemon = mount.daemon();
                eprintln!("{}:\n{}", daemon.name(), logs::tail(daemon.log(), 25));
            }
        } else {
            self.check_logs();
        }
    }
}

fn record(data: &Path) -> Recording {
    Recording::start(&data.with_extension("below"), data).expect("root may mount")
}

fn master(folder: &Folder, shape: &Shape, host: Option<&Host>) -> Daemon {
    let mut arguments = daemon_arguments(&folder.path().join("master"), shape, host);
    arguments.extend(["--copies".into(), shape.copies.to_string().into()]);
    let every = if shape.snapshots { "1s" } else { "365d" };
    for (option, usual) in [("--reserve", "16MiB"), ("--snapshot-every", every)] {
        if !shape.master.iter().any(|one| one.starts_with(option)) {
            arguments.push(format!("{option}={usual}").into());
        }
    }
    arguments.extend(shape.master.iter().map(OsString::from));
    let log = folder.path().join("master.log");
    let mut master = Daemon::new("master", "dfs-master", arguments, log);
    run_on(&mut master, host);
    master
}

fn run_on(daemon: &mut Daemon, host: Option<&Host>) {
    let words = host.map(Host::runs).into_iter().flatten();
    *daemon.before() = words.map(OsString::from).collect();
}

fn daemon_arguments(data: &Path, shape: &Shape, host: Option<&Host>) -> Vec<OsString> {
    let listen = format!("{}:0", host.map_or("127.0.0.1", Host::address));
    let mut arguments: Vec<OsString> = vec!["--data".into(), data.into()];
    arguments.extend(["--listen", &listen, "--log-format", "json"].map(OsString::from));
    if shape.recorded {
        // The recording file system does not support sockets.
        arguments.extend(["--socket", "none"].map(OsString::from));
    }
    arguments
}

/// Starts a daemon, and waits until it has written its address file.
fn start(daemon: &mut Daemon, data: &Path) {
    let _ = fs::remove_file(data.join("address"));
    daemon.start();
    daemon.wait_ready(START, || address_in(data).is_some());
}

/// The TCP address in a data folder.
fn address_in(data: &Path) -> Option<String> {
    let text = fs::read_to_string(data.join("address")).ok()?;
    text.lines()
        .next()
        .filter(|line| !line.is_empty())
        .map(str::to_owned)
}

/// Pins the daemon's current address for later starts.
fn keep_address(daemon: &mut Daemon, data: &Path) -> String {
    let address = address_in(data).expect("it serves");
    for argument in daemon.arguments() {
        if argument.as_encoded_bytes().ends_with(b":0") {
            *argument = OsString::from(&address);
        }
    }
    address
}
