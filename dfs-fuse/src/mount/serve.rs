//! Serves a mount until a handover, or until it flushes and detaches.
//!
//! The mount point is detached exactly once: on shutdown, and only if this mount is still on top.
//! After an external unmount the daemon detaches nothing.

use super::{
    activity, apart,
    channel::{Channel, ChildMessage, Order, Point, ROLE, Resumption, VISIT},
    device::{self, Connection},
    error::MountError,
    handover::Predecessor,
    health::Reporter,
    notify,
    options::{self, MountOptions},
    point::leads_into,
    relay, report, requests, subdir,
};
use crate::{
    caches::{
        Invalidator,
        moves::{Follower, Site},
    },
    requests::{
        accesses::Counted,
        adapter::{Adapter, HeldFile},
        answer::Answers,
        handles::Handles,
        root::Root,
    },
    settings::Settings,
    wakeups::Handoff,
};
use dfs_client::{Dfs, erase_disk_cache};
use dfs_host::{
    board::Board,
    clock::Clock,
    identity,
    procfs::{self, mounts},
    report::shell_word,
    settings::paths,
    task,
};
use dfs_proto::{
    id::FilesystemId,
    mount::{Lineage, PURPOSE},
    wire::Keyring,
};
use dfs_trust::Role;
use fuser::{Config, Session, SessionACL};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};
use tokio::{
    net::UnixListener,
    runtime::Handle,
    sync::{RwLock, oneshot},
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// The client times out this much before the request deadline, because its error names the cause.
const CLIENT_TIMEOUT_MARGIN: Duration = Duration::from_millis(500);

/// The time without a write after which the writeback of mmap pages is over. Unrelated pending
/// requests must not prolong it.
const WRITE_BACK: Duration = Duration::from_secs(1);

/// How long the kernel may take to end the session once the mount is detached and idle.
const SESSION_END: Duration = Duration::from_secs(1);

/// Minimum time allowed for closing the session, however long the flush took.
const GOODBYE: Duration = Duration::from_secs(3);

/// The surroundings of a serving process.
pub(super) struct Process {
    pub(super) settings: Settings,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) invalidator: Invalidator,
    pub(super) shutdown: CancellationToken,
    pub(super) supervisor: Channel,
}

impl Process {
    pub(super) fn keyring(&self) -> Result<Keyring, MountError> {
        let folder =
            options::identity(&self.settings.options).or(self.settings.identity.as_deref());
        identity::keyring(folder, Role::Client).map_err(MountError::Identity)
    }

    /// Turns write-behind on, and loads the changes that an earlier mount has saved.
    pub(super) async fn configure(&self, dfs: &Dfs, options: &MountOptions, dir: &Path) {
        if options.is_past {
            return;
        }
        // The kernel kills all processes of a container when its first one ends.
        let gets_notice = self.settings.supervised || self.settings.fd_store.is_some();
        if !gets_notice && procfs::can_end_unannounced() {
            tracing::info!(
                "write-behind is off in a container; the setting `supervised` turns it on"
            );
        } else if options.write_behind() {
            dfs.enable_write_behind();
        }
        self.cache_on_disk(dfs, options, dir);
        match self.unsent_folder(dir) {
            Some(folder) => dfs.save_unsent_in(folder).await,
            None => tracing::warn!(
                "unsent changes cannot be saved: set `unsent` to a folder outside the mount point"
            ),
        }
    }

    fn cache_on_disk(&self, dfs: &Dfs, options: &MountOptions, dir: &Path) {
        const USUAL_BYTES: u64 = 10 << 30;
        let (folder, bytes) = options::disk_cache(&self.settings).unwrap_or_default();
        let Some(bytes @ 1..) = bytes.or(folder.as_ref().map(|_| USUAL_BYTES)) else {
            return;
        };
        match self.cache_folder(options, dir) {
            Some(folder) => dfs.cache_on_disk(&folder, bytes),
            None => tracing::warn!(
                "the disk cache is off: set `cache-dir` to a folder outside the mount point"
            ),
        }
    }

    fn cache_folder(&self, options: &MountOptions, dir: &Path) -> Option<PathBuf> {
        let (folder, _) = options::disk_cache(&self.settings).unwrap_or_default();
        // A node of Kubernetes has one mount of each kind.
        let name = if options.flags.contains(nix::mount::MsFlags::MS_RDONLY) {
            "cache-ro"
        } else {
            "cache"
        };
        let folder = folder.or_else(|| Some(self.unsent_folder(dir)?.with_file_name(name)));
        folder.filter(|folder| !leads_into(folder, dir))
    }

