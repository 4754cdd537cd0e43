//! Polls the master for new log data and stores it in the standby copy.
//!
//! Every minion polls, but only standby minions receive data. The next poll acknowledges a reply,
//! and follows at once, because an `fsync` waits for it. Each reply batches the records synced meanwhile.

use super::catalog::{Catalog, Taken};
use crate::store::Store;
use dfs_host::{task, threads};
use dfs_proto::{
    error::FsError,
    id::{FilesystemId, MinionId},
    log::{StandbyReply, StandbyRequest},
    service::ControlClient,
    wire::{Address, Pool, unless_silent, within},
};
use std::{io, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep},
};

/// A poll fails after this much silence. The master holds an idle poll for 2.5 s.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// The deadline of a poll whose reply keeps arriving; the longest that the wire carries.
const DEADLINE: Duration = Duration::from_secs(600);
/// Interval between polls that bring nothing.
const PACE: Duration = Duration::from_millis(100);
/// Interval between syncs.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed poll.
const RETRY: Duration = Duration::from_secs(1);
/// Delay if this minion is not a standby minion or cannot store the copy.
const LATER: Duration = Duration::from_secs(10);

/// The master that has registered this minion.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Master {
    /// The master's address.
    pub(crate) address: Address,
    /// Its file system.
    pub(crate) filesystem: FilesystemId,
    /// This minion.
    pub(crate) minion: MinionId,
    /// The incarnation of this minion's registration.
    pub(crate) incarnation: u64,
}

/// Replicates the master's log.
pub(crate) struct Follower {
    /// The standby copy.
    pub(crate) catalog: Arc<Catalog>,
    /// A separate link pool, so that heartbeats do not queue behind snapshots.
    pub(crate) control: Pool<ControlClient>,
    /// Its pace throttles snapshot transfers.
    pub(crate) store: Arc<Store>,
    /// The verification period, and the delay before the first verification.
    pub(crate) scrub: (Duration, Duration),
    /// The master of the current registration.
    pub(crate) master: watch::Receiver<Option<Master>>,
}

impl Follower {
    /// Follows the current master. Never returns.
    pub(crate) async fn run(mut self) {
        let (period, first) = self.scrub;
        let (mut synced, mut verify_at) = (Instant::now(), Instant::now() + first);
        let mut verifying: Option<JoinHandle<()>> = None;
        let (mut replaced, mut is_full) = (0, false);
        loop {
            let Some(master) = self.registered().await else {
                // The heartbeat loop has ended, so the minion is stopping.
                return std::future::pending().await;
            };
            let asked = Instant::now();
            let syncs = synced.elapsed() >= SYNC_INTERVAL;
            if syncs {
                synced = asked;
            }
            let taken = self.poll(&master, syncs).await;
            let was_full = std::mem::replace(&mut is_full, matches!(taken, Ok(Taken::NoRoom)));
            let pause = match taken {
                Err(_) => RETRY,
                Ok(Taken::Here { more: true }) => Duration::ZERO,
                Ok(Taken::Here { more: false }) => PACE,
                // The master has already held the poll, unless it is shutting down.
                Ok(Taken::Nothing) => PACE.saturating_sub(asked.elapsed()),
                Ok(Taken::Others) => LATER,
                Ok(Taken::NoRoom) => {
                    if !was_full {
                        tracing::warn!(
                            "no disk has free space for a standby copy of the master's log"
                        );
                    }
                    LATER
                }
                Ok(Taken::Replaced { by }) if std::mem::replace(&mut replaced, by) == by => LATER,
                Ok(Taken::Replaced { by }) => {
                    tracing::error!(
                        master = %master.address,
                        "this master was replaced by a later one (epoch {by}), whose standby \
                         copy is stored here; its log is not replicated: stop the old master"
                    );
                    LATER
                }
            };
            let rests = verifying.as_ref().is_none_or(JoinHandle::is_finished);
            if rests && verify_at <= Instant::now() {
                let catalog = Arc::clone(&self.catalog);
                // Verify in a separate task, so that log replication continues.
                verifying = Some(task::spawn(async move {
                    let _ = on(&catalog, Catalog::verify).await;
                }));
                verify_at = Instant::now() + period;
            }
            // Even an empty sleep lasts until the timer's next millisecond.
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
    }

    async fn registered(&mut self) -> Option<Master> {
        let master = self.master.wait_for(Option::is_some).await;
        master.ok().and_then(|master| master.clone())
    }

    /// Reports the copy's end, and stores the reply. If it `syncs`, the report does not wait for that.
    async fn poll(&self, master: &Master, syncs: bool) -> Result<Taken, ()> {
        let state = |catalog: &Catalog| Ok((catalog.kept(), catalog.receipt()));
        let (have, receipt) = on(&self.catalog, state).await?;
        let keep = StandbyRequest {
            minion: master.minion,
            incarnation: master.incarnation,
            have,
            receipt,
        };
        let syncing = async {
            if syncs {
                // After a failure the copy is rebuilt.
                on(&self.catalog, Catalog::sync).await?;
            }
            Ok(())
        };
        let (answer, synced) = tokio::join!(self.ask(master, keep), syncing);
        let answer = synced.and(answer)?;
        if let StandbyReply::Snapshot { part, .. } = &answer {
            self.store.pace.turn(part.bytes.0.len()).await;
        }
        let filesystem = master.filesystem;
        on(&self.catalog, move |catalog| {
            catalog.take(filesystem, answer)
        })
        .await
    }

    async fn ask(&self, master: &Master, keep: StandbyRequest) -> Result<StandbyReply, ()> {
        let peer = [master.address.clone()];
        let client = self.control.control(&peer).await.map_err(drop)?;
        let progress = || self.control.progress(&peer, false);
        let polling = unless_silent(SILENCE_MAX, progress, client.keep(within(DEADLINE), keep));
        match polling.await.and_then(Result::ok) {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(error)) => {
                let expected = matches!(error, FsError::UnknownMinion(_));
                if !expected {
                    tracing::debug!("cannot fetch the master's log: {error}");
                }
                Err(())
            }
            None => {
                self.control.drop_link(&peer);
                Err(())
            }
        }
    }
}

/// Runs `work` on a blocking thread, because verification may hold the catalog's lock for long.
/// After an error the copy is rebuilt on a newly chosen disk.
async fn on<T: Send + 'static>(
    catalog: &Arc<Catalog>,
    work: impl FnOnce(&Catalog) -> io::Result<T> + Send + 'static,
) -> Result<T, ()> {
    let catalog = Arc::clone(catalog);
    let worked = threads::blocking(move || work(&catalog).map_err(|why| catalog.fail(&why)));
    worked.await.map_err(drop)?
}
