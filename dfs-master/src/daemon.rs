//! Starts, serves and stops a master, given its settings, a clock and a shutdown token.
//!
//! Tests use the same code to run any number of masters in one process.

use crate::{
    cluster::{LivenessTimeouts, Standbys},
    config::{Settings, TimeoutOrderError},
    engine::{
        apply::{Damage, Machine, Settings as TableSettings, Storage},
        command::{Act, Outcome},
        ids::Ids,
        leader::Leader,
        proposer::Proposer,
        space::Reserve,
        ticks,
    },
    folder::{self, FolderError},
    lease::{Leases, LogPositions, SessionTable},
    metrics::Metrics,
    raft::{Group, GroupError, Opening},
    repair::OrderQueue,
    service::{AdminService, ControlService, Counted, MasterService},
    standby::Outgoing,
};
use dfs_host::{
    clock::Clock,
    disk::{Disk, RealDisk},
    folder::{FolderError as LockError, FolderLock},
    notify,
};
use dfs_proto::{
    error::FsError,
    id::{FilesystemId, SessionId},
    service::{Admin as _, Control as _, Master as _},
    session::Event,
    wire::{
        Accepted, Address, Identity, ListenError, Listener, ServiceKind, answer, channel, serve,
    },
};
use rand::{TryRng, rngs::SysRng};
use std::{os::unix::fs::MetadataExt, sync::Arc, time::Duration};
use tarpc::server::{Channel, request_hook::RequestHook};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Sessions read per page at startup.
const PAGE: usize = 1024;