    /// Erases the disk cache of an identity that the masters refuse, as a running mount does.
    pub(super) async fn erase_cache(
        &self,
        keyring: &Keyring,
        dir: &Path,
    ) -> Result<(), MountError> {
        let folder = self.cache_folder(&options::of(&self.settings)?, dir);
        let Some((folder, own)) = folder.zip(keyring.credentials()) else {
            return Ok(());
        };
        blocking(move || {
            if let Err(error) = erase_disk_cache(&folder, FilesystemId(own.filesystem())) {
                tracing::warn!("the disk cache in {folder:?} is not erased: {error}");
            }
            Ok(())
        })
        .await
    }

    /// The folder for the unsent changes of the mount on `dir`.
    pub(super) fn unsent_folder(&self, dir: &Path) -> Option<PathBuf> {
        let folder = self.settings.unsent.clone().or_else(paths::unsent);
        folder.filter(|folder| !leads_into(folder, dir))
    }
}

/// The parts of a mount that its request threads share with its end.
pub(super) struct Parts {
    dfs: Dfs,
    pub(super) answers: Answers,
    pub(super) handoff: Arc<Handoff>,
    files: Arc<Handles<HeldFile>>,
    lock_attempts: Arc<RwLock<()>>,
    /// Nothing moves in a mount of the past.
    follower: Option<Arc<Follower>>,
    /// Background work that ends with the mount.
    pub(super) tasks: Vec<AbortOnDropHandle<()>>,
}

impl Parts {
    pub(super) fn new(
        process: &Process,
        dfs: &Dfs,
        root: Root,
        options: &MountOptions,
    ) -> (Parts, Adapter) {
        let Process {
            settings,
            clock,
            invalidator,
            ..
        } = process;
        let board = Board::new(clock.clone());
        let handoff = Handoff::new(settings.threads, clock.clone(), board.clone());
        let answers = Answers::new(Handle::current(), settings.deadline(), board);
        answers.departures.attach(dfs.clone());
        let mut adapter = Adapter::new(
            dfs.clone(),
            answers.clone(),
            handoff.clone(),
            root,
            clock.clone(),
            invalidator.clone(),
            (Counted::of(options.flags), options::view(settings, options)),
        );
        adapter.terms.options = options.fixed();
        options.ids.install();
        let mut tasks = vec![
            task::spawn(adapter.past.clone().run()),
            task::spawn(adapter.root.clone().follow()),
        ];
        if let Some(path) = settings.subdir() {
            let shown = (path.to_owned(), options.is_past);
            let work = subdir::follow(dfs.clone(), shown, invalidator.clone());
            tasks.push(task::spawn(work));
        }
        let (files, lock_attempts) = (adapter.files(), adapter.lock_attempts.clone());
        (
            Parts {
                dfs: dfs.clone(),
                answers,
                handoff,
                files,
                lock_attempts,
                follower: (!options.is_past).then(|| adapter.follower.clone()),
                tasks: tasks.into_iter().map(AbortOnDropHandle::new).collect(),
            },
            adapter,
        )
    }
}

/// A mount whose request threads run.
pub(super) struct Serving {
    pub(super) parts: Parts,
    pub(super) point: Point,
    pub(super) connection: Option<Connection>,
    pub(super) ended: oneshot::Receiver<io::Result<()>>,
    pub(super) resumption: Resumption,
}

/// Serves until a shutdown or an external unmount. A handover ends the process instead.
pub(super) async fn run(
    process: &Process,
    serving: Serving,
    mut lineage: Lineage,
) -> Result<(), MountError> {
    let Serving {
        parts,
        point,
        connection,
        mut ended,
        resumption,
    } = serving;
    let (Parts { dfs, answers, .. }, dir) = (&parts, point.dir());
    resumption.add_to(&mut lineage);
    let health = Reporter::new(dfs, dir, &lineage);
    answers.metrics.lineage.get_or_init(|| lineage);
    let _activity = activity::start(dfs, answers, process.clock.clone());
    let waiting = report::listen_for_outcome(&point.device);
    let reports = AbortOnDropHandle::new(task::spawn(futures::future::join5(
        activity::report_users(dfs.clone(), answers.clone()),
        futures::future::OptionFuture::from(
            (!process.settings.tethered).then(|| health.clone().run()),
        ),
        relay::serve(point.device.clone(), dir.to_owned(), dfs.clone()),
        report::serve(point.device.clone(), dfs.clone(), answers.clone()),
        requests::record_progress(dfs.journal().clone(), answers.clone()),
    )));
    let notifying = notify::start(&process.settings, dfs, &point);
    let site = Site {
        dir: point.dir.clone(),
        device: point.device.clone(),
        role: (ROLE, VISIT),
    };
    let following = parts.follower.clone().map(|follower| follower.run(site));
    let following = following.map(|work| AbortOnDropHandle::new(task::spawn(work)));
    tokio::task::yield_now().await;
    process.supervisor.say(&ChildMessage::Serving(resumption));

    let mut left = process.settings.stop_timeout;
    let unmounted = tokio::select! {
        result = &mut ended => Some(result),
        _ = process.shutdown.run_until_cancelled(obey(process, &parts, dir)) => None,
    };
    process.supervisor.say(&ChildMessage::Stopping);
    drop((notifying, following));
    let outcome = if let Some(result) = unmounted {
        tracing::info!("{} was unmounted", shell_word(dir));
        let panicked = |_| Err(io::Error::other("the session thread panicked"));
        result.unwrap_or_else(panicked).map_err(MountError::Session)
    } else {
        let since = Instant::now();
        write_back(dir, (answers, connection.as_ref()), left).await;
        flush_all(&parts.files, left.saturating_sub(since.elapsed())).await;
        leave(dir, Some(&point.device)).await;
        end_session(&mut ended, connection.as_ref()).await;
        left = left.saturating_sub(since.elapsed()).max(GOODBYE);
        Ok(())
    };
    process.invalidator.stop();
    parts.handoff.stop();
    // The mount is gone, and its device number may soon be reused.
    drop(reports);
    health.end().await;
    finish(dfs, left, waiting).await.and(outcome)
}

