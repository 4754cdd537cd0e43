//! A master and its minions in the test's own process, in real or in simulated time.
//!
//! A simulated cluster shares the test's one thread, and has its disks and links in memory. Time
//! passes only while all tasks wait, so the load of the machine changes no timer and no decision.
//! trust/world.rs adds identities.

#![expect(clippy::unwrap_used, reason = "a test may stop where it is")]

use dfs_client::Dfs;
use dfs_host::{
    clock::{Clock, SystemClock},
    disk::{RealDisk, SimulatedDisk},
    threads,
};
use dfs_master::{
    daemon::{DaemonError, Stores},
    leader::Leader,
};
use dfs_meta::apply::Storage;
use dfs_minion::daemon::DataDisk;
use dfs_proto::{
    id::{FilesystemId, MinionId, SessionId},
    minion::Liveness,
    service::{AdminClient, MasterClient, Status},
    time::Timestamp,
    wire::{Client, DialError, Greeting, Keyring, Link, ServiceKind, dial_as},
};
use dfs_tests::wait::{PATIENCE, eventually, soon};
use dfs_trust::{Credentials, IdentityId};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tempfile::TempDir;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

const DISK_BYTES: u64 = 8 << 30;

/// The machine's clock plus an offset. With a start, it is the paused clock of the test's runtime.
#[derive(Default)]
pub(crate) struct SkippingClock(Mutex<Duration>, Option<Instant>, Mutex<Duration>);

impl SkippingClock {
    /// Sets only the wall clock back.
    pub(crate) fn set_back(&self, by: Duration) {
        *self.2.lock().unwrap() += by;
    }

    pub(crate) fn skip(&self, by: Duration) {
        *self.0.lock().unwrap() += by;
    }
}

impl Clock for SkippingClock {
    fn monotonic(&self) -> Duration {
        let paused = |start: Instant| Duration::from_secs(1_700_000_000) + start.elapsed();
        self.1.map_or_else(|| SystemClock.monotonic(), paused) + *self.0.lock().unwrap()
    }

    fn wall(&self) -> Timestamp {
        let (base, offset) = match self.1 {
            Some(_) => (0, self.monotonic()),
            None => (SystemClock.wall().as_nanos(), *self.0.lock().unwrap()),
        };
        let base = base - self.2.lock().unwrap().as_nanos().cast_signed();
        Timestamp::from_nanos(base + i128::try_from(offset.as_nanos()).unwrap())
    }
}

/// Switches the test and its later clusters to simulated time. Needs a runtime with one thread.
pub(crate) fn simulate() {
    if threads::simulated().is_none() {
        tokio::time::pause();
        threads::simulate(|| Duration::from_millis(1));
    }
}

/// Returns an address for a new listener.
pub(crate) fn free_address() -> String {
    match threads::simulated() {
        Some(_) => unique("memory:port"),
        // Outgoing links use 127.0.0.1, so none takes the port during a restart.
        None => "127.0.0.23:0".to_owned(),
    }
}

/// An identity with its folder. The minions of an open cluster have id 0 and an empty folder.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) id: IdentityId,
    pub(crate) folder: PathBuf,
    pub(crate) keyring: Keyring,
}

impl Member {
    pub(crate) fn load(folder: PathBuf) -> Member {
        let credentials = Credentials::load(&folder).unwrap();
        let keyring = credentials.map(Keyring::of).unwrap_or_default();
        let id = keyring
            .principal()
            .map_or(IdentityId(0), |principal| principal.id);
        Member {
            id,
            folder,
            keyring,
        }
    }
}

/// A minion, which stops when it is dropped.
pub(crate) struct RunningMinion {
    pub(crate) id: MinionId,
    pub(crate) member: Member,
    pub(crate) data: PathBuf,
    pub(crate) address: String,
    pub(crate) socket: String,
    pub(crate) clock: Arc<SkippingClock>,
    life: DropGuard,
    ended: JoinHandle<Result<(), dfs_minion::daemon::DaemonError>>,
}

impl RunningMinion {
    /// Waits until the minion stops by itself.
    pub(crate) async fn failure(self) -> String {
        let ended = timeout(PATIENCE, self.ended)
            .await
            .expect("the minion stops");
        ended.unwrap().unwrap_err().to_string()
    }

    pub(crate) async fn stop(self) {
        drop(self.life);
        self.ended.await.unwrap().unwrap();
    }
}

type RunningMaster = (Arc<Leader>, DropGuard, JoinHandle<Result<(), DaemonError>>);

