//! Starts, serves and stops a master, given its settings, a clock and a shutdown token.
//!
//! Tests use the same code to run any number of masters in one process.

mod error;
#[cfg(test)]
mod group_tests;
mod lead;
mod listen;
mod measure;
mod open;
mod watch;

pub use error::DaemonError;
pub use listen::Services;
pub use open::Stores;

use crate::{
    config::Settings,
    folder::{self, FOUNDER, FolderError, Home, MemberMark, Outdated},
    leader::Leader,
    leader_base::Host,
    members::{Fate, Member},
    space::Reserve,
    standby::inquire_at_start,
};
use dfs_host::{clock::Clock, disk::RealDisk, folder::FolderLock, notify, task};
use dfs_meta::{
    apply::Storage,
    tables::{rows::SecurityRow, txn::Rows},
};
use dfs_proto::{
    id::FilesystemId,
    wire::{Address, Listener, Remembered},
};
use measure::Http;
use std::{io::ErrorKind, path::Path, sync::Arc};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The port of a secured member whose settings name none, with and without IPv6.
const DEFAULT_PORTS: [&str; 2] = ["[::]:7400", "0.0.0.0:7400"];

/// The reason why a full member rejoins.
const NO_ROOM: &str = "its disk has no room for an image beside its outdated tables";

/// A running master.
#[derive(Debug)]
pub struct Running {
    /// The bound addresses with their actual ports, formatted as `dfs_proto::wire::Address`. They
    /// follow the order of `listen`; the Unix socket comes last.
    pub addresses: Vec<String>,
    /// The URL of the page, if HTTP is served from the start.
    pub page: Option<String>,
    /// Its file system.
    pub filesystem: FilesystemId,
    /// Completes when the master has stopped, after cancellation or a failure.
    pub ended: JoinHandle<Result<(), DaemonError>>,
}

