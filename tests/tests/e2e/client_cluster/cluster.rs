//! A master and three minions in the test's own process, in real or in simulated time.
//!
//! A simulated cluster shares the test's one thread, and has its disks and links in memory. Time
//! passes only while all tasks wait, so the load of the machine changes no timer and no decision.

use dfs_client::{Dfs, Settings};
use dfs_host::{
    clock::{Clock, SystemClock},
    disk::SimulatedDisk,
    threads,
};
use dfs_master::daemon::Stores;
use dfs_meta::apply::Storage;
use dfs_minion::daemon::DataDisk;
use dfs_proto::{
    id::SessionId,
    minion::Liveness,
    service::{AdminClient, MasterClient, Status},
    time::Timestamp,
    wire::{Client, Pool, PoolSettings},
};
use dfs_tests::wait::{eventually, soon};
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tempfile::TempDir;
use tokio::{task::JoinHandle, time::Instant};
use tokio_util::sync::CancellationToken;

const DISK_BYTES: u64 = 8 << 30;

/// The paused clock of the test's runtime.
struct SimulatedClock(Instant);

impl Clock for SimulatedClock {
    fn monotonic(&self) -> Duration {
        Duration::from_secs(1_700_000_000) + self.0.elapsed()
    }

    fn wall(&self) -> Timestamp {
        Timestamp::from_nanos(self.monotonic().as_nanos().try_into().unwrap())
    }
}

/// Switches the test and its later clusters to simulated time. Needs a runtime with one thread.
pub(super) fn simulate() {
    if threads::simulated().is_none() {
        tokio::time::pause();
        threads::simulate(|| Duration::from_millis(1));
    }
}

/// Returns an address for a new listener.
pub(super) fn free_address() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    match threads::simulated() {
        Some(_) => format!("memory:{}", COUNT.fetch_add(1, Ordering::Relaxed)),
        None => "127.0.0.1:0".to_owned(),
    }
}

pub(super) struct Cluster {
    pub(super) address: String,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) master: Option<(CancellationToken, JoinHandle<()>)>,
    folder: TempDir,
    /// The stores of a simulated master.
    stores: Option<Stores>,
    minions: CancellationToken,
}

impl Cluster {
    pub(super) async fn start() -> Cluster {
        Cluster::with_reserves([None; 3]).await
    }

    pub(super) async fn simulated() -> Cluster {
        simulate();
        Cluster::start().await
    }

    /// Starts minions that leave this many bytes of their disk free.
    pub(super) async fn with_reserves(reserves: [Option<u64>; 3]) -> Cluster {
        dfs_tests::process::abort_on_product_panic();
        let stores = threads::simulated().map(|_| Stores {
            disk: SimulatedDisk::new(0, DISK_BYTES),
            tables: Storage::Memory(Arc::default()),
        });
        let mut cluster = Cluster {
            address: free_address(),
            clock: match stores {
                Some(_) => Arc::new(SimulatedClock(Instant::now())),
                None => Arc::new(SystemClock),
            },
            master: None,
            folder: TempDir::new().unwrap(),
            stores,
            minions: CancellationToken::new(),
        };
        cluster.start_master().await;
        for (number, reserve) in (1..).zip(reserves) {
            cluster.start_minion(number, reserve).await;
        }
        // A minion is alive from its registration on, but its welcome lacks its id until it has
        // synced its markers. A tap would repeat that welcome forever. The first heartbeat follows.
        eventually("three minions have sent a heartbeat", async || {
            let minions = cluster.status().await.minions.into_iter();
            minions
                .filter(|one| one.liveness == Liveness::Alive && one.confirmed)
                .count()
                == 3
        })
        .await;
        cluster
    }

    async fn start_minion(&self, number: u64, reserve: Option<u64>) {
        let path = format!("minion-{number}");
        let (data, master) = (vec![self.data(&path)], vec![self.address.clone()]);
        let mut settings = dfs_minion::settings::Settings::local(data, master);
        (settings.listen, settings.reserve) = (free_address(), reserve);
        let (clock, life) = (self.clock.clone(), self.minions.clone());
        if self.stores.is_none() {
            dfs_minion::daemon::start(settings, clock, life)
                .await
                .unwrap();
            return;
        }
        let disk = SimulatedDisk::new(number, DISK_BYTES);
        let disks = vec![DataDisk { path, disk }];
        let started = dfs_minion::daemon::start_on_disks(settings, disks, clock, number, life);
        started.await.unwrap();
    }

    pub(super) fn data(&self, name: &str) -> PathBuf {
        let path = self.folder.path().join(name);
        std::fs::create_dir_all(&path).unwrap();
        path
    }

    pub(super) async fn start_master(&mut self) {
        let listen = vec![self.address.clone()];
        let settings = dfs_master::config::Settings::local(self.data("master"), listen);
        let life = CancellationToken::new();
        let (clock, stop) = (self.clock.clone(), life.clone());
        let running = match self.stores.clone() {
            Some(stores) => {
                dfs_master::daemon::start_on(settings, stores, clock, stop)
                    .await
                    .unwrap()
                    .0
            }
            None => dfs_master::daemon::start(settings, clock, stop)
                .await
                .unwrap(),
        };
        self.address.clone_from(&running.addresses[0]);
        let ended = tokio::spawn(async move { running.ended.await.unwrap().unwrap() });
        self.master = Some((life, ended));
    }

    pub(super) async fn stop_master(&mut self) {
        let (life, ended) = self.master.take().unwrap();
        life.cancel();
        ended.await.unwrap();
        // A cancelled task may still hold the tables, which one process can open only once.
        let tables = self.data("master").join("tables");
        eventually("the tables are closed", async || {
            let mapped = std::fs::read_to_string("/proc/self/maps").unwrap();
            !mapped.contains(tables.to_str().unwrap())
        })
        .await;
    }

    /// Connects to a service of the master.
    pub(super) async fn call<C: Client>(&self) -> C {
        let pool = Pool::<C>::new(PoolSettings::default());
        pool.control(&[self.address.parse().unwrap()])
            .await
            .unwrap()
    }

    pub(super) async fn status(&self) -> Status {
        let admin: AdminClient = self.call().await;
        admin.status(soon()).await.unwrap().unwrap()
    }

    /// The sessions, oldest first.
    pub(super) async fn sessions(&self) -> Vec<SessionId> {
        let sessions = self.status().await.sessions;
        sessions.iter().map(|status| status.session).collect()
    }

    /// Ends sessions, by reporting a log position that the master lacks.
    pub(super) async fn end_sessions(&self, sessions: &[SessionId]) {
        let master: MasterClient = self.call().await;
        for session in sessions {
            let ended = master.events(soon(), *session, 0, u64::MAX, None);
            ended.await.unwrap().unwrap_err();
        }
    }

    /// Connects a new client.
    pub(super) async fn client(&self) -> Dfs {
        let settings = Settings {
            master: vec![self.address.clone()],
            ..Settings::default()
        };
        Dfs::connect(settings, self.clock.clone()).await.unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.minions.cancel();
        if let Some((life, _)) = &self.master {
            life.cancel();
        }
    }
}
