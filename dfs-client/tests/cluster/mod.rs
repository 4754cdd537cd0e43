//! An in-memory mock cluster for client tests: one master, three minions, injectable faults.

mod master;
mod minion;
mod world;

use dfs_client::{CacheHolder, Dfs, Settings};
use dfs_host::clock::SystemClock;
use dfs_proto::{
    change::Caller,
    extent::FileRange,
    id::{InodeId, MinionId},
    minion::{Liveness, MinionEntry},
    name::Name,
    service::{Master, Minion},
    session::Recall,
    wire::{Accepted, Address, Listener, Welcome, answer, channel, serve},
};
use futures::{FutureExt, StreamExt, future::BoxFuture};
use parking_lot::Mutex;
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};
use tarpc::server::Channel;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub(crate) use minion::MemoryMinion;
pub(crate) use world::World;

pub(crate) const CALLER: Caller = Caller {
    uid: 0,
    gid: 0,
    umask: 0,
};

static CLUSTERS: AtomicU32 = AtomicU32::new(0);

/// The cluster.
pub(crate) struct Cluster {
    name: String,
    pub(crate) world: Arc<Mutex<World>>,
    pub(crate) minions: Arc<Vec<Arc<MemoryMinion>>>,
    lives: Vec<CancellationToken>,
    master_life: CancellationToken,
    roster: Vec<MinionEntry>,
}

impl Cluster {
    pub(crate) async fn start() -> Cluster {
        let number = CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}-{number}", std::process::id());
        let ids = [1, 2, 3].map(MinionId);
        let entry = |minion: MinionId| MinionEntry {
            identity: None,
            minion,
            addresses: vec![format!("memory:{name}-minion{minion}")],
            host: format!("host{minion}"),
            liveness: Liveness::Alive,
        };
        let minions = Arc::new(ids.map(MemoryMinion::new).to_vec());
        let mut cluster = Cluster {
            world: Arc::new(Mutex::new(World::new())),
            roster: ids.map(entry).to_vec(),
            lives: Vec::new(),
            master_life: CancellationToken::new(),
            minions: minions.clone(),
            name,
        };
        for (minion, id) in minions.iter().zip(ids) {
            minion.knows(&minions);
            let life = cluster.serve_minion(minion.clone(), id).await;
            cluster.lives.push(life);
        }
        cluster.start_master().await;
        cluster
    }

    async fn serve_minion(&self, minion: Arc<MemoryMinion>, id: MinionId) -> CancellationToken {
        let life = CancellationToken::new();
        let address = Address::Memory(format!("{}-minion{id}", self.name));
        let listener = Listener::bind(&address).await.unwrap();
        let identity = Welcome {
            filesystem: Some(world::FILESYSTEM),
            minion: Some(id),
            build: String::new(),
            socket: None,
        };
        let (served, alive) = (minion::Served(minion), life.clone());
        let services = move |accepted: Accepted| {
            let requests = channel(accepted.link).execute(served.clone().serve());
            tokio::spawn(answer(requests.boxed(), alive.clone()));
        };
        let (identity, services) = (Arc::new(move || identity.clone()), Arc::new(services));
        tokio::spawn(serve(listener, identity, services, life.clone()));
        life
    }

    pub(crate) async fn start_master(&mut self) {
        self.master_life = CancellationToken::new();
        let address = Address::Memory(format!("{}-master", self.name));
        let listener = Listener::bind(&address).await.unwrap();
        let identity = Welcome {
            filesystem: Some(world::FILESYSTEM),
            minion: None,
            build: String::new(),
            socket: None,
        };
        let served = master::Served {
            world: self.world.clone(),
            roster: self.roster.clone(),
            changed: Arc::new(Notify::new()),
        };
        let life = self.master_life.clone();
        let services = move |accepted: Accepted| {
            let requests = channel(accepted.link).execute(served.clone().serve());
            tokio::spawn(answer(requests.boxed(), life.clone()));
        };
        let (identity, services) = (Arc::new(move || identity.clone()), Arc::new(services));
        let life = self.master_life.clone();
        tokio::spawn(serve(listener, identity, services, life));
    }

    pub(crate) async fn stop_master(&mut self) {
        self.master_life.cancel();
        // Wait until the serving task has dropped the listener.
        let address = Address::Memory(format!("{}-master", self.name));
        while Listener::bind(&address).await.is_err() {
            tokio::task::yield_now().await;
        }
    }

    pub(crate) fn kill(&self, minion: usize) {
        self.minions[minion].dead.store(true, Ordering::Relaxed);
        self.lives[minion].cancel();
    }

    pub(crate) fn settings(&self) -> Settings {
        Settings {
            master: vec![format!("memory:{}-master", self.name)],
            ..Settings::default()
        }
    }

    pub(crate) async fn client(&self) -> Dfs {
        let clock = Arc::new(SystemClock);
        Dfs::connect(self.settings(), clock).await.unwrap()
    }

    /// Connects a client whose cache holder completes a full invalidation only when notified.
    pub(crate) async fn client_for(&self, forgets: Arc<Notify>) -> Dfs {
        let (clock, slow) = (Arc::new(SystemClock), Arc::new(Slow(forgets)));
        let connected = Dfs::connect_for(self.settings(), clock, slow);
        connected.await.unwrap()
    }
}

#[derive(Debug)]
struct Slow(Arc<Notify>);

impl CacheHolder for Slow {
    fn forget(&self, _: Vec<Recall>, _: Vec<(InodeId, Name)>) -> BoxFuture<'static, ()> {
        async {}.boxed()
    }

    fn settle(&self, _: InodeId) -> BoxFuture<'static, ()> {
        async {}.boxed()
    }

    fn forget_bytes(&self, _: InodeId, _: FileRange) -> BoxFuture<'static, bool> {
        async { true }.boxed()
    }

    fn forget_all(&self, _: Vec<InodeId>, _: Vec<(InodeId, Vec<Name>)>) -> BoxFuture<'static, ()> {
        let forgets = self.0.clone();
        async move { forgets.notified().await }.boxed()
    }

    fn forget_attributes(&self, _: InodeId) {}

    fn forget_content(&self, _: InodeId) {}

    fn begins_anew(&self, _: InodeId) {}

    fn forget_name(&self, _: InodeId, _: &Name) {}
}
