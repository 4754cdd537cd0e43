//! Asks the master for what comes next of its log, and keeps that.
//!
//! Every minion asks; the master answers those that are not to keep anything with nothing. It is
//! asked ten times a second at the most, however much is logged: what came meanwhile comes at once.

use super::catalog::{Catalog, Taken};
use crate::pace::{Pace, Urgency};
use dfs_host::threads;
use dfs_proto::{
    error::FsError,
    id::{FilesystemId, MinionId},
    log::{Keep, Keeping},
    service::ControlClient,
    wire::{Address, Pool, within},
};
use std::{io, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep},
};

/// The longest that an answer takes; the master holds one back for 2.5 s.
const TIMEOUT: Duration = Duration::from_secs(6);
/// Between two questions, unless there is more at once.
const PACE: Duration = Duration::from_millis(100);
/// Between two syncs.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// After an answer that is none.
const RETRY: Duration = Duration::from_secs(1);
/// Where nothing is to be kept, or nothing can be.
const LATER: Duration = Duration::from_secs(10);

/// The master that has registered this minion.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Master {
    /// Where it is.
    pub(crate) address: Address,
    /// Its file system.
    pub(crate) filesystem: FilesystemId,
    /// This minion.
    pub(crate) minion: MinionId,
    /// Its registration.
    pub(crate) incarnation: u64,
}

/// Follows the master.
pub(crate) struct Follower {
    /// What is kept.
    pub(crate) catalog: Arc<Catalog>,
    /// Links of its own: beats do not wait behind snapshots.
    pub(crate) control: Pool<ControlClient>,
    /// Snapshots are work that nobody waits for.
    pub(crate) pace: Arc<Pace>,
    /// How often all that is kept is read again, and when first.
    pub(crate) scrub: (Duration, Duration),
    /// Who registered this minion, as it changes.
    pub(crate) master: watch::Receiver<Option<Master>>,
}

impl Follower {
    /// Follows whichever master there is. Never ends.
    pub(crate) async fn run(mut self) {
        let (period, first) = self.scrub;
        let (mut synced, mut verify_at) = (Instant::now(), Instant::now() + first);
        let mut verifying: Option<JoinHandle<()>> = None;
        let (mut replaced, mut is_full) = (0, false);
        loop {
            let Some(master) = self.registered().await else {
                // The talk with the master is over, and the minion with it.
                return std::future::pending().await;
            };
            let asked = Instant::now();
            let taken = self.ask(&master).await;
            let was_full = std::mem::replace(&mut is_full, matches!(taken, Ok(Taken::NoRoom)));
            let pause = match taken {
                Err(_) => RETRY,
                Ok(Taken::Here { more: true }) => Duration::ZERO,
                Ok(Taken::Here { more: false }) => PACE,
                // It was held back, unless the master is going down.
                Ok(Taken::Nothing) => PACE.saturating_sub(asked.elapsed()),
                Ok(Taken::Others) => LATER,
                Ok(Taken::NoRoom) => {
                    if !was_full {
                        tracing::warn!("there is no room for a keepsake of the master's log");
                    }
                    LATER
                }
                Ok(Taken::Replaced { by }) if std::mem::replace(&mut replaced, by) == by => LATER,
                Ok(Taken::Replaced { by }) => {
                    tracing::error!(
                        master = %master.address,
                        "this master was replaced by a later one (boot {by}), whose keepsake is \
                         here: stop it; its log is not kept"
                    );
                    LATER
                }
            };
            if synced.elapsed() >= SYNC_INTERVAL {
                // What failed is begun anew.
                let _ = on(&self.catalog, Catalog::sync).await;
                synced = Instant::now();
            }
            let rests = verifying.as_ref().is_none_or(JoinHandle::is_finished);
            if rests && verify_at <= Instant::now() {
                let catalog = Arc::clone(&self.catalog);
                // The log is followed meanwhile.
                verifying = Some(tokio::spawn(async move {
                    let _ = on(&catalog, Catalog::verify).await;
                }));
                verify_at = Instant::now() + period;
            }
            sleep(pause).await;
        }
    }

    async fn registered(&mut self) -> Option<Master> {
        let master = self.master.wait_for(Option::is_some).await;
        master.ok().and_then(|master| master.clone())
    }

    async fn ask(&self, master: &Master) -> Result<Taken, ()> {
        let peer = [master.address.clone()];
        let client = self.control.control(&peer).await.map_err(drop)?;
        let keep = Keep {
            minion: master.minion,
            incarnation: master.incarnation,
            have: on(&self.catalog, |catalog| Ok(catalog.kept())).await?,
        };
        let answer = match client.keep(within(TIMEOUT), keep).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => {
                let expected = matches!(error, FsError::UnknownMinion(_));
                if !expected {
                    tracing::debug!("the master's log is not to be had: {error}");
                }
                return Err(());
            }
            Err(_) => {
                self.control.drop_link(&peer);
                return Err(());
            }
        };
        if let Keeping::Snapshot { part, .. } = &answer {
            self.pace.turn(part.bytes.0.len(), Urgency::Now).await;
        }
        let filesystem = master.filesystem;
        on(&self.catalog, move |catalog| {
            catalog.take(filesystem, answer)
        })
        .await
    }
}

/// Works on what is kept, where nobody else waits: who reads all of it has it for long. What fails is begun
/// anew on another disk.
async fn on<T: Send + 'static>(
    catalog: &Arc<Catalog>,
    work: impl FnOnce(&Catalog) -> io::Result<T> + Send + 'static,
) -> Result<T, ()> {
    let catalog = Arc::clone(catalog);
    let worked = threads::blocking(move || work(&catalog).map_err(|why| catalog.fail(&why)));
    worked.await.map_err(drop)?
}
