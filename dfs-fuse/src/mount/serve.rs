//! Runs a mount: connects to the master, mounts, serves, then flushes and detaches.
//!
//! The mount point is detached exactly once: on shutdown, and only if this mount is still on top.
//! After an external unmount the daemon detaches nothing.

use super::{
    activity,
    connection::{Connection, warn_of_request_timeouts},
    device::{self, AttachError},
    guard::Guard,
    monitor,
    options::{self, MountOptions, UnknownOption},
    point::{self, PointError},
    relay, report,
};
use crate::{
    accesses::Counted,
    adapter::{Adapter, HeldFile},
    answer::Answers,
    forget::Invalidator,
    handles::Handles,
    handoff::Handoff,
    root::Root,
    settings::Settings,
};
use dfs_client::{Dfs, Error};
use dfs_host::{
    board::Board,
    clock::Clock,
    identity,
    monitor::EndpointError,
    notify,
    procfs::{self, mounts},
    settings::paths,
};
use dfs_proto::error::FsError;
use dfs_proto::wire::{Greeting, Keyring, ServiceKind, dial_as};
use dfs_trust::Role;
use fuser::{Config, Session, SessionACL};
use std::{
    fs, io,
    os::linux::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};
use tokio::{
    net::UnixListener,
    runtime::Handle,
    sync::oneshot,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// The client times out this much before the request deadline, because its error names the cause.
const CLIENT_TIMEOUT_MARGIN: Duration = Duration::from_millis(500);

/// Maximum wait for writeback of mmap pages. Unrelated pending requests must not prolong it.
const WRITE_BACK: Duration = Duration::from_secs(1);

/// How long the kernel may take to end the session once the mount is detached and idle.
const SESSION_END: Duration = Duration::from_secs(1);

/// Minimum time allowed for closing the session, however long the flush took.
const GOODBYE: Duration = Duration::from_secs(3);

/// Deadline of the connection attempt that explains a failed start.
const DIAGNOSIS: Duration = Duration::from_secs(1);

/// Interval between checks for an unmount while the master is late. No request announces one.
const COVER_POLL: Duration = Duration::from_millis(200);

/// Why a mount failed to start or ended with an error.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// A mount option is unknown.
    #[error(transparent)]
    Option(#[from] UnknownOption),
    /// The directory cannot be used.
    #[error(transparent)]
    Point(#[from] PointError),
    /// The kernel did not mount.
    #[error(transparent)]
    Attach(#[from] AttachError),
    /// The address for metrics cannot be bound.
    #[error(transparent)]
    Metrics(#[from] EndpointError),
    /// No master answered.
    #[error(
        "no master answered at {master} within {waited:?}: {why} (is it running? --retry waits for it)"
    )]
    NoMaster {
        /// The addresses tried.
        master: String,
        /// The time waited.
        waited: Duration,
        /// The last error.
        why: String,
    },
    /// The files of the identity are unusable.
    #[error("{0}")]
    Identity(String),
    /// The mount and the master do not trust each other.
    #[error("{0}")]
    Refused(String),
    /// The file system failed.
    #[error(transparent)]
    Filesystem(#[from] Error),
    /// The kernel's session ended with an error.
    #[error("the kernel's session failed: {0}")]
    Session(#[from] io::Error),
    /// Dirty data could not be flushed before the mount ended.
    #[error("the mount ended before all writes were flushed: {0}")]
    Unsent(Error),
}

impl MountError {
    /// Whether the settings cause the error, so that a restart would fail too.
    pub fn is_of_settings(&self) -> bool {
        matches!(
            self,
            MountError::Option(_)
                | MountError::Identity(_)
                | MountError::Filesystem(Error::NotAnAddress(_))
        )
    }
}

/// Mounts and serves until `shutdown` or an external unmount.
pub async fn run(
    settings: Settings,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<(), MountError> {
    let options = options::read(&settings.options)?;
    let dir = prepare(&settings, options.nonempty).await?;
    let folder = options::identity(&settings.options).or(settings.identity.as_deref());
    let keyring = identity::keyring(folder, Role::Client).map_err(MountError::Identity)?;
    let endpoint = monitor::open(&settings, &keyring).await?;
    warn_of_request_timeouts();
    let invalidator = Invalidator::default();
    let connecting = connect(&settings, &dir, keyring, &clock, &invalidator, &shutdown);
    let Some(dfs) = await_master(&settings, &dir, connecting).await? else {
        return Ok(());
    };
    configure(&dfs, &settings, &options, &dir).await;
    let root = Root::learn(&dfs).await?;
    let board = Board::new(clock.clone());
    let handoff = Handoff::new(settings.threads, clock.clone(), board.clone());
    let answers = Answers::new(Handle::current(), settings.op_timeout, board);
    let _monitor = endpoint.map(|endpoint| monitor::serve(endpoint, &dfs, &answers));
    let _activity = activity::start(&dfs, &answers, clock.clone());
    let counted = Counted::of(options.flags);
    let shared = invalidator.clone();
    let adapter = Adapter::new(
        dfs.clone(),
        answers.clone(),
        handoff.clone(),
        root,
        clock,
        shared,
        counted,
    );
    let files = adapter.files();

    let session = attach(&settings, dir.clone(), options, adapter).await?;
    invalidator.start(session.notifier(), handoff.clone())?;
    handoff.start(&session)?;
    let mut ended = serve(session)?;
    let device = announce(&settings, &dir).await;
    let waiting = device.as_deref().and_then(report::listen_for_outcome);
    let connection = device.as_deref().and_then(Connection::open);
    let guard = connection.as_ref().map(Guard::start).transpose();
    let guard = guard.inspect_err(|error| tracing::info!("cannot start the mount guard: {error}"));
    let reports = device.clone().map(|device| {
        let relay = relay::serve(device.clone(), dir.clone(), dfs.clone());
        let reports = report::serve(device, dfs.clone(), answers);
        AbortOnDropHandle::new(tokio::spawn(futures::future::join(relay, reports)))
    });
    notify::ready();

    let mut left = settings.stop_timeout;
    let outcome = tokio::select! {
        result = &mut ended => {
            tracing::info!("{} was unmounted", dir.display());
            let panicked = |_| Err(io::Error::other("the session thread panicked"));
            result.unwrap_or_else(panicked).map_err(MountError::Session)
        }
        () = shutdown.cancelled() => {
            notify::stopping();
            let since = Instant::now();
            write_back(&dir, connection.as_ref()).await;
            flush_all(&files, left.saturating_sub(since.elapsed())).await;
            leave(&dir, device.as_deref()).await;
            end_session(&mut ended, connection.as_ref()).await;
            left = left.saturating_sub(since.elapsed()).max(GOODBYE);
            Ok(())
        }
    };
    invalidator.stop();
    handoff.stop();
    // The mount is gone, and its device number may soon be reused.
    drop((reports, guard));
    finish(&dfs, left, waiting).await.and(outcome)
}

/// Turns write-behind on, and loads the changes that an earlier mount has saved.
async fn configure(dfs: &Dfs, settings: &Settings, options: &MountOptions, dir: &Path) {
    if options.write_behind() {
        dfs.enable_write_behind();
    }
    let folder = settings.unsent.clone().or_else(paths::unsent);
    match folder.filter(|folder| !folder.starts_with(dir)) {
        Some(folder) => dfs.save_unsent_in(folder).await,
        None => tracing::warn!(
            "unsent changes cannot be saved: set `unsent` to a folder outside the mount point"
        ),
    }
}

/// Flushes and ends the session. The callers that are `waiting` learn of a failure.
async fn finish(
    dfs: &Dfs,
    within: Duration,
    waiting: Option<UnixListener>,
) -> Result<(), MountError> {
    let Err(error) = dfs.shutdown(within).await.map_err(MountError::Unsent) else {
        return Ok(());
    };
    if let Some(waiting) = waiting
        && let Err(failed) = report::send_outcome(waiting, &error.to_string()).await
    {
        tracing::debug!("cannot send the outcome to `dfs umount`: {failed}");
    }
    Err(error)
}

/// Mounts on `to` and completes the kernel's handshake.
async fn attach(
    settings: &Settings,
    to: PathBuf,
    options: MountOptions,
    mut adapter: Adapter,
) -> Result<Session<Adapter>, MountError> {
    let (master, config) = (settings.master.join(","), config(settings));
    let may_be_covered = settings.retry;
    blocking(move || {
        if may_be_covered {
            // The cover goes last, so that the directory is bare for only a moment.
            point::prepare(&to, true)?;
        }
        let device = device::attach(&to, &master, &options)?;
        let shared = device.try_clone().ok().filter(|_| !config.clone_fd);
        adapter.device = shared.map(|shared| Arc::new(shared.into()));
        let session = Session::from_fd(adapter, device, SessionACL::All, config);
        session.map_err(|error| {
            let _ = device::detach(&to);
            MountError::Session(error)
        })
    })
    .await
}

async fn prepare(settings: &Settings, nonempty: bool) -> Result<PathBuf, MountError> {
    let dir = settings.dir.clone();
    blocking(move || point::prepare(&dir, nonempty).map_err(MountError::from)).await
}

/// Runs `work` on the blocking pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, MountError> + Send + 'static,
) -> Result<T, MountError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => Err(MountError::Session(io::Error::other(error))),
    }
}

/// Awaits `connecting`. If the master is late, covers the mount point and lets the boot continue.
/// Returns `None` after an unmount or a shutdown.
async fn await_master(
    settings: &Settings,
    dir: &Path,
    connecting: impl Future<Output = Result<Option<Dfs>, MountError>>,
) -> Result<Option<Dfs>, MountError> {
    let mut connecting = std::pin::pin!(connecting);
    if !settings.retry {
        return connecting.await;
    }
    if let Ok(connected) = timeout(settings.boot_wait, &mut connecting).await {
        return connected;
    }
    let (on, master) = (dir.to_owned(), settings.master.join(","));
    let options = options::read(&settings.options)?;
    blocking(move || Ok(point::cover(&on, &master, &options)?)).await?;
    tracing::info!("{} is inaccessible until a master answers", dir.display());
    notify::ready();
    notify::status("waiting for the master");
    let connected = tokio::select! {
        connected = connecting => connected,
        () = uncovered(dir) => return Ok(None),
    };
    if !matches!(connected, Ok(Some(_))) {
        prepare(settings, true).await?;
    }
    notify::status("");
    connected
}

/// Returns when another process has unmounted the cover of `dir`.
async fn uncovered(dir: &Path) {
    let cover = mounts::at(dir).ok().flatten();
    while !mounts::at(dir).is_ok_and(|on_top| on_top.is_none() || on_top != cover) {
        sleep(COVER_POLL).await;
    }
    tracing::info!("{} was unmounted", dir.display());
}

/// Opens a session with the master. Returns `None` if shutdown comes first.
async fn connect(
    settings: &Settings,
    dir: &Path,
    keyring: Keyring,
    clock: &Arc<dyn Clock>,
    invalidator: &Invalidator,
    shutdown: &CancellationToken,
) -> Result<Option<Dfs>, MountError> {
    let client = dfs_client::Settings {
        master: settings.master.clone(),
        host: (settings.host.clone().or_else(procfs::host_name)).unwrap_or_default(),
        purpose: format!("mount of {}", dir.display()),
        operation_timeout: settings.op_timeout.saturating_sub(CLIENT_TIMEOUT_MARGIN),
        cache_bytes: settings.cache_bytes,
        dirty_bytes: settings.dirty_bytes,
        ..dfs_client::Settings::default()
    };
    let until = Instant::now() + settings.wait;
    let mut last_error = None;
    loop {
        let left = match settings.retry {
            true => settings.wait,
            false => until.saturating_duration_since(Instant::now()),
        };
        let cache_holder = Arc::new(invalidator.clone());
        let connecting =
            Dfs::connect_for_as(client.clone(), clock.clone(), cache_holder, keyring.clone());
        let connected = tokio::select! {
            connected = timeout(left, connecting) => connected,
            () = shutdown.cancelled() => return Ok(None),
        };
        match connected {
            Ok(Ok(dfs)) => return Ok(Some(dfs)),
            Ok(Err(error @ Error::NotAnAddress(_))) => return Err(error.into()),
            Ok(Err(Error::Refused(FsError::Denied(why)))) if !settings.retry => {
                return Err(MountError::Refused(why));
            }
            Ok(Err(error)) => last_error = Some(error.to_string()),
            Err(_) => last_error = diagnose(&settings.master, &keyring).await.or(last_error),
        }
        let (master, waited) = (settings.master.join(", "), settings.wait);
        let why = last_error.clone().unwrap_or_else(|| "no answer".to_owned());
        if !settings.retry && Instant::now() >= until {
            return Err(MountError::NoMaster {
                master,
                waited,
                why,
            });
        }
        tracing::warn!("no master answered at {master} within {waited:?}: {why}; still trying");
        notify::status("waiting for the master");
        tokio::select! {
            () = sleep(Duration::from_secs(1)) => {}
            () = shutdown.cancelled() => return Ok(None),
        }
    }
}

/// Dials each master once and returns the errors. A cancelled client does not report its own.
async fn diagnose(masters: &[String], keyring: &Keyring) -> Option<String> {
    let greeting = Greeting {
        service: ServiceKind::Master,
        filesystem: None,
    };
    let attempts = masters.iter().map(|master| async {
        let dialed = dial_as(keyring, &master.parse().ok()?, &greeting, DIAGNOSIS).await;
        Some(dialed.err()?.to_string())
    });
    let errors = futures::future::join_all(attempts).await;
    let errors: Vec<String> = errors.into_iter().flatten().collect();
    (!errors.is_empty()).then(|| errors.join("; "))
}

fn config(settings: &Settings) -> Config {
    let mut config = Config::default();
    config.acl = SessionACL::All;
    config.n_threads = Some(usize::from(settings.threads));
    config.clone_fd = settings.clone_fd;
    config
}

/// Serves requests on fuser's threads. The receiver completes when the kernel ends the session.
fn serve(session: Session<Adapter>) -> io::Result<oneshot::Receiver<io::Result<()>>> {
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new()
        .name("fuse-session".to_owned())
        .spawn(move || {
            // The receiver is gone if the process is exiting.
            let _ = sender.send(session.run());
        })?;
    Ok(receiver)
}

/// Waits until the mount point responds, and sets read-ahead. Returns the device number as the
/// mount table shows it.
async fn announce(settings: &Settings, dir: &Path) -> Option<String> {
    let (point, read_ahead) = (dir.to_owned(), settings.read_ahead);
    let device = tokio::task::spawn_blocking(move || {
        let number = point.metadata().ok()?.st_dev();
        let device = format!("{}:{}", libc::major(number), libc::minor(number));
        let knob = format!("/sys/class/bdi/{device}/read_ahead_kb");
        if let Err(error) = fs::write(&knob, (read_ahead >> 10).to_string()) {
            tracing::debug!("{knob}: {error}; the kernel reads ahead as it does by default");
        }
        Some(device)
    });
    let device = device.await.ok().flatten();
    tracing::info!(
        "serving {} from {}",
        dir.display(),
        settings.master.join(", ")
    );
    device
}

/// Makes the kernel write back dirty mmap pages.
async fn write_back(dir: &Path, connection: Option<&Connection>) {
    let until = Instant::now() + WRITE_BACK;
    let dir = dir.to_owned();
    let begun = tokio::task::spawn_blocking(move || {
        let mount = fs::File::open(dir)?;
        nix::unistd::syncfs(mount).map_err(io::Error::from)
    });
    let begun = timeout_at(until, begun).await;
    if !matches!(begun, Ok(Ok(Ok(())))) {
        return tracing::warn!("writeback of mmap pages failed; changes may be lost: {begun:?}");
    }
    // syncfs starts the writeback but does not wait for it.
    let Some(connection) = connection else {
        return;
    };
    while Instant::now() < until {
        if connection.waiting() == 0 {
            return;
        }
        sleep(WRITE_BACK / 100).await;
    }
}

/// Flushes all open files. Errors are logged, and reported to the handle's holder.
async fn flush_all(files: &Handles<HeldFile>, within: Duration) {
    let mut open = Vec::new();
    files.each(|held| open.push(held.clone()));
    let flushes = open.iter().map(|held| async {
        if let Err(error) = held.file.flush().await {
            tracing::error!(inode = %held.file.inode(), "flush at shutdown failed: {error}");
        }
    });
    let all = futures::future::join_all(flushes);
    if timeout(within, all).await.is_err() {
        tracing::error!("dirty data could not be flushed within {within:?}");
    }
}

/// Detaches the mount point if it is still this mount's.
async fn leave(dir: &Path, device: Option<&str>) {
    let (dir, device) = (dir.to_owned(), device.map(str::to_owned));
    let left = tokio::task::spawn_blocking(move || {
        let on_top = mounts::at(&dir)?;
        if on_top.is_none_or(|mounted| Some(mounted.device) != device) {
            return Ok(());
        }
        device::detach(&dir).map_err(io::Error::other)
    });
    match left.await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::error!("the mount point could not be detached: {error}"),
        Err(error) => tracing::error!("the mount point could not be detached: {error}"),
    }
}

/// Waits briefly for the kernel to end the session, which open files prevent. Then aborts the
/// connection, so that remaining users get an error instead of hanging.
async fn end_session(
    ended: &mut oneshot::Receiver<io::Result<()>>,
    connection: Option<&Connection>,
) {
    if timeout(SESSION_END, ended).await.is_ok() {
        return;
    }
    if let Some(connection) = connection {
        tracing::info!("the mount is still in use; aborting its connection");
        if let Err(error) = connection.cut_off() {
            tracing::debug!("abort failed: {error}; exiting closes the connection");
        }
    }
}