/// One master and its minions, which stop when the cluster is dropped.
pub(crate) struct Cluster {
    pub(crate) address: String,
    /// The address at which the master allows every call.
    pub(crate) socket: String,
    pub(crate) filesystem: FilesystemId,
    pub(crate) clock: Arc<SkippingClock>,
    pub(crate) minions: Vec<RunningMinion>,
    pub(crate) master: Option<RunningMaster>,
    /// The master's data folder. Its socket, authority and identity lie beside it.
    pub(crate) data: PathBuf,
    /// Whether the cluster can be secured. Its daemons then have hidden sockets.
    is_securable: bool,
    /// The stores of a simulated master.
    stores: Option<Stores>,
    folder: TempDir,
}

impl Cluster {
    /// Starts a master and three minions.
    pub(crate) async fn start() -> Cluster {
        Cluster::with_reserves([None; 3]).await
    }

    pub(crate) async fn simulated() -> Cluster {
        simulate();
        Cluster::start().await
    }

    /// Starts minions that leave this many bytes of their disk free.
    pub(crate) async fn with_reserves(reserves: [Option<u64>; 3]) -> Cluster {
        let mut cluster = Cluster::without_minions(false).await;
        for reserve in reserves {
            cluster.add_minion_as(None, reserve).await;
        }
        cluster
    }