/// Opens the data folder, recovers, and serves. Returns when every listener accepts.
pub async fn start(
    settings: Settings,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<Running, DaemonError> {
    settings.check()?;
    let lock = dfs_host::folder::lock(&settings.data)?;
    let entries = [
        "log",
        "tables",
        "reserve",
        "replaced",
        "forgetful",
        "discarded",
        "removed",
        Remembered::FILE,
    ];
    dfs_host::folder::restrict(&settings.data, "dfs-master", &entries);
    let disk = RealDisk::open(&settings.data)?;
    if let Ok(Some(_)) = folder::find(&*disk) {
        // The start may also succeed without this space.
        let _ = Reserve::release_for_start(&*disk, settings.reserve);
    }
    let tables = Storage::Folder(settings.data.join("tables"));
    let (running, _) = serve(
        &settings,
        Stores { disk, tables },
        clock,
        Some(lock),
        shutdown,
    )
    .await?;
    dfs_host::folder::note_addresses(&settings.data, &running.addresses);
    let addresses = running.addresses.join(" ");
    tracing::info!(filesystem = %running.filesystem, addresses, "serving");
    notify::ready();
    Ok(running)
}

/// Like [`start`], but on stores that may be simulated. Also returns the state, for inspection.
pub async fn start_on(
    settings: Settings,
    stores: Stores,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<(Running, Arc<Services>), DaemonError> {
    settings.check()?;
    serve(&settings, stores, clock, None, shutdown).await
}

/// Starts a master and waits until it has stopped.
pub async fn run(
    settings: Settings,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<(), DaemonError> {
    let starting = std::pin::pin!(start(settings, clock, shutdown.clone()));
    // A new member may wait for its leader without end.
    let Some(running) = shutdown.run_until_cancelled(starting).await else {
        return Ok(());
    };
    let ended = running?.ended.await;
    ended.unwrap_or_else(|panic| Err(DaemonError::Stopped(panic.to_string())))
}

/// Recovers the stores of a lone master and returns the leader. Starts neither listeners nor ticks.
pub async fn lead(
    settings: &Settings,
    stores: Stores,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<Arc<Leader>, DaemonError> {
    let (member, founded) = open::member(settings, stores, clock, String::new()).await?;
    let term = member.host.group.elected(shutdown).await?;
    lead::begin(&member, Arc::new(term), founded).await
}

/// The only voter leads before it accepts links. Other masters need the links for an election.
async fn serve(
    settings: &Settings,
    stores: Stores,
    clock: Arc<dyn Clock>,
    lock: Option<FolderLock>,
    shutdown: CancellationToken,
) -> Result<(Running, Arc<Services>), DaemonError> {
    let (listeners, postponed) = bind(settings).await?;
    let local_address = listeners.first().map(|one| one.address().to_string());
    let (member, founded) =
        open::member(settings, stores, clock, local_address.unwrap_or_default()).await?;
    let (group, mut first) = (&member.host.group, None);
    if !group.is_shared() || group.latest_membership().voters.iter().eq([&member.id()]) {
        let term = group.elected(shutdown.child_token()).await?;
        let leader = first.insert(lead::begin(&member, Arc::new(term), founded).await?);
        if lock.is_some()
            && let Some(how) = inquire_at_start(&leader.standby).await
        {
            leader.term.ended.cancel();
            return retire(&member.host, how).await;
        }
    }
    let listeners = with_chosen_ports(&member, listeners).await?;
    let addresses = listeners
        .iter()
        .map(|one| one.address().to_string())
        .collect();
    let folder = lock.as_ref().map(|_| settings.data.clone());
    let http = Http::open(&member.host, &listeners, folder.clone()).await?;
    // The links to other masters outlast `shutdown`, for a handover.
    let closing = CancellationToken::new();
    let services = Services::new(&member, &listeners, lock.is_some(), closing.clone());
    if let Some(leader) = &first {
        services.publish(leader);
        if let Some(notice) = leader.trust.security().notice() {
            tracing::info!("{notice}");
        }
    }
    let accepting = services.listen(listeners, postponed);
    lock.iter().for_each(FolderLock::hold_space);
    if lock.is_some() {
        let sampler = measure::sample(Arc::clone(&services));
        accepting.spawn(shutdown.clone().run_until_cancelled_owned(sampler));
    }
    if let Some(http) = http {
        accepting.spawn(
            shutdown
                .clone()
                .run_until_cancelled_owned(http.serve(Arc::clone(&services))),
        );
    }
    accepting.spawn(
        shutdown
            .clone()
            .run_until_cancelled_owned(Arc::clone(&member).run()),
    );
    accepting.spawn(
        shutdown
            .clone()
            .run_until_cancelled_owned(watch::for_leader(Arc::clone(&member))),
    );
    let leading = task::spawn(lead::run(Arc::clone(&services), first, shutdown.clone()));
    let running = Running {
        addresses,
        page: member.host.metrics.page.get().cloned(),
        filesystem: member.host.filesystem,
        ended: task::spawn(async move {
            let ended =
                wait_and_stop(&member, leading, &shutdown, &closing, folder.as_deref()).await;
            accepting.wait().await;
            drop((member, lock));
            ended
        }),
    };
    Ok((running, services))
}

/// Also returns the sockets for which the disk has no space.
async fn bind(settings: &Settings) -> Result<(Vec<Listener>, Vec<Address>), DaemonError> {
    let mut addresses = Vec::new();
    for at in &settings.listen {
        addresses.push(at.parse::<Address>()?);
    }
    match settings.socket.as_deref() {
        Some("none") => {}
        Some(path) => addresses.push(Address::Unix(path.into())),
        None => addresses.push(Address::Unix(settings.data.join("socket"))),
    }
    let (mut listeners, mut postponed) = (Vec::new(), Vec::new());
    for address in addresses {
        match Listener::bind(&address).await {
            Err(error)
                if matches!(
                    error.why.kind(),
                    ErrorKind::StorageFull | ErrorKind::QuotaExceeded
                ) =>
            {
                tracing::warn!("the disk of the master is full; {address} opens once it has space");
                postponed.push(address);
            }
            bound => listeners.push(bound?),
        }
    }
    Ok((listeners, postponed))
}

/// Adds the TCP ports that `dfs init` chose, unless the settings name one.
async fn with_chosen_ports(
    member: &Member,
    configured: Vec<Listener>,
) -> Result<Vec<Listener>, DaemonError> {
    let mut listeners = Vec::new();
    let has_port = configured
        .iter()
        .any(|one| matches!(one.address(), Address::Tcp(_)));
    if !has_port && member.id() == FOUNDER {
        let security = member
            .host
            .group
            .reader()
            .view_tables()
            .row::<SecurityRow>(())?;
        for port in security.map(|row| row.listen).unwrap_or_default() {
            listeners.push(Listener::bind(&port.parse()?).await?);
        }
    } else if !has_port && member.secrets.keyring.principal().is_some() {
        // The first machine's master has returned as a new member.
        listeners.push(match Listener::bind(&DEFAULT_PORTS[0].parse()?).await {
            Ok(listener) => listener,
            Err(_) => Listener::bind(&DEFAULT_PORTS[1].parse()?).await?,
        });
    }
    listeners.extend(configured);
    Ok(listeners)
}

/// Marks the data folder as outdated, stops the log, and returns the reason as an error.
async fn retire<T>(host: &Host, how: Outdated) -> Result<T, DaemonError> {
    folder::end(&*host.disk, how)?;
    host.group.stop().await?;
    Err(FolderError::from(how).into())
}

/// Marks the stores as void, so that the next start joins the masters at `addresses` anew.
/// With `aside`, their data folder, it retains them.
async fn rejoin(
    host: &Host,
    why: &'static str,
    addresses: &[String],
    aside: Option<&Path>,
) -> Result<(), DaemonError> {
    let (filesystem, peers) = (host.filesystem, &host.group.peers);
    let (id, lineage) = (peers.member, peers.lineage());
    let mut masters: Vec<Address> = addresses.iter().flat_map(|at| at.parse()).collect();
    masters.extend(
        folder::group(&*host.disk)
            .into_iter()
            .flat_map(|saved| saved.masters),
    );
    let group = Remembered {
        filesystem,
        lineage,
        index: 0,
        masters,
        origins: Vec::new(),
        mark: None,
    };
    let stopped = host.group.stop().await;
    aside.map_or(Ok(()), folder::set_aside)?;
    let home = Home {
        filesystem,
        made: false,
        member: Some(MemberMark { id, lineage }),
    };
    let saved = folder::save_group(&*host.disk, &group).map_err(FolderError::from);
    let marked = saved.and_then(|()| folder::write(&*host.disk, home));
    if why != NO_ROOM {
        marked?;
        stopped?;
    } else {
        // Even the marker may not fit. A majority has just served without this member, and a lost log makes it rejoin too.
        folder::clear_log(&*host.disk)?;
        for name in host.disk.list("tables")? {
            host.disk.remove(&format!("tables/{name}"))?;
        }
    }
    Err(DaemonError::Rejoin(why))
}

/// Stops the master on shutdown, on a log failure, or when its data folder proves outdated.
async fn wait_and_stop(
    member: &Member,
    mut leading: JoinHandle<Result<Option<Outdated>, DaemonError>>,
    shutdown: &CancellationToken,
    closing: &CancellationToken,
    data: Option<&Path>,
) -> Result<(), DaemonError> {
    let host = &member.host;
    let (mut failure, mut fates, mut led) = (host.group.failure(), member.fate.subscribe(), None);
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = host.group.set_back.cancelled() => {}
        () = host.group.lacks_room.cancelled() => {}
        _ = failure.wait_for(Option::is_some) => {}
        _ = fates.wait_for(Option::is_some) => {}
        ended = &mut leading => led = Some(ended),
    }
    let mut fate = fates.borrow().clone();
    if host.group.set_back.is_cancelled() {
        let addresses = host.group.latest_membership().addresses();
        fate = Some(Fate::Rejoin(
            "its log lacks entries that it has acknowledged",
            addresses,
        ));
    }
    if fate.is_none() && host.group.lacks_room.is_cancelled() {
        let addresses = host.group.latest_membership().addresses();
        fate = Some(Fate::Rejoin(NO_ROOM, addresses));
    }
    if !matches!(fate, Some(Fate::Rejoin(..) | Fate::Yield(..))) {
        notify::stopping();
    }
    shutdown.cancel();
    let led = match led {
        Some(led) => led,
        None => leading.await,
    };
    closing.cancel();
    // After a failure, the next start has an earlier mark.
    let _ = member.save(true).await;
    let failed = failure.borrow().clone();
    match (
        fate,
        failed,
        led.map_err(|panic| DaemonError::Stopped(panic.to_string()))?,
    ) {
        (Some(Fate::Rejoin(why, addresses)), ..) => rejoin(host, why, &addresses, None).await,
        (Some(Fate::Yield(why, addresses)), ..) => rejoin(host, why, &addresses, data).await,
        (Some(Fate::Removed), ..) => retire(host, Outdated::Removed).await,
        (Some(Fate::Replaced(by)), ..) => retire(host, Outdated::Replaced(by)).await,
        (None, _, Ok(Some(how))) => retire(host, how).await,
        (None, Some(why), _) => Err(DaemonError::Stopped(why)),
        (None, None, led) => {
            tracing::info!("stopping");
            host.group.stop().await?;
            led.map(drop)
        }
    }
}