/// Why a master could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The data folder is locked by another process, or is unusable.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The data folder is not a valid master folder.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The tables are damaged, or their disk failed.
    #[error("the master's tables: {0}")]
    Tables(#[from] Damage),
    /// The log or its Raft group failed.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The timeout settings contradict each other.
    #[error(transparent)]
    Settings(#[from] TimeoutOrderError),
    /// An address is malformed.
    #[error(transparent)]
    Address(#[from] dfs_proto::wire::NotAnAddress),
    /// A listener could not be bound.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// I/O in the data folder failed.
    #[error("the master's data folder: {0}")]
    Io(#[from] std::io::Error),
    /// The tables belong to another file system, or cannot be read.
    #[error("the master cannot start: {0}")]
    Begin(#[from] FsError),
    /// The log failed, which stops the master.
    #[error(
        "the master stops because its log cannot be written or applied: {0}. Nothing that was \
         acknowledged is lost. Fix the disk and restart the master; if the damage persists, \
         recover it from a standby minion (dfs-master recover)"
    )]
    Stopped(String),
}

impl DaemonError {
    /// Whether the settings caused the error, so that a restart would fail again.
    pub fn is_of_settings(&self) -> bool {
        matches!(self, DaemonError::Settings(_) | DaemonError::Address(_))
    }
}

/// A running master.
#[derive(Debug)]
pub struct Running {
    /// The bound addresses with their actual ports, formatted as `dfs_proto::wire::Address`. They
    /// follow the order of `listen`; the Unix socket comes last.
    pub addresses: Vec<String>,
    /// Its file system.
    pub filesystem: FilesystemId,
    /// Completes when the master has stopped, after cancellation or a failure.
    pub ended: JoinHandle<Result<(), DaemonError>>,
}

/// The persistent storage of a master.
pub struct Stores {
    /// Marker, log and reserve.
    pub disk: Arc<dyn Disk>,
    /// The tables.
    pub tables: Storage,
}

/// Opens the data folder, recovers, and serves. Returns when every listener accepts.
pub async fn start(
    settings: Settings,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<Running, DaemonError> {
    settings.check()?;
    let lock = dfs_host::folder::lock(&settings.data)?;
    let entries = ["log", "tables", "reserve", "replaced", "forgetful"];
    dfs_host::folder::restrict(&settings.data, "dfs-master", &entries);
    let listeners = bind(&settings).await?;
    let disk = RealDisk::open(&settings.data)?;
    let tables = Storage::Folder(settings.data.join("tables"));
    let stores = Stores { disk, tables };
    let leader = lead(&settings, stores, clock, shutdown.clone()).await?;
    let running = serve_all(leader, listeners, Some(lock), shutdown);
    dfs_host::folder::note_addresses(&settings.data, &running.addresses);
    let addresses = running.addresses.join(" ");
    tracing::info!(filesystem = %running.filesystem, addresses, "serving");
    notify::ready();
    Ok(running)
}

/// Like [`start`], but on stores that may be simulated. Also returns the leader, for inspection.
pub async fn start_on(
    settings: Settings,
    stores: Stores,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<(Running, Arc<Leader>), DaemonError> {
    settings.check()?;
    let listeners = bind(&settings).await?;
    let leader = lead(&settings, stores, clock, shutdown.clone()).await?;
    let running = serve_all(Arc::clone(&leader), listeners, None, shutdown);
    Ok((running, leader))
}

fn serve_all(
    leader: Arc<Leader>,
    listeners: Vec<Listener>,
    lock: Option<FolderLock>,
    shutdown: CancellationToken,
) -> Running {
    let addresses = listeners.iter().map(|l| l.address().to_string()).collect();
    let filesystem = leader.filesystem;
    tokio::spawn(ticks::run(Arc::clone(&leader), shutdown.clone()));
    listen(&leader, listeners, &shutdown);
    let ended = tokio::spawn(async move {
        let ended = wait_and_stop(&leader, &shutdown).await;
        drop(lock);
        ended
    });
    Running {
        addresses,
        filesystem,
        ended,
    }
}

/// Starts a master and waits until it has stopped.
pub async fn run(
    settings: Settings,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<(), DaemonError> {
    let running = start(settings, clock, shutdown).await?;
    running
        .ended
        .await
        .unwrap_or_else(|panic| Err(DaemonError::Stopped(panic.to_string())))
}

fn patience(settings: &Settings) -> LivenessTimeouts {
    LivenessTimeouts {
        heartbeat: settings.beat_every,
        suspect: settings.suspect_after,
        dead: settings.dead_after,
        repair: settings.repair_after,
    }
}

async fn bind(settings: &Settings) -> Result<Vec<Listener>, DaemonError> {
    let mut addresses = Vec::new();
    for at in &settings.listen {
        addresses.push(at.parse::<Address>()?);
    }
    match settings.socket.as_deref() {
        Some("none") => {}
        Some(path) => addresses.push(Address::Unix(path.into())),
        None => addresses.push(Address::Unix(settings.data.join("socket"))),
    }
    let offered = [
        ServiceKind::Master,
        ServiceKind::Control,
        ServiceKind::Admin,
    ];
    let mut listeners = Vec::with_capacity(addresses.len());
    for address in addresses {
        listeners.push(Listener::bind(&address).await?.offering(&offered));
    }
    Ok(listeners)
}

fn random_filesystem_id() -> std::io::Result<FilesystemId> {
    let half = || SysRng.try_next_u64().map_err(std::io::Error::other);
    Ok(FilesystemId(
        u128::from(half()?) << 64 | u128::from(half()?),
    ))
}

/// Recovers the stores and returns the leader. Starts neither listeners nor ticks.
pub async fn lead(
    settings: &Settings,
    stores: Stores,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<Arc<Leader>, DaemonError> {
    // Any earlier leader of this folder has stopped, and renews no lease after this point.
    let since = clock.monotonic();
    let Stores { disk, tables } = stores;
    let drawn = random_filesystem_id()?;
    let home = folder::open(&*disk, || drawn)?;
    prepare(&tables, home.made)?;
    let metrics = Arc::new(Metrics::default());
    let machine = Machine::open(&tables, TableSettings::default())?;
    let opening = Opening {
        disk: Arc::clone(&disk),
        machine,
        filesystem: home.filesystem,
        fresh: !home.made,
        sync: settings.sync,
        segment_bytes: settings.log_segment,
        metrics: Arc::clone(&metrics),
    };
    let group = Arc::new(Group::open(opening).await?);
    let proposer = Proposer::start(
        Arc::clone(&group),
        Arc::clone(&clock),
        Arc::clone(&metrics),
        shutdown.clone(),
    );
    let epoch = begin(&group, &proposer, home.filesystem, home.made).await?;
    if !home.made {
        folder::made(&*disk, home)?;
    }
    let begun = (home.filesystem, epoch, since);
    let leader = assemble(settings, group, proposer, disk, clock, begun, metrics)?;
    leader.reserve_inodes().await?;
    Ok(leader)
}

/// Creates the tables' folder, and removes the leftovers of an interrupted first start.
fn prepare(tables: &Storage, made: bool) -> std::io::Result<()> {
    let Storage::Folder(path) = tables else {
        return Ok(());
    };
    if !made && path.exists() {
        std::fs::remove_dir_all(path)?;
    }
    dfs_host::folder::create(path)
}

/// Formats a new file system or verifies an existing one, and logs a new epoch.
async fn begin(
    group: &Group,
    proposer: &Proposer,
    filesystem: FilesystemId,
    made: bool,
) -> Result<u64, DaemonError> {
    if !made {
        let (uid, gid) = owner();
        let format = Act::Format {
            filesystem,
            uid,
            gid,
            mode: 0o755,
        };
        let formatted = proposer.submit(format).await?.outcome();
        if let (_, Outcome::Refused(error)) = formatted.await? {
            return Err(error.into());
        }
    }
    let log_end = group.recovered();
    // There is no deadline, because the log replay comes first and may be long.
    let epoch_begun = proposer
        .submit(Act::BeginEpoch { log_end })
        .await?
        .outcome();
    let epoch_begun = epoch_begun.await?;
    let (_, Outcome::EpochBegun(epoch)) = epoch_begun else {
        return Err(FsError::Damaged(format!(
            "unexpected outcome of a new epoch: {:?}",
            epoch_begun.1
        ))
        .into());
    };
    match group.reader().filesystem()? {
        Some(theirs) if theirs == filesystem => Ok(epoch),
        Some(theirs) => Err(FsError::WrongFilesystem {
            ours: filesystem,
            theirs,
        }
        .into()),
        None => Err(FsError::Damaged("log and tables name no file system".to_owned()).into()),
    }
}

/// Returns the owner of a new root directory: the user running the master. A system user maps to
/// root, because its uid may belong to a different user on other hosts.
fn owner() -> (u32, u32) {
    const FIRST_REGULAR_UID: u32 = 1000;
    let us = std::fs::metadata("/proc/self").map(|us| (us.uid(), us.gid()));
    us.ok()
        .filter(|us| us.0 >= FIRST_REGULAR_UID)
        .unwrap_or((0, 0))
}

fn assemble(
    settings: &Settings,
    group: Arc<Group>,
    proposer: Proposer,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    (filesystem, epoch, since): (FilesystemId, u64, Duration),
    metrics: Arc<Metrics>,
) -> Result<Arc<Leader>, DaemonError> {
    let reader = group.reader();
    let moments = LogPositions::of(reader.epochs()?);
    let spared_for = settings.spare_unknown_for;
    let recovered = reader.recovered()?.map(|recovered| (recovered, spared_for));
    let now = clock.monotonic();
    let mut reserve = Reserve::open(&*disk, settings.reserve)?;
    // Each tick retries this.
    if let Err(error) = reserve.watch(&*disk) {
        tracing::error!("cannot reserve space for deletes on a full disk: {error}");
    }
    let leader = Leader {
        filesystem,
        build: format!("dfs {}", dfs_host::version::get()),
        clock,
        group,
        proposer,
        ids: Ids::of(epoch, reader.reserved_inodes()?),
        reader,
        moments,
        copies: (settings.copies, settings.copies_min),
        patience: patience(settings),
        disk,
        metrics,
        since,
        roster: Default::default(),
        session_table: parking_lot::Mutex::new(SessionTable::of(epoch)),
        leases: parking_lot::Mutex::new(Leases::of(epoch)),
        eased: Default::default(),
        claim_queues: Default::default(),
        wait_queues: Default::default(),
        order_queue: parking_lot::Mutex::new(OrderQueue::of(epoch)),
        measures: Default::default(),
        replications: Default::default(),
        grants: Default::default(),
        checks: Default::default(),
        survey: Default::default(),
        reserve: parking_lot::Mutex::new(reserve),
        damaged: Default::default(),
        punches: Default::default(),
        compactions: Default::default(),
        ending: parking_lot::Mutex::default(),
        standbys: parking_lot::Mutex::new(Standbys::of(now)),
        outgoing: Outgoing::of(epoch),
        standby_progress: Default::default(),
        outdated: tokio::sync::watch::Sender::new(None),
        recovered,
        spared: Default::default(),
        unsettled: Default::default(),
    };
    for (minion, row) in leader.reader.minions()? {
        leader
            .roster
            .lock()
            .register(minion, row.registration, row.incarnation, now);
        leader.roster.lock().drain(minion, row.drains);
    }
    // A new session gets the roster in its grant. An existing one gets it as its first event.
    let roster = Event::Roster(leader.roster.lock().entries());
    let mut after = SessionId(0);
    loop {
        let page = leader.reader.sessions(after, PAGE)?;
        let Some((last, _)) = page.last() else { break };
        after = *last;
        for (session, _) in page.iter().filter(|(_, row)| !row.ended) {
            let mut session_table = leader.session_table.lock();
            session_table.keep(*session, now);
            session_table.send_event(*session, roster.clone());
        }
    }
    Ok(Arc::new(leader))
}

/// Serves the three services on these listeners until `shutdown`.
pub fn listen(leader: &Arc<Leader>, listeners: Vec<Listener>, shutdown: &CancellationToken) {
    let (filesystem, build) = (Some(leader.filesystem), leader.build.clone());
    let socket = listeners.iter().find_map(|one| match one.address() {
        Address::Unix(path) => path.to_str().map(str::to_owned),
        Address::Tcp(_) | Address::Memory(_) => None,
    });
    let identity = move || Identity {
        filesystem,
        minion: None,
        build: build.clone(),
        socket: socket.clone(),
    };
    let identity: Arc<dyn Fn() -> Identity + Send + Sync> = Arc::new(identity);
    let master = MasterService {
        leader: Arc::clone(leader),
    };
    let counted = Counted {
        metrics: Arc::clone(&leader.metrics),
    };
    let control = ControlService::of(Arc::clone(leader));
    let admin = AdminService {
        leader: Arc::clone(leader),
    };
    let ending = shutdown.clone();
    let services = move |accepted: Accepted| {
        let (link, ending) = (accepted.link, ending.clone());
        match accepted.service {
            ServiceKind::Master => tokio::spawn(answer(
                channel(link).execute(master.clone().serve().before(counted.clone())),
                ending,
            )),
            ServiceKind::Control => tokio::spawn(answer(
                channel(link).execute(control.for_link().serve()),
                ending,
            )),
            ServiceKind::Admin => {
                tokio::spawn(answer(channel(link).execute(admin.clone().serve()), ending))
            }
            // The handshake has already rejected this service.
            ServiceKind::Minion => return,
        };
    };
    let services: Arc<dyn Fn(Accepted) + Send + Sync> = Arc::new(services);
    for listener in listeners {
        let (identity, services) = (Arc::clone(&identity), Arc::clone(&services));
        tokio::spawn(serve(listener, identity, services, shutdown.clone()));
    }
}

/// Stops the master on shutdown, on a log failure, or when its data folder proves outdated.
async fn wait_and_stop(leader: &Leader, shutdown: &CancellationToken) -> Result<(), DaemonError> {
    let mut failure = leader.group.failure();
    let failed = failure.wait_for(Option::is_some);
    let mut outdated = leader.outdated.subscribe();
    let outdated = outdated.wait_for(Option::is_some);
    let mut ends = None;
    let why = tokio::select! {
        () = shutdown.cancelled() => None,
        failed = failed => failed.ok().and_then(|why| why.clone()),
        outdated = outdated => {
            ends = outdated.ok().and_then(|how| *how);
            None
        }
    };
    notify::stopping();
    shutdown.cancel();
    leader.checks.stop();
    if let Some(how) = ends {
        folder::end(&*leader.disk, how)?;
        leader.group.stop().await?;
        return Err(FolderError::from(how).into());
    }
    if let Some(why) = why {
        return Err(DaemonError::Stopped(why));
    }
    tracing::info!("stopping");
    leader.group.stop().await?;
    Ok(())
}
