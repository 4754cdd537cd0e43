//! Minion RPCs for `dfs check`, with a concurrency limit per minion and backoff from unresponsive
//! minions.

use super::{asker::Permit, judge::Seen};
use crate::{args, shared::keyring::keyring};
use dfs_proto::{
    block::ReplicaState,
    error::BlockError,
    id::{BlockId, MinionId},
    service::{HELD_PER_ANSWER_MAX, Look, MinionClient, Status},
    timing::LONG_CALL,
    wire::{Address, Pool, PoolSettings, within},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of liveness probes during an inspection.
const ALIVE_EVERY: Duration = Duration::from_secs(5);
/// Backoff before an unresponsive minion is retried.
const ASK_AGAIN: Duration = Duration::from_secs(60);
/// Concurrent inspections per minion.
const AT_ONCE: usize = 2;
const AT_ONCE_IN_A_HURRY: usize = 8;

struct Endpoint<'a> {
    permit: Permit<'a>,
    addresses: Vec<Address>,
    turns: Semaphore,
}

/// The minions of a cluster.
pub(super) struct Minions<'a> {
    pool: Pool<MinionClient>,
    all: BTreeMap<MinionId, Endpoint<'a>>,
    /// Unresponsive minions, with the last error and its time.
    silent: Mutex<BTreeMap<MinionId, (String, Instant)>>,
    hurry: bool,
}

impl<'a> Minions<'a> {
    /// Builds the set from the master's status.
    pub(super) fn of(master: &'a args::Master, status: &Status, hurry: bool) -> Minions<'a> {
        let filesystem = status.filesystem;
        let settings = PoolSettings {
            filesystem: Arc::new(move || Some(filesystem)),
            keyring: keyring().clone(),
            ..PoolSettings::default()
        };
        let at_once = if hurry { AT_ONCE_IN_A_HURRY } else { AT_ONCE };
        let all = status.minions.iter().map(|minion| {
            let addresses = minion.addresses.iter();
            let one = Endpoint {
                addresses: addresses.filter_map(|text| text.parse().ok()).collect(),
                turns: Semaphore::new(at_once),
                permit: Permit::new(master, minion.minion),
            };
            (minion.minion, one)
        });
        Minions {
            pool: Pool::new(settings),
            all: all.collect(),
            silent: Mutex::default(),
            hurry,
        }
    }

    /// Returns the minions' ids.
    pub(super) fn numbers(&self) -> BTreeSet<MinionId> {
        self.all.keys().copied().collect()
    }

    /// Returns the unresponsive minions, each with its last error.
    pub(super) fn silent(&self) -> BTreeMap<MinionId, String> {
        let silent = self.silent.lock();
        let silent = silent.unwrap_or_else(PoisonError::into_inner);
        let said = silent
            .iter()
            .map(|(minion, (why, _))| (*minion, why.clone()));
        said.collect()
    }

    /// Whether the minion failed recently and is still in backoff.
    fn is_silent(&self, minion: MinionId) -> bool {
        let silent = self.silent.lock();
        let silent = silent.unwrap_or_else(PoisonError::into_inner);
        let last = silent.get(&minion);
        last.is_some_and(|(_, at)| at.elapsed() < ASK_AGAIN)
    }

    fn note_silent(&self, minion: MinionId, why: &str) {
        let silent = self.silent.lock();
        let mut silent = silent.unwrap_or_else(PoisonError::into_inner);
        silent.insert(minion, (why.to_owned(), Instant::now()));
    }

    async fn client(&self, minion: MinionId, key: u64) -> Option<MinionClient> {
        let one = self.all.get(&minion).filter(|_| !self.is_silent(minion))?;
        match self.pool.bulk_of(minion, &one.addresses, key).await {
            Ok(client) => Some(client),
            Err(error) => {
                self.note_silent(minion, &error.to_string());
                None
            }
        }
    }

    /// Inspects a replica.
    pub(super) async fn look(&self, minion: MinionId, block: BlockId, read: bool) -> Seen {
        let Some(one) = self.all.get(&minion) else {
            // The minion joined after the check began.
            return Seen::Unseen;
        };
        let Ok(_turn) = one.turns.acquire().await else {
            return Seen::Unseen;
        };
        let Some(client) = self.client(minion, block.0).await else {
            return Seen::Unseen;
        };
        let look = Look {
            read,
            hurry: self.hurry,
        };
        let asked = one
            .permit
            .present(|capability| client.look(within(LONG_CALL), capability, block, look));
        let answer = tokio::select! {
            answer = asked => answer,
            () = self.falls_silent(minion) => return Seen::Unseen,
        };
        match answer {
            Ok(Ok(looked)) => Seen::There(looked),
            Ok(Err(BlockError::NotHere(_))) => Seen::NotHere,
            Ok(Err(BlockError::DiskFailed(_))) => Seen::DiskFailed,
            Ok(Err(error)) => {
                self.note_silent(minion, &error.to_string());
                Seen::Unseen
            }
            Err(why) => {
                self.note_silent(minion, &why);
                Seen::Unseen
            }
        }
    }

    /// Completes when the minion fails a liveness probe. A frozen minion would otherwise stall the
    /// check for the whole inspection timeout.
    async fn falls_silent(&self, minion: MinionId) {
        loop {
            sleep(ALIVE_EVERY).await;
            let Some(client) = self.client(minion, 0).await else {
                return;
            };
            if let Err(error) = client.whoami(within(CALL_TIMEOUT)).await {
                return self.note_silent(minion, &error.to_string());
            }
        }
    }

    /// Returns one page of a minion's replicas, or `None` if it does not respond.
    pub(super) async fn held(&self, minion: MinionId, after: BlockId) -> Option<Vec<ReplicaState>> {
        let client = self.client(minion, 0).await?;
        let most = HELD_PER_ANSWER_MAX;
        let permit = &self.all.get(&minion)?.permit;
        let asked =
            permit.present(|capability| client.held(within(CALL_TIMEOUT), capability, after, most));
        match asked.await {
            Ok(Ok(held)) => Some(held),
            Ok(Err(error)) => {
                self.note_silent(minion, &error.to_string());
                None
            }
            Err(why) => {
                self.note_silent(minion, &why);
                None
            }
        }
    }

    /// Returns a replica's state, or `None` if it is absent or the minion does not respond.
    pub(super) async fn measure(&self, minion: MinionId, block: BlockId) -> Option<ReplicaState> {
        let client = self.client(minion, 0).await?;
        let permit = &self.all.get(&minion)?.permit;
        let asked =
            permit.present(|capability| client.measure(within(CALL_TIMEOUT), capability, block));
        let answer = asked.await.map_err(|why| self.note_silent(minion, &why));
        answer.ok()?.ok()
    }
}
