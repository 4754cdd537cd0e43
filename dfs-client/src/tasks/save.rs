//! Saves the changes that cannot be sent, and adopts those that earlier clients have saved.

use super::late::cached_places;
use crate::{
    file::{core::Core, table::Table},
    outbox::{Store, Unsent},
};
use dfs_host::{disk::Disk, threads};
use parking_lot::Mutex;
use std::{io, path::PathBuf, sync::Arc, time::Duration};
use tokio::time::sleep;

/// The interval between updates of the file, and the age at which a window counts as unsent.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Updates between two searches for files. An earlier mount may still be stopping.
const SEARCH_EVERY: u32 = 5;

/// Keeps a client's store current. It saves nothing until it is opened.
#[derive(Clone)]
pub(crate) struct Saver {
    pub(crate) core: Arc<Core>,
    pub(crate) table: Arc<Table>,
    pub(crate) store: Arc<Mutex<Option<Store>>>,
}

impl Saver {
    /// Starts to use a folder. Returns false if there is one already.
    pub(crate) fn open(&self, folder: PathBuf, disk: Option<Arc<dyn Disk>>) -> bool {
        let (master, mut store) = (&self.core.master, self.store.lock());
        let Some(filesystem) = master
            .filesystem()
            .get()
            .copied()
            .filter(|_| store.is_none())
        else {
            return false;
        };
        let identity = master
            .keyring()
            .principal()
            .map(|principal| principal.to_string())
            .unwrap_or_default();
        // A mount of another directory would put the conflicts out of their writer's reach.
        let top = master.top.lock().1.clone();
        let keys = [&self.core.settings.purpose, &identity].map(|key| format!("{top}{key}"));
        *store = Some(Store::new(
            (folder, disk),
            filesystem,
            [&keys[0], &keys[1]],
            self.core.clock.wall(),
        ));
        true
    }

    /// The backlog, and during an outage also the window and the dirty data.
    fn unsent(&self) -> Unsent {
        let (master, now) = (&self.core.master, self.core.now());
        let Some(session) = master.last_session() else {
            return Unsent::default();
        };
        // The window's lock keeps changes from moving to the backlog in between.
        let queue = &session.window.lock().queue;
        let mut unsent = master.backlog.unsent();
        if queue.since().is_some_and(|at| at + SAVE_INTERVAL <= now)
            || master.backlog.is_interrupted()
            || master.lease.ends_by(now)
        {
            unsent.entries.extend(queue.volatile_entries());
            for (mut entry, number) in self
                .table
                .all()
                .iter()
                .flat_map(|file| file.entries())
                .zip(queue.last() + 1..)
            {
                (entry.origin, entry.step.number) = (session.id, number);
                unsent.entries.push(entry);
            }
        }
        unsent
    }

    /// Adopts the files of earlier clients if it `searches`, and saves all unsent changes. Cancel-safe.
    pub(crate) async fn update(&self, searches: bool) -> Result<PathBuf, String> {
        let saver = self.clone();
        let updated = threads::blocking(move || match &mut *saver.store.lock() {
            Some(store) => saver
                .save(store, searches)
                .map_err(|error| format!("{}: {error}", store.folder.display())),
            None => Err("no folder is set for them".to_owned()),
        });
        updated.await.map_err(|error| error.to_string())?
    }

    fn save(&self, store: &mut Store, searches: bool) -> io::Result<PathBuf> {
        let master = &self.core.master;
        let mut searched = Ok(());
        if let Some(session) = master
            .live_session()
            .filter(|session| searches && !session.read_only)
        {
            searched = store.adopt(|mut saved| {
                // The journal has passed on this session's changes.
                saved.entries.retain(|entry| entry.origin != session.id);
                if saved.entries.is_empty() {
                    return;
                }
                tracing::info!("applying saved changes of {}", saved.describe());
                master.backlog.adopt(saved);
                master.interrupt(&master.live_session().unwrap_or(session.clone()));
            });
        }
        let mut unsent = self.unsent();
        if !unsent.entries.is_empty() {
            let open = self.table.in_use();
            let inodes = &unsent.inodes() | &open;
            unsent.places.learn(inodes, cached_places(&self.core));
            // The client that reads the file will not have these locks.
            let unlocked = self.table.unlocked(&unsent.places, |_| true);
            let selected = unlocked.select(&unsent.entries, &open);
            for (entry, is_void) in unsent.entries.iter_mut().zip(selected) {
                entry.step.is_void |= is_void;
            }
        }
        searched.and(store.save(&unsent))
    }

    /// Keeps the file current, so that a power loss during an outage takes no change. Never returns.
    pub(crate) async fn run(self) {
        let mut has_failed = false;
        for turn in (1..=SEARCH_EVERY).cycle() {
            sleep(SAVE_INTERVAL).await;
            match self.update(turn == SEARCH_EVERY).await {
                // A shutdown has overtaken this update. Its own update reports any failure.
                Err(_) if self.core.master.stopped.is_cancelled() => {}
                Err(why) if !std::mem::replace(&mut has_failed, true) => {
                    tracing::warn!("unsent changes cannot be saved in {why}")
                }
                updated => has_failed &= updated.is_err() || turn != SEARCH_EVERY,
            }
        }
    }

    /// Saves the backlog for the next start, and releases all files. Describes it, unless it is empty.
    pub(crate) async fn close(&self) -> Option<String> {
        let saved = self.update(false).await;
        *self.store.lock() = None;
        let paths = Some(self.unsent())
            .filter(|unsent| !unsent.entries.is_empty())?
            .describe();
        Some(match saved {
            Ok(path) => format!(
                "the changes of {paths} have not reached the cluster. They are saved in {}, and the \
                 next mount on this machine applies them",
                path.display()
            ),
            Err(why) => format!(
                "the changes of {paths} are lost: they have not reached the cluster, and cannot be \
                 saved ({why})"
            ),
        })
    }
}
