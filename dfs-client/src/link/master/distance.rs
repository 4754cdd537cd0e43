//! The measured distance to the leader, and the optional calls that save round trips and transfers.

use super::{Lane, Master, REPORT_MAX};
use crate::link::Reply;
use dfs_proto::{
    change::Logged,
    error::FsError,
    id::{COUNTER_BITS, MinionId, SessionId},
    service::MasterClient,
    session::{
        acquire::Acquired,
        distance::{Distances, EpochTimes, Survey},
    },
    wire::{Address, DISTANCE_REVISION, within},
};
use parking_lot::Mutex;
use std::{
    sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    time::Duration,
};
use tarpc::{client::RpcError, context::Context};
use tokio::time::timeout;

/// The round trip from which the leader counts as distant.
const DISTANT: Duration = Duration::from_millis(5);

/// The slow queries in a row that outweigh a quick one. A query can also wait for a disk or a writer.
const SLOW_QUERIES: u32 = 32;

/// The state of the measurement.
#[derive(Debug, Default)]
pub(super) struct Distance {
    /// The slow queries that are still needed.
    doubts: AtomicU32,
    uses_tcp: AtomicBool,
    /// The last report, with its session and epoch.
    reported: Mutex<Option<((SessionId, u64), Distances)>>,
}

impl Distance {
    pub(super) fn sample(&self, took: Duration) {
        let left = self.doubts.load(Relaxed).saturating_sub(1);
        self.doubts
            .store(if took < DISTANT { SLOW_QUERIES } else { left }, Relaxed);
    }

    pub(super) fn note_addresses(&self, addresses: &[Address]) {
        let uses_tcp = matches!(
            addresses.first(),
            Some(Address::Tcp(_) | Address::Relayed(_))
        );
        self.uses_tcp.store(uses_tcp, Relaxed);
    }
}

impl Master {
    /// Whether no recent query was quick.
    pub(crate) fn is_distant(&self) -> bool {
        self.distance.uses_tcp.load(Relaxed) && self.distance.doubts.load(Relaxed) == 0
    }

    pub(crate) async fn survey(&self, request: &Survey) -> Option<Reply<Vec<Acquired>>> {
        self.ask_once(|client, context, id| async move {
            client.survey(context, id, request.clone()).await
        })
        .await
    }

    pub(crate) async fn epoch_times(&self) -> Option<Reply<EpochTimes>> {
        self.ask_once(|client, context, id| async move { client.epoch_times(context, id).await })
            .await
    }

    /// Reports the distances, unless the leader has them.
    pub(crate) async fn report_distances(&self, far: Vec<MinionId>) -> Option<()> {
        let to = (self.live_session()?.id, self.synced_index() >> COUNTER_BITS);
        let distances = &Distances {
            is_distant: self.is_distant(),
            far,
        };
        let known = self
            .distance
            .reported
            .lock()
            .clone()
            .filter(|(last, _)| *last == to);
        if *distances != known.map(|(_, known)| known).unwrap_or_default() {
            self.ask_once(|client, context, id| async move {
                client.distances(context, id, distances.clone()).await
            })
            .await?;
            *self.distance.reported.lock() = Some((to, distances.clone()));
        }
        Some(())
    }

    /// Sends a query whose failure costs only speed.
    async fn ask_once<T, Answer>(
        &self,
        ask: impl Fn(MasterClient, Context, SessionId) -> Answer,
    ) -> Option<Reply<T>>
    where
        Answer: Future<Output = Result<Result<Logged<T>, FsError>, RpcError>>,
    {
        let (stamp, session) = (
            self.lease.stamp(),
            self.live_session().filter(|_| !self.is_silent())?,
        );
        let asking = async {
            let (target, link) = self
                .dial(Lane::Requests)
                .await
                .ok()
                .filter(|(_, link)| link.revision >= DISTANCE_REVISION)?;
            let query = ask(link.client.clone(), within(REPORT_MAX), session.id);
            target
                .call(self.checked(&session, (link, within(REPORT_MAX)), query))
                .await
                .ok()?
                .ok()
        };
        let logged = Box::pin(timeout(REPORT_MAX, asking)).await.ok()??;
        (!session.ended.is_cancelled()).then(|| self.reply(logged, stamp))
    }
}
