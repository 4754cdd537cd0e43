//! Runs the requests of an engine, and answers them promptly while the cluster is away.
//!
//! Docker takes any error of `Get` to mean that the volume is gone, and then makes a local one of that
//! name. So the plugin saves the list of volumes on this machine, and answers from it in an outage (V4).

use super::{
    error::Error,
    options::Options,
    store::Store,
    uses::{self, Pending},
};
use dfs_host::{folder, paths};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tempfile::NamedTempFile;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

/// A cluster that is silent for this long counts as away. It outlasts a failover and the lease of a dead machine.
const PATIENCE: Duration = Duration::from_secs(15);

/// The pause between two listings of the volumes.
const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Plugin {
    store: Store,
    /// The volumes of the last listing.
    known: Mutex<BTreeSet<String>>,
    /// Held from a listing until it is saved, so that an older one never replaces it.
    listing: Mutex<()>,
    /// The start of the first listing that the cluster has left unanswered.
    asked: Mutex<Option<Instant>>,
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
        })
    }

    fn refresh(&self) -> io::Result<()> {
        let _listing = self.listing.lock();
        let names = self.store.names()?;
        let before = std::mem::replace(&mut *self.known.lock(), names.clone());
        if before != names
            && let Err(error) = save(&names)
        {
            tracing::warn!("cannot save the list of volumes: {error}");
        }
        Ok(())
    }

    /// Follows the list of volumes, and withdraws this machine's needless marks. Never returns.
    pub(super) async fn follow(self: Arc<Self>) {
        let release = async {
            loop {
                // A failure leaves the marks for the next round.
                let _ = self.unbounded(|own| own.store.release_unused()).await;
                sleep(INTERVAL * 5).await;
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
        tokio::join!(release, list);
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
                .is_some_and(|since| since.elapsed() >= PATIENCE)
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
        self.run(move |own| {
            own.store.remove(&name, &abandoned)?;
            tracing::info!(name, "removed a volume");
            Ok(own.refresh()?)
        })
        .await
    }

    pub(super) async fn mount(self: &Arc<Self>, name: String, id: &str) -> Result<(), Error> {
        let pending = Pending::begin(&name, id)?;
        self.run(move |own| own.store.claim(&name)).await?;
        pending.confirm();
        Ok(())
    }

    /// Succeeds without the cluster. The mark then goes later.
    pub(super) async fn unmount(self: &Arc<Self>, name: &str, id: &str) -> Result<(), Error> {
        uses::end(name, id)?;
        let release = self.run(|own| Ok(own.store.release_unused()?));
        let _ = tokio::time::timeout(INTERVAL, release).await;
        Ok(())
    }
}
