//! Minion startup and shutdown: opens the disks, binds the listeners and runs the background tasks.

mod disks;
mod error;
mod lender;
mod monitor;

pub use disks::DataDisk;
pub use error::DaemonError;

use self::{disks::Owner, error::machine};
use crate::{
    append::{Appender, Fenced},
    cold::{Blocks, Links},
    flights::Flights,
    guard::{Gate, Guarded, gate},
    heartbeat::{HeartbeatLoop, Introduction},
    hotplug::{Hotplug, is_accepted},
    masters,
    orders::Orders,
    scrub::Scrubber,
    service::{Service, SharedIdentity},
    settings::Settings,
    standby::{Catalog, Follower, Master},
    store::Store,
};
use dfs_host::{
    clock::Clock,
    folder::{self, FolderLock},
    identity,
    monitor::note_url,
    task,
};
use dfs_proto::{
    activity::Reporter,
    service::Minion,
    wire::{
        Accepted, Address, Keyring, Listener, Masters, Pool, PoolSettings, Renewer, ServiceKind,
        Welcome, answer, channel, serve,
    },
};
use dfs_trust::Role;
use parking_lot::RwLock;
use std::{
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
};
use tarpc::server::Channel;
use tokio::{
    sync::{Semaphore, watch},
    task::{JoinHandle, JoinSet},
};
use tokio_util::sync::CancellationToken;

/// A running minion.
#[derive(Debug)]
pub struct Running {
    /// The bound addresses, formatted as `dfs_proto::wire::Address`: TCP (or memory) first, then
    /// the Unix socket.
    pub addresses: Vec<String>,
    /// The URL of the HTTP endpoint, unless metrics are off.
    pub url: Option<String>,
    /// Completes when the minion has stopped.
    pub ended: JoinHandle<Result<(), DaemonError>>,
}