/// Follows the supervisor's orders, and returns when it has ended (J7).
async fn obey(process: &Process, parts: &Parts, dir: &Path) {
    let predecessor = Predecessor {
        dfs: &parts.dfs,
        answers: &parts.answers,
        handoff: &parts.handoff,
        lock_attempts: &parts.lock_attempts,
        invalidator: &process.invalidator,
        clock: &*process.clock,
        supervisor: &process.supervisor,
        dir,
    };
    while let Ok(Order::HandOver) = process.supervisor.next().await {
        let why = predecessor.hand_over(process.settings.stop_timeout).await;
        process.supervisor.say(&ChildMessage::Refused(why));
    }
    if process.settings.fd_store.is_some() {
        // The next supervisor continues from the journal.
        std::process::exit(1);
    }
    tracing::warn!("the supervisor has ended: unmounting");
}

pub(super) fn client_settings(settings: &Settings, dir: &Path) -> dfs_client::Settings {
    dfs_client::Settings {
        master: settings.master.clone(),
        host: (settings.host.clone().or_else(procfs::host_name)).unwrap_or_default(),
        purpose: match settings.tethered {
            true => "a mount of `dfs offsite`".to_owned(),
            false => format!("{PURPOSE}{}", dir.display()),
        },
        operation_timeout: settings.deadline().saturating_sub(CLIENT_TIMEOUT_MARGIN),
        cache_bytes: settings.cache_bytes,
        dirty_bytes: settings.dirty_bytes,
        ..dfs_client::Settings::default()
    }
}

/// Runs `work` on the blocking pool.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, MountError> + Send + 'static,
) -> Result<T, MountError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => Err(MountError::Session(io::Error::other(error))),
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

pub(super) fn config(settings: &Settings) -> Config {
    let mut config = Config::default();
    config.acl = SessionACL::All;
    config.n_threads = Some(usize::from(settings.threads));
    config.clone_fd = settings.clone_fd;
    config
}

/// Serves requests on fuser's threads. The receiver completes when the kernel ends the session.
pub(super) fn serve(session: Session<Adapter>) -> io::Result<oneshot::Receiver<io::Result<()>>> {
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new()
        .name("fuse-session".to_owned())
        .spawn(move || {
            // The receiver is gone if the process is exiting.
            let _ = sender.send(session.run());
        })?;
    Ok(receiver)
}

/// Makes the kernel write back dirty mmap pages, for at most `within`.
async fn write_back(
    dir: &Path,
    (answers, connection): (&Answers, Option<&Connection>),
    within: Duration,
) {
    let dir = dir.to_owned();
    let begun = tokio::task::spawn_blocking(move || {
        apart::without(Path::new(device::DEVICE), || {
            let mount = fs::File::open(dir)?;
            nix::unistd::syncfs(mount).map_err(io::Error::from)
        })
    });
    let (since, mut written) = (Instant::now(), Instant::now());
    // syncfs may only start the writeback.
    while !begun.is_finished() || connection.is_some_and(|connection| connection.waiting() > 0) {
        if answers.is_writing_back() {
            written = Instant::now();
        }
        if written.elapsed() >= WRITE_BACK || since.elapsed() >= within.max(WRITE_BACK) {
            break;
        }
        sleep(WRITE_BACK / 100).await;
    }
    let begun = timeout(Duration::ZERO, begun).await;
    if !matches!(begun, Ok(Ok(Ok(())))) || answers.is_writing_back() {
        tracing::warn!("writeback of mmap pages failed; changes may be lost: {begun:?}");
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
