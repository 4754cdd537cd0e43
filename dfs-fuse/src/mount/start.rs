//! Starts a new mount: connects to the master, mounts, and gives the connection to the supervisor.

use super::{
    channel::{ChildMessage, Point},
    device::{self, Connection, warn_of_request_timeouts},
    error::MountError,
    monitor,
    options::{self, MountOptions},
    point,
    serve::{Parts, Process, Serving, blocking, client_settings, config, serve},
    subdir,
};
use crate::{
    requests::{adapter::Adapter, root::Root},
    settings::Settings,
};
use dfs_client::{Dfs, Error, Journal};
use dfs_host::{procfs::mounts, report::shell_word};
use dfs_proto::{
    error::FsError,
    wire::{Greeting, Keyring, ServiceKind, dial_as},
};
use fuser::{Session, SessionACL};
use std::{
    fs::{self, File},
    os::{fd::AsFd, linux::fs::MetadataExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// A master that welcomes the mount gets so many further times `--wait` to open its session.
const WELCOMED_WAITS: u32 = 3;

/// Interval between checks for an unmount while the master is late. No request announces one.
const COVER_POLL: Duration = Duration::from_millis(200);

/// Mounts and begins to serve. `dead` is an aborted mount, which covers the directory until then.
/// Returns `None` after an unmount or a shutdown.
pub(super) async fn mount(
    process: &Process,
    dead: Option<Point>,
) -> Result<Option<Serving>, MountError> {
    let settings = &process.settings;
    let options = options::of(settings)?;
    let dir = match &dead {
        Some(point) => point.dir().to_owned(),
        None => prepare(settings, options.nonempty).await?,
    };
    let keyring = process.keyring()?;
    let endpoint = monitor::open(settings, &keyring).await?;
    warn_of_request_timeouts();
    let connecting = connect(process, &dir, keyring);
    let Some(dfs) = await_master(process, (&dir, dead.is_some()), connecting).await? else {
        return Ok(None);
    };
    process.configure(&dfs, &options, &dir).await;
    let learning = async {
        let root = Root::learn(&dfs).await?;
        root.learn_extended().await.map(|()| root)
    };
    let Some(root) = process.shutdown.run_until_cancelled(learning).await else {
        return Ok(None);
    };
    let (mut parts, adapter) = Parts::new(process, &dfs, root?, &options);
    parts
        .tasks
        .extend(endpoint.map(|endpoint| monitor::serve(endpoint, &dfs, &parts.answers)));

    adapter.past.begin().await?;
    let session = attach(settings, dir.clone(), options, adapter).await?;
    let device = File::from(session.as_fd().try_clone_to_owned()?);
    process
        .invalidator
        .start(session.notifier(), &device, parts.handoff.clone())?;
    parts.handoff.start(&device)?;
    let ended = serve(session)?;
    let point = Point {
        device: announce(settings, &dir, dfs.read_ahead_bytes())
            .await
            .unwrap_or_default(),
        dir: dir.into(),
    };
    let connection = Connection::open(&point.device);
    let abort = connection
        .as_ref()
        .and_then(|connection| connection.abort_file().ok());
    let absent = File::options().write(true).open("/dev/null")?;
    let files =
        [Some(&device), dfs.journal().file(), abort.as_ref()].map(|file| file.unwrap_or(&absent));
    // The end of the supervisor is noticed at the next receive.
    let _ = process
        .supervisor
        .send(&ChildMessage::Mounted(point.clone()), &files);
    Ok(Some(Serving {
        parts,
        point,
        connection,
        ended,
        resumption: Default::default(),
    }))
}

/// The supervisor cannot hold the descriptors that fuser clones, so such a mount needs no journal.
fn new_journal(settings: &Settings) -> Journal {
    let journal = (!settings.clone_fd).then(Journal::create).transpose();
    let failed = |error: &_| {
        tracing::warn!("no journal, so this mount survives no reload and no crash: {error}")
    };
    journal
        .inspect_err(failed)
        .ok()
        .flatten()
        .unwrap_or_default()
}

/// Mounts on `to` and completes the kernel's handshake.
async fn attach(
    settings: &Settings,
    to: PathBuf,
    options: MountOptions,
    mut adapter: Adapter,
) -> Result<Session<Adapter>, MountError> {
    let (master, config) = (settings.source(), config(settings));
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

/// Awaits `connecting`. If the master is late, covers the mount point and lets the boot continue.
/// Returns `None` after an unmount or a shutdown.
async fn await_master(
    Process {
        settings,
        supervisor,
        ..
    }: &Process,
    (dir, is_covered): (&Path, bool),
    connecting: impl Future<Output = Result<Option<Dfs>, MountError>>,
) -> Result<Option<Dfs>, MountError> {
    let mut connecting = std::pin::pin!(connecting);
    if !settings.retry {
        return connecting.await;
    }
    if let Ok(connected) = timeout(settings.boot_wait, &mut connecting).await {
        return connected;
    }
    let (on, master) = (dir.to_owned(), settings.source());
    let options = options::of(settings)?;
    if !is_covered {
        blocking(move || Ok(point::cover(&on, &master, &options)?)).await?;
    }
    tracing::info!("{} is inaccessible until a master answers", shell_word(dir));
    supervisor.say(&ChildMessage::Ready);
    supervisor.say(&ChildMessage::Status("waiting for the master".to_owned()));
    let connected = tokio::select! {
        connected = connecting => connected,
        () = uncovered(dir) => return Ok(None),
    };
    if !matches!(connected, Ok(Some(_))) {
        prepare(settings, true).await?;
    }
    supervisor.say(&ChildMessage::Status("".to_owned()));
    connected
}

/// Returns when another process has unmounted the cover of `dir`.
async fn uncovered(dir: &Path) {
    let cover = mounts::at(dir).ok().flatten();
    while !mounts::at(dir).is_ok_and(|on_top| on_top.is_none() || on_top != cover) {
        sleep(COVER_POLL).await;
    }
    tracing::info!("{} was unmounted", shell_word(dir));
}

/// Opens a session with the master. Returns `None` if shutdown comes first.
async fn connect(
    process: &Process,
    dir: &Path,
    keyring: Keyring,
) -> Result<Option<Dfs>, MountError> {
    let Process {
        settings,
        clock,
        invalidator,
        shutdown,
        supervisor,
    } = process;
    let client = client_settings(settings, dir);
    let until = Instant::now() + settings.wait;
    let mut last_error = None;
    loop {
        let left = match settings.retry {
            true => settings.wait,
            false => until.saturating_duration_since(Instant::now()),
        };
        let cache_holder = Arc::new(invalidator.clone());
        let connecting = Dfs::connect_with_journal(
            client.clone(),
            clock.clone(),
            cache_holder,
            keyring.clone(),
            new_journal(settings),
        );
        let connected = tokio::select! {
            connected = connecting => Ok(connected),
            why = await_welcome(&settings.master, &keyring, left) => Err(why),
            () = shutdown.cancelled() => return Ok(None),
        };
        match connected {
            Ok(Ok(dfs)) => return enter(process, dfs).await,
            Ok(Err(error @ Error::NotAnAddress(_))) => return Err(error.into()),
            Ok(Err(Error::Refused(FsError::Denied(why)))) => {
                process.erase_cache(&keyring, dir).await?;
                if !settings.retry {
                    return Err(MountError::Refused(why));
                }
                last_error = Some(why);
            }
            Ok(Err(error)) => last_error = Some(error.to_string()),
            Err(why) => last_error = why.or(last_error),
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
        supervisor.say(&ChildMessage::Status("waiting for the master".to_owned()));
        tokio::select! {
            () = sleep(Duration::from_secs(1)) => {}
            () = shutdown.cancelled() => return Ok(None),
        }
    }
}

/// Finds the subdirectory, if one is set. Ends the session after a failure or a shutdown.
async fn enter(process: &Process, dfs: Dfs) -> Result<Option<Dfs>, MountError> {
    let Some(path) = process.settings.subdir() else {
        return Ok(Some(dfs));
    };
    let entering = subdir::enter(&dfs, path, process.settings.retry);
    let entered = process.shutdown.run_until_cancelled(entering).await;
    if !matches!(entered, Some(Ok(()))) {
        // The session has made no change.
        let _ = dfs.shutdown(process.settings.wait).await;
    }
    Ok(entered.transpose()?.map(|()| dfs))
}

/// Returns after `wait`, with the errors of a dial to each master: a cancelled client does not report its
/// own. Returns later if a master welcomes the mount, because a distant one needs many round trips.
async fn await_welcome(masters: &[String], keyring: &Keyring, wait: Duration) -> Option<String> {
    let until = Instant::now() + wait;
    sleep(wait / 2).await;
    let greeting = Greeting {
        service: ServiceKind::Master,
        filesystem: None,
    };
    let attempts = masters.iter().map(|master| async {
        let dialed = dial_as(keyring, &master.parse().ok()?, &greeting, wait / 2).await;
        Some(dialed.err()?.to_string())
    });
    let errors = futures::future::join_all(attempts).await;
    let errors: Vec<String> = errors.into_iter().flatten().collect();
    let further = if errors.len() < masters.len() {
        WELCOMED_WAITS
    } else {
        0
    };
    sleep_until(until + wait * further).await;
    (!errors.is_empty()).then(|| errors.join("; "))
}

/// Waits until the mount point responds, and sets read-ahead. Returns the device number as the
/// mount table shows it.
async fn announce(settings: &Settings, dir: &Path, usual: u64) -> Option<String> {
    let (point, read_ahead) = (dir.to_owned(), settings.read_ahead.unwrap_or(usual));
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
        shell_word(dir),
        settings.master.join(", ")
    );
    device
}