/// Starts a minion: returns once it serves (it may not have reached a master yet). It stops when
/// `shutdown` is cancelled. `--listen memory:NAME` makes it listen in memory only.
pub async fn start(
    settings: Settings,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<Running, DaemonError> {
    let (disks, locks, home) = disks::lock(&settings)?;
    let mut seed = [0; 8];
    read_random(&mut seed).map_err(|why| machine("cannot draw a random number".into(), why))?;
    let socket = socket_path(&settings, home);
    let seed = u64::from_le_bytes(seed);
    let running = start_on(
        settings.clone(),
        disks,
        socket,
        locks,
        clock,
        seed,
        shutdown,
    )
    .await?;
    if let Some(first) = home {
        note_url(first, running.url.as_deref());
        folder::note_addresses(first, &running.addresses);
    }
    Ok(running)
}

/// Starts a minion and waits until it has stopped.
pub async fn run(
    settings: Settings,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<(), DaemonError> {
    let running = start(settings, clock, shutdown).await?;
    tracing::info!(addresses = %running.addresses.join(" "), "serving blocks");
    dfs_host::notify::ready();
    running.ended.await?
}

/// Like [`start`], but on the given disks, which may be simulated. New disk ids derive from `seed`.
/// The machine's default identity is not used.
pub async fn start_on_disks(
    mut settings: Settings,
    disks: Vec<DataDisk>,
    clock: Arc<dyn Clock>,
    seed: u64,
    shutdown: CancellationToken,
) -> Result<Running, DaemonError> {
    settings
        .identity
        .get_or_insert_with(|| identity::NONE.into());
    start_on(settings, disks, None, Vec::new(), clock, seed, shutdown).await
}

async fn bind(settings: &Settings, socket: Option<Address>) -> Result<Vec<Listener>, DaemonError> {
    let mut listeners = vec![Listener::bind(&settings.listen.parse()?).await?];
    let in_memory = matches!(listeners[0].address(), Address::Memory(_));
    if let Some(socket) = socket.filter(|socket| !in_memory && *socket != listeners[0].address()) {
        match Listener::bind(&socket).await {
            // A full minion must start, to serve its blocks and to remove some.
            Err(error) if crate::store::is_full(&error.why) => {
                tracing::warn!(
                    "the disk has no space for {socket}; only TCP is served until a restart"
                );
            }
            bound => listeners.push(bound?),
        }
    }
    Ok(listeners)
}

async fn start_on(
    settings: Settings,
    disks: Vec<DataDisk>,
    socket: Option<Address>,
    locks: Vec<Option<FolderLock>>,
    clock: Arc<dyn Clock>,
    seed: u64,
    shutdown: CancellationToken,
) -> Result<Running, DaemonError> {
    let keyring = identity::keyring(settings.identity.as_deref(), Role::Minion);
    let keyring = keyring.map_err(DaemonError::Setting)?;
    let (store, catalog, owner) = disks::start(&settings, disks, Arc::clone(&clock), seed).await?;
    if gate::is_secured(&store) {
        keyring.require_identity();
    }
    for (drive, lock) in store.drives().iter().zip(locks) {
        drive.health.hold(lock);
    }
    let listeners = bind(&settings, socket).await?;
    let bound: Vec<Address> = listeners.iter().map(Listener::address).collect();
    let addresses: Vec<String> = bound.iter().map(Address::to_string).collect();
    let gate = Gate::new(Arc::clone(&clock));
    let parts = Parts::new(&settings, store, catalog, owner, keyring, gate, seed);
    let (heartbeats, follower) = parts.heartbeats(&settings, &bound, seed)?;
    let renewer = Renewer::following(parts.pools.clone(), heartbeats.masters.clone());
    let mut registered = heartbeats.registered.subscribe();
    let joined = async move { registered.changed().await };
    let store = &parts.store;
    let remembering = masters::remember(heartbeats.masters.clone(), Arc::clone(store), joined);
    let stop = shutdown.child_token();
    let mut serving = JoinSet::new();
    let url = monitor::start(&settings, &parts.store, &mut serving, &stop).await?;
    for listener in listeners {
        if let Address::Unix(socket) = listener.address() {
            serving.spawn(lender::serve(Arc::clone(store), socket, stop.clone()));
        }
        let listener = listener
            .offering(&[ServiceKind::Minion])
            .secured(&parts.pools.keyring);
        serving.spawn(parts.serve(listener, stop.clone()));
    }
    let scrubber = Scrubber {
        store: Arc::clone(&parts.store),
        period: settings.scrub_period,
        clock,
    };
    let upkeep = upkeep(
        scrubber,
        Arc::clone(&heartbeats.orders),
        heartbeats.registered.subscribe(),
    );
    let ended = task::spawn(async move {
        let ended = tokio::select! {
            () = upkeep => Ok(()),
            () = follower.run() => Ok(()),
            () = renewer.run() => Ok(()),
            () = remembering => Ok(()),
            () = shutdown.cancelled() => Ok(()),
            error = heartbeats.run() => Err(DaemonError::from(error)),
        };
        stop.cancel();
        while serving.join_next().await.is_some() {}
        for drive in parts.store.drives() {
            drive.health.hold(None);
        }
        ended
    });
    Ok(Running {
        addresses,
        url,
        ended,
    })
}

/// Scrubs the disks and moves blocks between them. Nothing is written before a master has accepted the disks.
async fn upkeep(
    scrubber: Scrubber,
    orders: Arc<Orders>,
    mut registered: watch::Receiver<Option<Master>>,
) {
    if registered.changed().await.is_err() {
        return std::future::pending().await;
    }
    tokio::join!(scrubber.run(), orders.tend_disks());
}

/// State shared by the daemon's tasks.
struct Parts {
    store: Arc<Store>,
    blocks: Arc<Blocks>,
    registered: watch::Sender<Option<Master>>,
    appender: Arc<Appender>,
    fenced: Arc<Fenced>,
    gate: Arc<Gate>,
    own_identity: SharedIdentity,
    catalog: Arc<Catalog>,
    hotplug: Arc<Hotplug>,
    flights: Flights,
    whereabouts: Arc<masters::Whereabouts>,
    pools: PoolSettings,
}

impl Parts {
    fn new(
        settings: &Settings,
        store: Arc<Store>,
        catalog: Catalog,
        owner: Owner,
        keyring: Keyring,
        gate: Gate,
        seed: u64,
    ) -> Parts {
        let own_identity: SharedIdentity = Arc::new(RwLock::new(Welcome {
            filesystem: owner.map(|(filesystem, _)| filesystem),
            minion: owner.map(|(_, minion)| minion),
            build: build(),
            // Peers learn the socket from the addresses that the master distributes.
            socket: None,
        }));
        let known = Arc::clone(&own_identity);
        let pools = PoolSettings {
            bulk_links: dfs_host::runtime::transfer_width().max(2),
            seed,
            filesystem: Arc::new(move || known.read().filesystem),
            keyring,
            ..PoolSettings::default()
        };
        let fenced = Arc::new(Fenced::default());
        let appender = Arc::new(Appender {
            store: Arc::clone(&store),
            minions: Pool::new(pools.clone()),
            fenced: Arc::clone(&fenced),
        });
        let kib = usize::try_from(settings.flight / 1024).unwrap_or(usize::MAX);
        let flights = Flights::of(kib.clamp(16 << 10, Semaphore::MAX_PERMITS));
        let threads = usize::from(settings.disk_threads);
        let (registered, master) = watch::channel(None);
        Parts {
            blocks: Arc::new(Blocks::new(Links::new(Arc::clone(&appender), master))),
            registered,
            hotplug: Arc::new(Hotplug::new(
                Arc::clone(&store),
                threads,
                settings.reserve,
                seed,
            )),
            store,
            appender,
            fenced,
            gate: Arc::new(gate),
            own_identity,
            catalog: Arc::new(catalog),
            flights,
            whereabouts: Arc::default(),
            pools,
        }
    }

    fn heartbeats(
        &self,
        settings: &Settings,
        bound: &[Address],
        seed: u64,
    ) -> Result<(HeartbeatLoop, Follower), DaemonError> {
        let masters: Result<Vec<Address>, _> = settings.master.iter().map(|m| m.parse()).collect();
        let masters = masters?;
        if masters.is_empty() {
            return Err(DaemonError::Setting("--master names no address".into()));
        }
        let host = settings.host.clone().unwrap_or_else(host_name);
        let (registered, master) = (self.registered.clone(), self.registered.subscribe());
        let period = settings.scrub_period;
        let part = u32::try_from(seed % 1000).expect("below a thousand");
        let follower = Follower {
            catalog: Arc::clone(&self.catalog),
            control: Pool::new(self.pools.clone()),
            store: Arc::clone(&self.store),
            // A random first delay staggers the minions. It also lets one that restarts often
            // verify its standby copy.
            scrub: (period, period / 1000 * part),
            master,
        };
        let addresses = advertised(settings, bound, &masters, &host)?;
        let remembered = masters::load(&self.store, self.own_identity.read().filesystem);
        let heartbeats = HeartbeatLoop {
            masters: Masters::follow(self.pools.clone(), masters, remembered),
            registered,
            control: Pool::new(self.pools.clone()),
            store: Arc::clone(&self.store),
            orders: Arc::new(Orders::new(
                Arc::clone(&self.blocks),
                Arc::clone(&self.appender),
            )),
            fenced: Arc::clone(&self.fenced),
            gate: Arc::clone(&self.gate),
            own_identity: Arc::clone(&self.own_identity),
            introduction: Introduction {
                addresses,
                host,
                rack: settings.rack.clone(),
                accept_new_disks: settings.accept_new_disks
                    || self
                        .store
                        .drives()
                        .iter()
                        .all(|drive| !drive.health.is_marked() && is_accepted(&*drive.disk)),
                build: build(),
            },
            reporter: Reporter::new(self.gate.now()),
            lost: Vec::new(),
            whereabouts: Arc::clone(&self.whereabouts),
            failed: Default::default(),
            started: self.gate.now(),
        };
        Ok((heartbeats, follower))
    }

    fn serve(
        &self,
        listener: Listener,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + Send + 'static {
        let own_identity = Arc::clone(&self.own_identity);
        let identity = Arc::new(move || own_identity.read().clone());
        let service = Service {
            blocks: Arc::clone(&self.blocks),
            store: Arc::clone(&self.store),
            appender: Arc::clone(&self.appender),
            own_identity: Arc::clone(&self.own_identity),
            catalog: Arc::clone(&self.catalog),
            flights: self.flights.clone(),
            hotplug: Arc::clone(&self.hotplug),
            whereabouts: Arc::clone(&self.whereabouts),
            reads: Arc::new(Semaphore::new(0)),
        };
        let gate = Arc::clone(&self.gate);
        let listener = listener.admitting(move |caller, _| gate.admit(caller));
        let (gate, keyring) = (Arc::clone(&self.gate), self.pools.keyring.clone());
        let links = stop.clone();
        let services = Arc::new(move |Accepted { link, caller, .. }| {
            let requests = channel(link).execute(Guarded {
                gate: Arc::clone(&gate),
                keyring: keyring.clone(),
                caller,
                service: service.for_link(&caller).serve(),
            });
            task::spawn(answer(requests, gate.closing(&caller, &links)));
        });
        serve(listener, identity, services, stop)
    }
}

fn build() -> String {
    dfs_host::version::get().to_owned()
}

/// Returns the addresses for peers to dial: `--advertise` if set, otherwise the bound ones. The
/// host name replaces a bound wildcard address.
fn advertised(
    settings: &Settings,
    bound: &[Address],
    masters: &[Address],
    host: &str,
) -> Result<Vec<String>, DaemonError> {
    let mut announced: Vec<String> = bound.iter().map(Address::to_string).collect();
    if !settings.advertise.is_empty() {
        for address in &settings.advertise {
            check_advertise(address, masters)?;
        }
        announced = [&settings.advertise[..], &announced[1..]].concat();
    } else if let Address::Tcp(at) = &bound[0] {
        let everywhere = at
            .strip_prefix("0.0.0.0:")
            .or_else(|| at.strip_prefix("[::]:"));
        if let Some(port) = everywhere {
            announced[0] = format!("{host}:{port}");
        }
    }
    if let Some(why) = is_out_of_reach(&announced[0].parse()?, masters) {
        tracing::warn!("{why}");
    }
    Ok(announced)
}

/// Rejects an advertised address that cannot be dialed. A wildcard address works within one machine,
/// so it is only a warning where all masters are local.
fn check_advertise(address: &str, masters: &[Address]) -> Result<(), DaemonError> {
    let ip = address.parse::<std::net::SocketAddr>().map(|at| at.ip());
    let (wildcard, multicast) = ip.map_or((false, false), |ip| {
        (ip.is_unspecified(), ip.is_multicast())
    });
    let why = format!(
        "other machines cannot dial {address}: set `advertise` to this machine's name or address, \
         with the minion's port"
    );
    if address.ends_with(":0") || multicast || wildcard && !masters.iter().all(Address::is_local) {
        return Err(DaemonError::Setting(why));
    }
    if wildcard {
        tracing::warn!("{why}");
    }
    Ok(())
}

/// Returns a warning if the advertised address is local while a master may be remote.
fn is_out_of_reach(announced: &Address, masters: &[Address]) -> Option<String> {
    let master = masters.iter().find(|master| !master.is_local())?;
    announced.is_local().then(|| {
        format!(
            "other machines cannot reach this minion at {announced}. If the master at {master} \
             or any mount is remote, set `listen` to an address of this machine, or `advertise` \
             to the address that peers should dial"
        )
    })
}

fn socket_path(settings: &Settings, home: Option<&Path>) -> Option<Address> {
    match settings.socket.as_deref() {
        Some("none") => None,
        Some(path) => Some(Address::Unix(path.into())),
        None => Some(Address::Unix(socket_folder(home?).join("socket"))),
    }
}

/// A socket prevents the unmounting of its disk, so a unit's minion puts none on a separate disk.
fn socket_folder(home: &Path) -> PathBuf {
    let device = |path: &Path| path.metadata().ok().map(|known| known.dev());
    let is_separate = device(home) != device(Path::new("/var/lib"));
    let runtime = std::env::var_os("RUNTIME_DIRECTORY").map(PathBuf::from);
    let runtime = runtime.filter(|folder| is_separate && folder.ends_with("dfs-minion"));
    runtime.unwrap_or_else(|| home.to_owned())
}

fn host_name() -> String {
    dfs_host::procfs::host_name().unwrap_or_else(|| "localhost".to_owned())
}

fn read_random(into: &mut [u8]) -> io::Result<()> {
    io::Read::read_exact(&mut std::fs::File::open("/dev/urandom")?, into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_address_with_a_remote_master_causes_a_warning() {
        let of = |text: &str| text.parse::<Address>().expect("an address");
        let warning =
            |announced: &str, master: &str| is_out_of_reach(&of(announced), &[of(master)]);
        for (announced, master) in [
            ("127.0.0.1:7500", "[::1]:7400"),
            ("here:7500", "10.0.0.1:7400"),
            ("10.0.0.2:1", "m:7400"),
            ("memory:minion", "memory:master"),
        ] {
            assert_eq!(warning(announced, master), None, "{announced}");
        }
        let why = warning("127.0.0.1:7500", "m:7400").expect("a warning");
        assert!(why.contains("`advertise`"), "{why}");
    }

    #[test]
    fn an_advertised_address_must_be_dialable() {
        let accepts =
            |at, master: &str| check_advertise(at, &[Address::Tcp(master.into())]).is_ok();
        for at in ["0.0.0.0:7500", "[::]:7500", "here:0", "224.0.0.1:7500"] {
            assert!(!accepts(at, "m:7400"), "{at}");
        }
        assert!(accepts("here:7500", "m:7400"));
        assert!(accepts("0.0.0.0:7500", "localhost:7400"));
    }
}
