//! Runs the requests of an engine, and answers them promptly while the cluster is away.
//!
//! Docker takes any error of `Get` to mean that the volume is gone, and then makes a local one of that
//! name. So the plugin saves the list of volumes on this machine, and answers from it in an outage (V4).

use super::{
    engine::Engine,
    error::Error,
    marks::{Mark, Use},
    ownership::{TAKEN, pause},
    store::{Lock, Options, Store},
    tend::{self, Tender},
    uses::{self, Pending},
};
use dfs_host::{folder, paths, task, volume};
use dfs_proto::{
    timing::OUTAGE_AFTER,
    volume::{Force, Standing, Tenure, VolumeCall},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, SystemTime},
};
use tempfile::NamedTempFile;
use tokio::{
    sync::Notify,
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// The pause between two listings of the volumes.
const INTERVAL: Duration = Duration::from_secs(1);

/// The longest pause between two rounds of the [`Tender`].
const ROUND: Duration = Duration::from_secs(10);

/// The rounds that follow a call at short intervals. An engine removes a container just after its stop.
const HURRIED_ROUNDS: u32 = 3;

pub(super) struct Plugin {
    store: Store,
    /// The volumes of the last listing.
    known: Mutex<BTreeSet<String>>,
    /// Held from a listing until it is saved, so that an older one never replaces it.
    listing: Mutex<()>,
    /// The start of the first listing that the cluster has left unanswered.
    asked: Mutex<Option<Instant>>,
    /// Whether the directories of this process's start are volumes. Their options may have changed since
    /// Docker has recorded them, so only later ones are adopted.
    is_registered: AtomicBool,
    /// The plain directories that are being adopted.
    adopting: Mutex<BTreeSet<String>>,
    /// The lock of each empty volume that an engine may be filling from an image.
    filling: Mutex<BTreeMap<String, Lock>>,
    /// Starts a round of the [`Tender`].
    changed: Notify,
}

fn saved_list() -> PathBuf {
    paths::state().join("volumes/list")
}

/// The volumes that this machine has last seen.
pub(super) fn saved_names() -> BTreeSet<String> {
    let saved = fs::read_to_string(saved_list()).unwrap_or_default();
    saved.lines().map(str::to_owned).collect()
}

fn save(names: &BTreeSet<String>) -> io::Result<()> {
    let list = saved_list();
    let home = list.parent().expect("the list is in a folder");
    folder::create(home)?;
    let mut draft = NamedTempFile::new_in(home)?;
    names
        .iter()
        .try_for_each(|name| writeln!(draft, "{name}"))?;
    draft.as_file().sync_all()?;
    draft.persist(&list)?;
    fs::File::open(home)?.sync_all()
}

impl Plugin {
    pub(super) fn new(store: Store) -> Arc<Plugin> {
        Arc::new(Plugin {
            store,
            known: Mutex::new(saved_names()),
            listing: Mutex::default(),
            asked: Mutex::default(),
            is_registered: AtomicBool::new(false),
            adopting: Mutex::default(),
            filling: Mutex::default(),
            changed: Notify::new(),
        })
    }

    fn refresh(&self) -> io::Result<()> {
        let _listing = self.listing.lock();
        let names = BTreeSet::from_iter(self.store.volumes()?.into_keys());
        let before = std::mem::replace(&mut *self.known.lock(), names.clone());
        if before != names
            && let Err(error) = save(&names)
        {
            tracing::warn!("cannot save the list of volumes: {error}");
        }
        Ok(())
    }

    /// Makes the checks that need no engine. Returns whether this machine has lost a volume.
    fn watch(&self) -> Result<bool, Error> {
        if !self.is_registered.load(SeqCst) {
            self.is_registered
                .store(tend::register_all(&self.store)?, SeqCst);
        }
        if !self.filling.lock().is_empty() {
            let bound = self.store.bound()?;
            let is_filled =
                |name: &String, _: &mut Lock| bound.contains(name) || !uses::is_recorded(name);
            // Closing a lock may block.
            let filled = Vec::from_iter(self.filling.lock().extract_if(.., is_filled));
            drop(filled);
        }
        let held = volume::held(&self.store.directory)?.unwrap_or_default();
        Ok(held.iter().any(|one| one.standing == Standing::Lost))
    }

    /// Follows the list of volumes, and tends those of this machine. Never returns.
    pub(super) async fn follow(self: Arc<Self>) {
        let watch = async {
            loop {
                if let Ok(true) = self.unbounded(Plugin::watch).await {
                    self.changed.notify_one();
                }
                sleep(INTERVAL).await;
            }
        };
        let tend = async {
            let (tender, mut hurried) = (Arc::new(Mutex::new(Tender::default())), HURRIED_ROUNDS);
            loop {
                let tender = tender.clone();
                self.unbounded(move |own| tender.lock().round(&own.store))
                    .await;
                let pause = if hurried > 0 { INTERVAL } else { ROUND };
                hurried = match timeout(pause, self.changed.notified()).await {
                    Ok(()) => HURRIED_ROUNDS,
                    Err(_) => hurried.saturating_sub(1),
                };
            }
        };
        let list = async {
            loop {
                self.asked.lock().get_or_insert_with(Instant::now);
                let listed = self.unbounded(Plugin::refresh).await;
                // The mount fails a call with EIO after a long silence of the cluster.
                if !listed.is_err_and(|error| error.raw_os_error() == Some(libc::EIO)) {
                    *self.asked.lock() = None;
                }
                sleep(INTERVAL).await;
            }
        };
        tokio::join!(watch, tend, list);
    }

    async fn unbounded<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Plugin) -> T + Send + 'static,
    ) -> T {
        let own = self.clone();
        spawn_blocking(move || work(&own))
            .await
            .expect("a panic aborts")
    }

    /// Runs `work` on a thread, and waits for as long as the cluster answers.
    async fn run(
        self: &Arc<Self>,
        work: impl FnOnce(&Plugin) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        let is_away = || {
            self.asked
                .lock()
                .is_some_and(|since| since.elapsed() >= OUTAGE_AFTER)
        };
        let away = async {
            while !is_away() {
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = away => Err(io::Error::other("the cluster does not answer").into()),
            done = self.unbounded(work) => done,
        }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.store.directory.join(name)
    }

    /// The present volumes, or in an outage the last known ones.
    pub(super) async fn list(self: &Arc<Self>) -> BTreeSet<String> {
        let _ = self.run(|own| Ok(own.refresh()?)).await;
        self.known.lock().clone()
    }

    /// Whether a volume exists. A known one needs no wait for a silent cluster.
    pub(super) async fn has(self: &Arc<Self>, name: &str) -> bool {
        let is_known = self.known.lock().contains(name);
        tokio::select! {
            names = self.list() => names.contains(name),
            () = sleep(INTERVAL), if is_known => true,
        }
    }

    /// A volume's time of birth and its tenure, if the cluster answers promptly. Adopts a plain directory.
    pub(super) async fn describe(self: &Arc<Self>, name: String) -> Option<(SystemTime, Tenure)> {
        let (path, own) = (self.path(&name), name.clone());
        let found = self.unbounded(move |plugin| {
            let tenure = plugin
                .store
                .ask(VolumeCall::Inspect(plugin.store.lookup(&own).ok()??));
            let found = path.metadata().ok()?;
            Some((found.created().or(found.modified()).ok()?, tenure.ok()??))
        });
        let (born, tenure) = timeout(INTERVAL, found).await.ok()??;
        if tenure.standing == Standing::Plain
            && self.is_registered.load(SeqCst)
            && self.adopting.lock().insert(name.clone())
        {
            let own = self.clone();
            task::spawn(async move { own.unbounded(move |own| own.adopt(&name)).await });
        }
        Some((born, tenure))
    }

    fn adopt(&self, name: &str) {
        if let Err(why) = tend::adopt(&self.store, name) {
            tracing::warn!(
                name,
                "an existing directory has not got the options of its volume: {why}"
            );
        }
        self.adopting.lock().remove(name);
    }

    pub(super) async fn create(
        self: &Arc<Self>,
        name: String,
        options: Options,
    ) -> Result<(), Error> {
        self.run(move |own| {
            own.store.create(&name, &options)?;
            Ok(own.refresh()?)
        })
        .await
    }

    pub(super) async fn remove(self: &Arc<Self>, name: String) -> Result<(), Error> {
        let abandoned = CancellationToken::new();
        let _waiting = abandoned.clone().drop_guard();
        self.changed.notify_one();
        self.run(move |own| {
            uses::end(&name, TAKEN)?;
            own.store.release_unused(&name)?;
            // A machine learns of a removed container only in its next round.
            let until = Instant::now() + ROUND + INTERVAL * 2;
            let is_fading =
                |marks: Vec<Mark>| !marks.is_empty() && !marks.iter().any(Mark::is_running);
            while is_fading(own.store.marks.of(&name)?) && Instant::now() < until {
                pause();
            }
            own.store.remove(&name, &abandoned)?;
            tracing::info!(name, "removed a volume");
            Ok(own.refresh()?)
        })
        .await
    }

    pub(super) async fn mount(self: &Arc<Self>, name: String, id: &str) -> Result<(), Error> {
        let pending = Pending::begin(&name, id)?;
        self.run(move |own| own.admit(&name)).await?;
        pending.confirm();
        Ok(())
    }

    fn admit(&self, name: &str) -> Result<(), Error> {
        // An engine copies an image's files only into a volume that it finds empty, so machines take turns.
        let is_filling = self.filling.lock().contains_key(name);
        let turn = (!is_filling)
            .then(|| self.store.lock(&format!("{name}/")))
            .transpose()?;
        let _claimed = self.store.await_claim(name, Force::IfSilent)?;
        // The caller is unknown. The next round withdraws the mark of the other engine.
        for engine in Engine::running() {
            self.store.marks.set(name, Use::Named(engine), true)?;
        }
        if let Some(turn) = turn
            && fs::read_dir(self.path(name))?.next().is_none()
        {
            self.filling.lock().insert(name.to_owned(), turn);
        }
        Ok(uses::end(name, TAKEN)?)
    }

    /// Succeeds without the cluster. The volume is then released later.
    pub(super) async fn unmount(self: &Arc<Self>, name: String, id: &str) -> Result<(), Error> {
        uses::end(&name, id)?;
        let release = self.run(move |own| {
            if own.store.release_unused(&name)? {
                let turn = own.filling.lock().remove(&name);
                drop(turn);
            }
            Ok(())
        });
        let _ = timeout(INTERVAL, release).await;
        self.changed.notify_one();
        Ok(())
    }
}