    pub(crate) async fn without_minions(is_securable: bool) -> Cluster {
        dfs_tests::process::abort_on_product_panic();
        let (folder, start) = (
            TempDir::new().unwrap(),
            threads::simulated().map(|_| Instant::now()),
        );
        let mut cluster = Cluster {
            address: free_address(),
            socket: String::new(),
            filesystem: FilesystemId(0),
            clock: Arc::new(SkippingClock(Mutex::default(), start, Mutex::default())),
            minions: Vec::new(),
            master: None,
            data: folder.path().join("master"),
            is_securable,
            stores: start.map(|_| Stores {
                disk: SimulatedDisk::new(0, DISK_BYTES),
                tables: Storage::Memory(Arc::default()),
            }),
            folder,
        };
        cluster.start_master().await;
        cluster
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn leader(&self) -> &Leader {
        &self.master.as_ref().expect("the master runs").0
    }

    pub(crate) async fn start_master(&mut self) {
        let (data, listen) = (&self.data, vec![self.address.clone()]);
        fs::create_dir_all(data).unwrap();
        let mut settings = dfs_master::config::Settings::local(data.clone(), listen);
        let socket = self.is_securable.then(|| data.with_file_name("socket"));
        if let Some(socket) = &socket {
            settings.socket = Some(socket.display().to_string());
            settings.authority = Some(data.with_file_name("authority"));
            settings.identity = Some(data.with_file_name("identity"));
        }
        let stores = self.stores.clone().unwrap_or_else(|| Stores {
            disk: RealDisk::open(data).unwrap(),
            tables: Storage::Folder(data.join("tables")),
        });
        let (clock, life) = (self.clock.clone(), CancellationToken::new());
        let started = dfs_master::daemon::start_on(settings, stores, clock, life.clone());
        let (mut running, services) = started.await.unwrap();
        (self.address, self.filesystem) = (running.addresses.remove(0), running.filesystem);
        self.socket = socket.map_or_else(|| self.address.clone(), |socket| hide(&socket));
        self.master = Some((services.leader().unwrap(), life.drop_guard(), running.ended));
    }

    pub(crate) async fn stop_master(&mut self) {
        let (leader, life, ended) = self.master.take().unwrap();
        drop((leader, life));
        ended.await.unwrap().unwrap();
        // A cancelled task may still hold the port, or the tables, which one process can open only once.
        let tables = self.data.join("tables");
        eventually("the tables and the port are closed", async || {
            let mapped = fs::read_to_string("/proc/self/maps").unwrap();
            !mapped.contains(tables.to_str().unwrap())
                && (self.stores.is_some() || std::net::TcpStream::connect(&self.address).is_err())
        })
        .await;
    }

    pub(crate) async fn restart_master(&mut self) {
        self.stop_master().await;
        self.start_master().await;
    }

    /// Waits until the master stops by itself.
    pub(crate) async fn master_failure(&mut self) -> DaemonError {
        let (_, _life, ended) = self.master.take().unwrap();
        let ended = timeout(PATIENCE, ended).await.expect("the master stops");
        ended.unwrap().unwrap_err()
    }

    /// Starts a new minion, and waits for its block report and its first heartbeat.
    pub(crate) async fn add_minion_as(&mut self, member: Option<Member>, reserve: Option<u64>) {
        let member = member.unwrap_or_else(|| Member::load(self.folder().join(unique("identity"))));
        let data = self.folder().join(unique("minion"));
        fs::create_dir(&data).unwrap();
        fs::create_dir_all(&member.folder).unwrap();
        let mut minion = self.start_minion_with(member, data, reserve).await;
        // A minion is alive from its registration on, but its welcome lacks its id until it has
        // synced its markers. A tap would repeat that welcome forever. The first heartbeat follows.
        eventually("the minion has reported", async || {
            let roster = self.leader().minions.roster.lock();
            let found = roster.iter().find(|(_, one)| {
                let is_ready =
                    one.liveness == Liveness::Alive && one.heartbeats > 0 && !one.report_wanted;
                is_ready && one.registration.addresses.contains(&minion.address)
            });
            found.map(|(id, _)| minion.id = id).is_some()
        })
        .await;
        self.minions.push(minion);
    }

    /// Starts a minion without waiting for its number.
    pub(crate) async fn start_minion(&self, member: Member, data: PathBuf) -> RunningMinion {
        self.start_minion_with(member, data, None).await
    }

    async fn start_minion_with(
        &self,
        member: Member,
        data: PathBuf,
        reserve: Option<u64>,
    ) -> RunningMinion {
        let master = vec![self.address.clone()];
        let mut settings = dfs_minion::settings::Settings::local(vec![data.clone()], master);
        (settings.identity, settings.reserve) = (
            Some(member.folder.clone()),
            reserve.map(dfs_minion::settings::Reserve::Bytes),
        );
        let clock = Arc::new(SkippingClock(
            Mutex::default(),
            self.clock.1,
            Mutex::default(),
        ));
        let life = CancellationToken::new();
        let running = if self.stores.is_some() {
            let seed = self.minions.len() as u64 + 1;
            let (path, disk) = (
                format!("minion-{seed}"),
                SimulatedDisk::new(seed, DISK_BYTES),
            );
            settings.listen = free_address();
            let disks = vec![DataDisk { path, disk }];
            dfs_minion::daemon::start_on_disks(settings, disks, clock.clone(), seed, life.clone())
                .await
        } else {
            dfs_minion::daemon::start(settings, clock.clone(), life.clone()).await
        };
        let running = running.unwrap();
        let socket = self.is_securable.then(|| hide(&data.join("socket")));
        RunningMinion {
            id: MinionId(0),
            address: running.addresses[0].clone(),
            socket: socket.unwrap_or_default(),
            life: life.drop_guard(),
            ended: running.ended,
            member,
            data,
            clock,
        }
    }

    /// Opens a link to any daemon.
    pub(crate) async fn link(
        &self,
        address: &str,
        keyring: &Keyring,
        service: ServiceKind,
    ) -> Result<Link, DialError> {
        let greeting = Greeting {
            service,
            filesystem: Some(self.filesystem),
        };
        let dialed = dial_as(keyring, &address.parse().unwrap(), &greeting, PATIENCE).await;
        dialed.map(|dialed| dialed.link)
    }

    pub(crate) async fn dial<C: Client>(
        &self,
        address: &str,
        keyring: &Keyring,
    ) -> Result<C, DialError> {
        self.link(address, keyring, C::SERVICE).await.map(C::over)
    }

    /// Connects to the master's socket.
    pub(crate) async fn local<C: Client>(&self) -> C {
        self.dial(&self.socket, &Keyring::default()).await.unwrap()
    }

    pub(crate) async fn status(&self) -> Status {
        let admin: AdminClient = self.local().await;
        admin.status(soon()).await.unwrap().unwrap()
    }

    /// The sessions, oldest first.
    pub(crate) async fn sessions(&self) -> Vec<SessionId> {
        let sessions = self.status().await.sessions;
        sessions.iter().map(|status| status.session).collect()
    }

    /// Ends sessions, by reporting a log position that the master lacks.
    pub(crate) async fn end_sessions(&self, sessions: &[SessionId]) {
        let master: MasterClient = self.local().await;
        for session in sessions {
            let ended = master.events(soon(), *session, 0, u64::MAX, None);
            ended.await.unwrap().unwrap_err();
        }
    }

    /// Connects a new client.
    pub(crate) async fn client(&self) -> Dfs {
        let settings = dfs_client::Settings {
            master: vec![self.address.clone()],
            ..dfs_client::Settings::default()
        };
        Dfs::connect(settings, self.clock.clone()).await.unwrap()
    }
}

/// Renames a daemon's socket and returns the new address. Links would otherwise move from TLS to
/// the socket, where every call is allowed.
fn hide(socket: &Path) -> String {
    let hidden = socket.with_extension("hidden");
    fs::rename(socket, &hidden).unwrap();
    format!("unix:{}", hidden.display())
}

pub(crate) fn unique(stem: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    format!("{stem}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}
